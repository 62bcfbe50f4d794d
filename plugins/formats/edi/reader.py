"""Puts segments into their envelopes, and checks each foot against the content."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import Final

from esb_plugins.formats.edi.options import ReadOptions
from esb_plugins.formats.edi.scanner import Fault, FaultKind, Scanned, Scanner
from esb_plugins.formats.edi.separators import Segment, component_at
from esb_plugins.formats.edi.standards import X12, Level, Standard

from esb import DecodeError, shown

MAX_FAULTS: Final = 20
"""Faults that are recorded for one envelope, in addition to the faults of its foot."""


@dataclass(eq=False, slots=True)
class Unit:
    """An interchange, a group or a message that is being read, with its header, its counts and its faults."""

    level: Level
    head: Scanned
    fields: dict[str, str]
    parent: Unit | None
    count: int = 0
    """The actual count, which the foot must state."""
    stated: str = ""
    """The count in the foot."""
    size: int = 0
    inner: Level | None = None
    """The level of the units in it."""
    faults: list[Fault] = field(default_factory=list)
    segments: list[Segment] = field(default_factory=list)
    """The segments of a message, without its head and foot."""
    raw: list[str] = field(default_factory=list)
    """The bytes of a message, with its head and foot."""

    @property
    def title(self) -> str:
        return f"{self.level.name} {shown(self.fields['reference'][:40])}"

    @property
    def envelopes(self) -> list[Unit]:
        """The units around this one, beginning with the interchange."""
        return [] if self.parent is None else [*self.parent.envelopes, self.parent]

    def refusals(self, options: ReadOptions) -> list[Fault]:
        """Returns the faults of this interchange, group or message that the option `tolerate` does not allow."""
        return [fault for fault in self.faults if fault.kind not in options.tolerate]

    def add_fault(self, kind: FaultKind, text: str, at: Scanned, tag: str = "") -> None:
        if len(self.faults) < MAX_FAULTS or kind not in ("syntax", "letter"):
            self.faults.append(Fault(kind, text, tag or at.tag, at.number, at.line))


def read_units(chunks: Iterable[bytes], standard: Standard, options: ReadOptions) -> Iterator[Unit]:
    """Parses EDI bytes, and yields each unit at its end: the messages, then their group, then its interchange.

    Raises DecodeError only for a fault that belongs to no unit.
    """
    nesting = _Nesting(standard, options.max_size)
    tags = standard.envelope_tags
    for item in Scanner(chunks, standard, options):
        if item.tag in tags or not nesting.is_in_message:
            yield from nesting.enter(item)
        else:
            nesting.add(item)
    yield from nesting.end(item)


class _Nesting:
    """The stack of the open interchange, group and message, which puts each segment into the right one."""

    def __init__(self, standard: Standard, max_size: int) -> None:
        self._standard = standard
        self._max_size = max_size
        self._levels = (standard.interchange, standard.group, standard.message)
        self._open: list[Unit] = []

    @property
    def is_in_message(self) -> bool:
        return bool(self._open) and self._open[-1].level is self._standard.message

    def add(self, item: Scanned) -> None:
        """Adds a segment to the open message."""
        self._open[-1].segments.append(item.segment)
        self._record(self._open[-1], item)

    def enter(self, item: Scanned) -> Iterator[Unit]:
        """Handles an envelope's header or trailer, or a segment outside of a message.

        Yields the units that end with it.
        """
        for depth, level in enumerate(self._levels):
            if item.tag == level.head and (self._open or not depth):
                yield from self._abandon(depth, item)
                self._begin(level, item)
                return
            if item.tag == level.foot and any(unit.level is level for unit in self._open):
                yield from self._abandon(depth + 1, item)
                yield self._finish(item)
                return
        if not self._open:
            text = f"segment {item.number}: {shown(item.tag[:20])} comes after the end of the interchange"
            raise DecodeError(text, line=item.line)
        if item.tag == self._standard.lone and len(self._open) == 1 and item.fault is None:
            fields = {**self._standard.message.fields([]), "type": item.tag}
            yield Unit(self._standard.message, item, fields, self._open[0], segments=[item.segment], raw=[item.raw])
        elif item.fault is not None:
            self._open[-1].add_fault("syntax", item.fault.text, item)
        else:
            self._open[-1].add_fault("syntax", f"{item.tag} is outside of a message", item)

    def end(self, last: Scanned) -> Iterator[Unit]:
        """Yields the units that are still open at the end of the body, each with a fault.

        A message that is cut off is a fault of its interchange too: others may be lost.
        """
        if self.is_in_message:
            text = f"the body ends within {self._open[-1].title}, before its {self._standard.message.foot}"
            self._open[0].add_fault("cut", text, last, self._standard.interchange.foot)
        yield from self._abandon(0, last)

    def _abandon(self, depth: int, at: Scanned) -> Iterator[Unit]:
        """Ends the open interchange, group or message at this depth and those within it, each with the fault of a
        missing trailer.
        """
        while self._open and self._open[-1].level in self._levels[depth:]:
            kind: FaultKind = "cut" if self.is_in_message else "end"
            unit = self._open.pop()
            unit.add_fault(kind, f"{unit.title} has no {unit.level.foot}", at, unit.level.foot)
            yield unit

    def _begin(self, level: Level, item: Scanned) -> None:
        parent = self._open[-1] if self._open else None
        unit = Unit(level, item, item.fields or {}, parent)
        if parent is not None:
            is_ungrouped = level is self._standard.message and parent.level is self._standard.interchange
            if parent.inner not in (None, level) or (is_ungrouped and self._standard is X12):
                parent.add_fault("syntax", f"{parent.title} has a message outside of a group", item)
            parent.inner = level
            parent.count += 1
        for name in ("reference", "type"):
            if unit.fields.get(name) == "" and (name, level.head) != ("type", "UNG"):
                unit.add_fault("reference" if name == "reference" else "syntax", f"{level.head} has no {name}", item)
        self._open.append(unit)
        self._record(unit, item)

    def _record(self, unit: Unit, item: Scanned) -> None:
        if item.fault is not None:
            unit.add_fault(item.fault.kind, item.fault.text, item)
        if unit.level is self._standard.message:
            unit.raw.append(item.raw)
            unit.segments += item.run
            unit.count += 1 + len(item.run)
            unit.size += len(item.raw)
            if unit.size > self._max_size:
                text = f"{unit.title} has over {self._max_size} bytes (option max_size)"
                raise DecodeError(text, code="M215", line=item.line)

    def _finish(self, foot: Scanned) -> Unit:
        unit = self._open.pop()
        self._record(unit, foot)
        unit.stated = component_at(foot.segment, 1)
        reference = component_at(foot.segment, 2)
        if not _is_same(unit.stated, str(unit.count)):
            noun = "segment" if unit.level is self._standard.message else (unit.inner or self._standard.message).name
            text = f"{foot.tag} counts {shown(unit.stated[:20])}, but {unit.title} has {unit.count} {noun}"
            unit.add_fault("count", text + ("" if unit.count == 1 else "s"), foot)
        if not _is_same(reference, unit.fields["reference"]):
            unit.add_fault(
                "reference", f"{foot.tag} has the reference {shown(reference[:40])}, but ends {unit.title}", foot
            )
        return unit


def _is_same(one: str, other: str) -> bool:
    """Returns whether two references or counts are equal, apart from blanks and the leading zeros of numbers."""
    one, other = one.strip(" "), other.strip(" ")
    return one == other or (one.isdigit() and other.isdigit() and one.lstrip("0") == other.lstrip("0"))
