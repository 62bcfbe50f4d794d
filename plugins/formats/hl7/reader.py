"""Reads ER7, the form of HL7 v2 with separators: one message, several, or a batch with its envelope."""

from collections.abc import Iterable, Iterator, Sequence
from itertools import islice, repeat
from typing import Any, Final

import msgspec
from esb_plugins.formats.hl7.blocks import HEADERS, TRAILERS, Hl7Block, Lines, header_fields, read_lines
from esb_plugins.formats.hl7.charsets import Charsets
from esb_plugins.formats.hl7.separators import Separators
from esb_plugins.formats.hl7.spelling import SPELLING, WINDOWS, describe_spelling
from esb_plugins.formats.hl7.trees import (
    MESSAGES,
    POSITION,
    Segment,
    TreeBuilder,
    add_segment,
    listed,
    message_tree,
    read_segment,
    stated_count,
)

from esb import DecodeError, GuessedRows, note_guess

_MANY_SEGMENTS: Final = 1000
_MAX_SNAPSHOT_BYTES: Final = 262_144
"""A larger message is not held a second time: the writer reads its fields again."""
_MAX_SHARED_TEXTS: Final = 10_000
_PREDECESSORS: Final = frozendict(
    FHS=("",),
    BHS=("", "FHS", "BTS"),
    MSH=("", "FHS", "BHS", "MSH"),
    BTS=("BHS", "MSH"),
    FTS=("FHS", "BHS", "MSH", "BTS"),
)
"""The blocks that may precede each block; "" is the beginning of the body."""


def read_message(
    block: Hl7Block, charsets: Charsets, build: TreeBuilder = message_tree, *, exact: bool = False
) -> tuple[dict[str, Any], Lines | None]:
    """Parses the bytes of one HL7 message to a tree. Raises DecodeError.

    Unless the message is large, it also returns its segment texts with a snapshot of their fields, by which a write
    finds what has changed.
    """
    lines = read_lines(block, charsets)
    if len(block.raw) > _MAX_SNAPSHOT_BYTES:
        return build(read_segments(lines, exact=exact)), None
    segments = list(read_segments(lines, exact=exact))
    snapshot = _snapshot(range(len(segments)), segments)
    return build(segments), Lines(lines.lead, lines.texts, lines.ends, lines.separators, lines.is_windows, snapshot)


def read_used_segments(block: Hl7Block, charsets: Charsets, used: frozenset[str]) -> tuple[dict[str, Any], Lines]:
    """Reads a message like `read_message`, but parses only the `used` segments. Any other name has an empty list.

    All faults are found in the lines, and the tree has all names in their order. So errors and their hints are those of
    the whole tree.
    """
    lines = read_lines(block, charsets)
    marks = lines.separators
    escape = lines.separators.escape or "\r"
    heads = [text[:4] for text in lines.texts]
    names = [head[:3] for head in dict.fromkeys(heads)]
    # A spelling concerns the whole tree (`Original.annotate`), and the writer refuses a header within a message.
    spelled = [text[:3] for text in islice(lines.texts, 1, None) if escape in text and marks.has_own_spelling(text)]
    used = used.union(spelled, HEADERS, TRAILERS)
    if {head[3:] for head in set(heads)} != {marks.field}:
        used = used.union(names)  # the name of a segment without fields may go on in the next line
    built = [at for at, head in enumerate(heads) if head[:3] in used]
    segments = list(read_segments(lines, built))
    snapshot = _snapshot(built, segments) if len(block.raw) <= _MAX_SNAPSHOT_BYTES else b""
    tree: dict[str, Any] = {}
    for at, (name, fields) in zip(built, segments, strict=True):
        add_segment(tree, name, fields, at + 1)
    if len(built) == len(heads):
        return tree, lines._replace(snapshot=snapshot)
    return {name: tree.get(name, []) for name in names}, lines._replace(snapshot=snapshot, built=built)


def _snapshot(indexes: Sequence[int], segments: list[Segment]) -> bytes:
    """Packs the fields of these segments as MessagePack, so that the writer can find what has changed. b"" if that
    fails.
    """
    try:
        return msgspec.msgpack.encode({at: fields for at, (_, fields) in zip(indexes, segments, strict=True)})
    except UnicodeEncodeError:  # a charset such as UTF-7 can give half of a surrogate pair
        return b""


def read_segments(lines: Lines, indexes: Sequence[int] = (), *, exact: bool = False) -> Iterator[Segment]:
    """Parses the lines of an HL7 message, or those at these indexes, to each segment's name and fields.

    Unusual escapes are recorded in its key `spelling`.
    """
    indexes = indexes or range(len(lines.texts))
    separators = lines.separators
    escape = lines.separators.escape or "\r"
    known: dict[str, str] | None = {} if len(indexes) > _MANY_SEGMENTS else None
    for at in indexes:
        text = lines.texts[at]
        is_header = text[:3] in HEADERS
        start = 4 + len(separators.marks) if is_header and not at else 0
        is_spelled = exact or (escape in text and separators.has_own_spelling(text[start:]))
        entries = describe_spelling(text, separators, is_header=is_header, exact=exact) if is_spelled else ()
        written = text.split(separators.field)
        del text  # it may hold a whole document
        name, fields = read_segment(written, separators)
        if entries:
            fields[SPELLING] = " ".join(entries)
        elif known is not None:  # a text with a spelling is known by its identity, and cannot be shared
            name, fields = _shared(name, known), _shared(fields, known)
        if lines.is_windows and not at:
            fields[SPELLING] = f"{WINDOWS} {fields.get(SPELLING, '')}".rstrip()
        yield name, fields


def _shared(value: Any, known: dict[str, str]) -> Any:
    """Returns the value with one shared object for equal strings, to save memory. Numbers of fields, codes and units
    repeat in each segment.
    """
    if type(value) is str:
        if len(known) > _MAX_SHARED_TEXTS:
            known.clear()
        return known.setdefault(value, value)
    if type(value) is list:
        return [_shared(item, known) for item in value]
    return {known.setdefault(key, key): _shared(item, known) for key, item in value.items()}


def envelopes(tree: Any) -> Iterator[Any]:
    """Yields for each message of an HL7 batch file the headers and trailers around it.

    Of several BHS and BTS it gets only those of its own batch.
    """
    heads, feet = (listed(tree.get(name)) if isinstance(tree, dict) else [] for name in ("BHS", "BTS"))
    start = 0
    for at, head in enumerate(heads if len(heads) > 1 else ()):
        own = {**tree, "BHS": head, **({"BTS": feet[at]} if at < len(feet) else {})}
        end = heads[at + 1].get(POSITION, start) if at + 1 < len(heads) else None
        yield from repeat(own) if end is None else repeat(own, end - start)
        start = end or start
    yield from repeat(tree)


class BatchReader:
    """Reads the envelope of one body (FHS, BHS, BTS, FTS), and checks its order and counts. `envelope` has its segments
    so far. Without `counts` the counts are not checked.
    """

    def __init__(self, *, counts: bool = True, exact: bool = False) -> None:
        self._counts = counts
        self._exact = exact
        self.envelope: dict[str, Any] = {}
        self._total = self._messages = self._batches = 0
        self._last = ""

    def messages(self, blocks: Iterable[Hl7Block], charsets: Charsets) -> Iterator[Hl7Block]:
        """Yields the blocks that are messages. Raises DecodeError for a fault of the envelope."""
        separators: Separators | None = None
        before: Hl7Block | None = None
        for block in blocks:
            if block.name == "MSH":
                self.count_message(block.line)
                if block.is_last and self.envelope:
                    self._check_last_message(block)
                yield block
            else:
                if separators is None and before is not None:  # a trailer without its header
                    separators = header_fields(before)[1]
                lines = read_lines(block, charsets, separators)
                separators = lines.separators
                self.add_segment(*next(read_segments(lines, exact=self._exact)), block.line)
            before = block
        self.finish()

    def _check_last_message(self, block: Hl7Block) -> None:
        """Raises DecodeError for a message that may be cut off, at the end of an envelope without a trailer. The
        standard allows a single batch without BTS, but no segment without its end."""
        self.finish()
        if self._counts:
            remedy = 'if the sender writes no trailer, write tolerate = ["count"]'
            if not block.raw.rstrip(b" \t\0").endswith((b"\r", b"\n", b"\x1c", b"\x1a")):
                message = (
                    f"line {block.line}: the batch ends within a segment of this message, so it seems to be cut off"
                )
                raise DecodeError(f"{message}. Hint: {remedy}", line=block.line)
            rows = GuessedRows(cure=("tolerate", "count"), is_misread=True, is_always_problem=True)
            note_guess("a batch of HL7 without BTS or FTS is taken as complete", remedy, is_notice=True, rows=rows)

    def count_message(self, line: int) -> None:
        """Counts a message. Raises DecodeError when it cannot stand here."""
        self._advance("MSH", line)
        self._total += 1
        self._messages += 1
        self._batches = self._batches or 1

    def add_segment(self, name: str, fields: dict[str, Any], line: int) -> None:
        """Adds a segment of the envelope. Raises DecodeError for a wrong count."""
        self._advance(name, line)
        count, counted = (self._batches, "batches") if name == "FTS" else (self._messages, "messages")
        if self._counts and name in ("BTS", "FTS") and "1" in fields and stated_count(fields) != count:
            message = f"line {line}: {name}-1 says {fields['1']!s:.20} {counted}, and there are {count}"
            raise DecodeError(f'{message}. If the sender counts wrongly, write tolerate = ["count"]', line=line)
        self._batches += name == "BHS"
        self._messages = 0
        add_segment(self.envelope, name, fields, self._total)

    def _advance(self, name: str, line: int) -> None:
        is_headless = name == "BHS" and self._total and "BHS" not in self.envelope
        if self._last not in _PREDECESSORS[name] or is_headless:
            raise DecodeError(f"line {line}: {name} follows {self._last}. The envelope is out of order", line=line)
        self._last = name

    def finish(self) -> None:
        """Checks the envelope at the end of the body. Raises DecodeError if the last of several batches has no end."""
        if self.envelope and 0 < len(listed(self.envelope.get("BTS"))) < self._batches:
            raise DecodeError("the last batch has no BTS. The file seems to be cut off")

    def tree(self, messages: list[dict[str, Any]], *, many: bool) -> dict[str, Any]:
        """The tree of the body: its only message, or the envelope with the list of messages."""
        if len(messages) == 1 and not self.envelope and not many:
            return messages[0]
        return {**self.envelope, MESSAGES: messages}
