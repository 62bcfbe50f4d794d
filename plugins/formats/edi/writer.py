"""Writes a tree as interchanges. Feet are not in the tree: their counts and references are made here."""

import re
from collections.abc import Iterator, Mapping, Sequence
from datetime import UTC, tzinfo
from functools import lru_cache
from itertools import groupby
from typing import Any, NamedTuple

from esb_plugins.formats.edi.heads import (
    ISA_WIDTHS,
    Head,
    group_head,
    guide_of,
    interchange_head,
    merge_heads,
    message_head,
    spell_value,
)
from esb_plugins.formats.edi.levels import LEVEL_TAGS
from esb_plugins.formats.edi.nesting import flatten
from esb_plugins.formats.edi.options import CodecOptions
from esb_plugins.formats.edi.scanner import Style, head_separators
from esb_plugins.formats.edi.segment_index import is_segment
from esb_plugins.formats.edi.separators import Segment, Separators, component_at, occurrences
from esb_plugins.formats.edi.standards import (
    CHARACTER_SETS,
    POSITION,
    TAG,
    X12,
    Level,
    Standard,
    are_signs,
    edifact_separators,
    keeps_line_breaks,
    x12_separators,
)
from esb_plugins.formats.edi.totals import with_totals
from msgspec.structs import replace

from esb import EncodeError

_BESIDE_HEAD = ("interchange", "group", "segments", "faults")
_ARE_TEXTS = frozenset({str}).issuperset


class _Message(NamedTuple):
    """A message that is ready to be written, with its completed headers and its flat segments."""

    interchange: Head
    group: Head | None
    head: Head
    segments: Sequence[Any]
    place: str


class Line(NamedTuple):
    """An EDI segment with the bytes that were written for it.

    `segment` is its object in the tree; the headers and trailers of envelopes have none.
    """

    tag: str
    data: bytes
    style: Style
    segment: Segment | None = None


def write_tree(
    tree: Any, standard: Standard, options: CodecOptions, read: Style | None = None, zone: tzinfo = UTC
) -> bytes:
    """Writes one message, or `{"messages": [...]}`. Neighbours with equal heads share an envelope. `read` is the style
    of the body that the tree came from, and `zone` the time zone of the heads. Raises EncodeError."""
    return join_lines(TreeWriter(standard, options, zone).lines(tree, [read]))


def join_lines(lines: Sequence[Line]) -> bytes:
    """The bytes of these lines."""
    return b"".join([line.data for line in lines])


class TreeWriter:
    """Writes a tree, and then changed copies of it. A message or a segment that is the same object as before is not
    checked and written again, so nothing may change a tree while this writer is in use."""

    def __init__(self, standard: Standard, options: CodecOptions, zone: tzinfo) -> None:
        self._standard = standard
        self._options = options
        self._zone = zone
        self._messages: dict[int, tuple[Any, _Message]] = {}
        self._lines: list[Line] = []
        self._last_envelopes: tuple[Any, tuple[Head, Head | None]] | None = None

    def lines(self, tree: Any, read: Sequence[Style | None]) -> list[Line]:
        """Writes a tree as a list of segments with their bytes, including all envelopes.

        `read` has a style for each interchange; the last one holds for the others.
        """
        messages = [self._message(item, place) for item, place in _messages_of(tree)]
        lines = []
        known = {id(line.segment): line for line in self._lines}
        for number, (head, grouped) in enumerate(groupby(messages, lambda item: item.interchange)):
            items = list(grouped)
            style = read[min(number, len(read) - 1)]
            if style is not None and style.declines_repeats and _has_repeats(items):
                style = replace(style, declines_repeats=False)
            lines += _InterchangeWriter(self._standard, head, self._options, style, known).write(items)
        self._lines = lines
        return lines

    def _message(self, item: Any, place: str) -> _Message:
        known = self._messages.get(id(item))
        if known is None or known[1].place != place:
            known = self._messages[id(item)] = item, self._complete(item, place)
        return known[1]

    def _complete(self, item: Any, place: str) -> _Message:
        standard = self._standard
        if not isinstance(item, Mapping) or not isinstance(item.get("segments"), (list, tuple, Mapping)):
            text = f"{place} is no message of {standard.name}: it needs interchange, type and the list segments"
            raise EncodeError(text, place=place)
        head = message_head(standard, {name: item[name] for name in item if name not in _BESIDE_HEAD}, place)
        segments = _segments_of(item["segments"], standard, head["type"], f"{place}.segments")
        interchange, group = self._envelopes(item.get("interchange"), item.get("group"), head["type"], place)
        if standard is X12 and group is not None and "version" not in item:
            head["version"] = guide_of(head["type"], group["version"])
        return _Message(interchange, group, head, segments, place)

    def _envelopes(self, interchange: Any, group: Any, kind: str, place: str) -> tuple[Head, Head | None]:
        """Returns the interchange header and the group header for a message of this type.

        Mostly they are those of the message before it.
        """
        given = (interchange, group, kind)
        standard = self._standard
        if self._last_envelopes is not None and self._last_envelopes[0] == given:
            return self._last_envelopes[1]
        outer = interchange_head(standard, interchange, group, f"{place}.interchange", self._zone)
        inner = None
        if kind != standard.lone and (group is not None or standard is X12):
            inner = group_head(standard, group or {}, outer, kind, f"{place}.group", self._zone)
        if _has_only_texts(interchange) and _has_only_texts(group or {}):  # equal numbers can differ: 1 and 1.0
            self._last_envelopes = given, (outer, inner)
        return outer, inner


def _has_only_texts(head: Any) -> bool:
    return type(head) is dict and _ARE_TEXTS(map(type, head.values()))


def _has_repeats(messages: Sequence[_Message]) -> bool:
    return any(isinstance(element, dict) for item in messages for segment in item.segments for element in segment)


def _messages_of(tree: Any) -> Iterator[tuple[Any, str]]:
    """Yields each EDI message of a tree with its path, for errors.

    An `interchange` or `group` beside the list holds for all of them.
    """
    if not isinstance(tree, Mapping) or "messages" not in tree:
        yield tree, "body"
        return
    if other := next((name for name in tree if name not in ("messages", "interchange", "group", "faults")), None):
        raise EncodeError(f"body.{other!s:.60} cannot be used together with body.messages", code="M224", place="body")
    if not isinstance(tree["messages"], (list, tuple)) or not tree["messages"]:
        raise EncodeError("body.messages must be a list with at least one message", place="body.messages")
    for number, item in enumerate(tree["messages"]):
        common = {name: tree[name] for name in ("interchange", "group") if isinstance(item, Mapping) and name in tree}
        merged = {name: merge_heads(item.get(name), head) for name, head in common.items()}
        yield {**item, **merged} if merged else item, f"body.messages[{number}]"


def _segments_of(given: Any, standard: Standard, message_type: str, place: str) -> list[Segment]:
    """Flattens the segments of a message for writing, and adds the HL or CPS numbers and the totals that the tree
    leaves out.
    """
    envelope_tags = standard.envelope_tags
    tags = _tags_of_flat(given)
    if tags is not None and tags.isdisjoint(envelope_tags):
        return with_totals(given, message_type, place)
    segments = flatten(given, place)
    for number, segment in enumerate(segments):
        tag = segment[0] if is_segment(segment) else ""
        if not TAG.fullmatch(tag):
            text = f'{place}[{number}] must be a list that begins with a tag, as ["QTY", 5]'
            raise EncodeError(text, place=f"{place}[{number}]")
        if tag in envelope_tags:
            text = f"{place}[{number}]: leave out {tag}, because the write makes the envelopes"
            raise EncodeError(text, place=f"{place}[{number}]")
    return with_totals(segments, message_type, place)


def _tags_of_flat(given: Any) -> set[str] | None:
    """Returns the tags of a flat list of valid segments in which each HL or CPS has its number, as after a read; else
    None.
    """
    if type(given) is not list:
        return None
    tags = {item[0] if type(item) is list and item and isinstance(item[0], str) else "" for item in given}
    if not all(map(TAG.fullmatch, tags)):
        return None
    levels = () if tags.isdisjoint(LEVEL_TAGS) else (item for item in given if item[0] in LEVEL_TAGS)
    return tags if all(component_at(item, 1) for item in levels) else None


class SegmentWriter:
    """Writes segments in one style. Empty components and elements at the end are left out."""

    def __init__(self, style: Style, *, keeps_breaks: bool = False) -> None:
        self._style = style
        signs = self._signs = style.separators
        self._releases = {ord(sign): signs.release + sign for sign in signs.reserved if signs.release}
        refused = ("" if signs.release else signs.reserved) + ("" if keeps_breaks else "\r\n")
        self._refused = re.compile(f"[{re.escape(refused)}]" if refused else "(?!)")
        self._special = re.compile(f"[{re.escape(signs.reserved)}\r\n]")

    def write(self, segment: Segment, place: str) -> bytes:
        text = self._plain_text(segment)
        if text is None:
            elements = [self._element(item, f"{place}[{at}]") for at, item in enumerate(segment)]
            text = _joined(self._signs.element, elements)
        return self.line(text, place)

    def _plain_text(self, segment: Segment) -> str | None:
        """The text of a segment of texts and lists of texts, when none of them has a separator or a line break."""
        component = self._signs.component
        values = []
        elements = []
        for item in segment:
            if type(item) is str:
                values.append(item)
            elif type(item) is list and component and _ARE_TEXTS(map(type, item)):
                values += item
                item = component.join(item).rstrip(component)
            else:
                return None
            elements.append(item)
        if self._special.search("".join(values)):
            return None
        return self._signs.element.join(elements).rstrip(self._signs.element)

    def line(self, text: str, place: str) -> bytes:
        """The text with the terminator and the line end."""
        end = self._signs.terminator
        encoding = self._style.encoding
        try:
            return text.encode(encoding) + (end + ("" if end == "\n" else self._style.newline)).encode("latin-1")
        except UnicodeEncodeError as error:
            hint = "Name another character set in interchange.syntax, or with the option encoding"
            message = f"{place}: U+{ord(error.object[error.start]):04X} is not in {encoding}. {hint}"
            raise EncodeError(message, code="M225", place=place) from None

    def _element(self, element: Any, place: str) -> str:
        if isinstance(element, str):
            return self.value(element, place)
        items = [[self.value(value, place) for value in item] for item in occurrences(element)]
        if len(items) > 1 and not self._signs.repetition:
            raise EncodeError(f"{place} is repeated, but this interchange has no separator for that", place=place)
        if not self._signs.component and any(len(item) > 1 for item in items):
            raise EncodeError(f"{place} cannot have components", place=place)
        return _joined(self._signs.repetition, [_joined(self._signs.component, item) for item in items])

    def value(self, value: Any, place: str) -> str:
        text = value if type(value) is str else spell_value(value, place, self._signs.decimal_mark)
        if found := self._refused.search(text):
            hint = (
                "Replace it, or choose other separators" if found[0] not in "\r\n" else "Replace it, as squeeze() does"
            )
            raise EncodeError(f"{place} contains {found[0]!r}. {hint}", code="M225", place=place)
        return text.translate(self._releases) if self._releases else text


def _joined(separator: str, texts: list[str]) -> str:
    while texts and not texts[-1]:
        texts.pop()
    return separator.join(texts)


def _choose_style(standard: Standard, head: Head, options: CodecOptions, read: Style | None) -> Style:
    """Chooses the separators, the encoding and the line end with which an interchange is written.

    The precedence is: options, the tree, the body that was read, the defaults.
    """
    style = read or Style(standard.usual, "utf-8" if standard is X12 else "ascii")
    signs: Separators = style.separators
    if options.separators is not None:
        signs = (x12_separators if standard is X12 else edifact_separators)(options.separators)
    elif own := head.get("separators"):
        if len(own) != 4 or max(own) > "\xff" or not are_signs(x12_separators(own)):
            raise EncodeError('separators are four different signs, as "*:^~"', place="body.interchange.separators")
        signs = x12_separators(own)
    spare = "" if style.declines_repeats or standard.usual.repetition in signs.reserved else standard.usual.repetition
    mark = head.get("decimal_mark") or signs.decimal_mark
    if mark not in (".", ","):
        raise EncodeError('the decimal_mark is "." or ","', place="body.interchange.decimal_mark")
    signs = replace(signs, decimal_mark=mark, repetition=(signs.repetition or spare) if standard.repeats(head) else "")
    encoding = options.encoding or CHARACTER_SETS.get(head.get("syntax", ""), style.encoding)
    newline = style.newline if options.newline is None else options.newline
    return Style(signs, encoding, standard is not X12 and (style.has_advice or signs != style.separators), newline)


class _InterchangeWriter:
    """Writes one interchange: its header, its groups and messages, and the trailers with their counts."""

    def __init__(
        self, standard: Standard, head: Head, options: CodecOptions, read: Style | None, known: Mapping[int, Line]
    ) -> None:
        self._known = known
        self._standard = standard
        self._head = head
        style = self._style = _choose_style(standard, head, options, read)
        self._segments = SegmentWriter(style, keeps_breaks=keeps_line_breaks(options.line_breaks, head))
        self._heads = envelope_writer(standard, style)

    def write(self, messages: Sequence[_Message]) -> list[Line]:
        place = f"{messages[0].place}.interchange"
        lone = [item for item in messages if item.head["type"] == self._standard.lone]
        others = [item for item in messages if item.head["type"] != self._standard.lone]
        groups = [(head, list(items)) for head, items in groupby(others, lambda item: item.group)]
        if len(groups) > 1 and any(head is None for head, _ in groups):
            raise EncodeError(
                "only some messages of the interchange have a group. Give a group to all of them, or to none",
                place=place,
            )
        opening = Line(self._standard.interchange.head, self._opening(place), self._style)
        lines = [opening, *(line for item in lone for line in self._content(item))]
        for number, (head, items) in enumerate(groups):
            lines += self._messages(items) if head is None else self._group(head, items, number)
        count = len(others) if groups and groups[0][0] is None else len(groups)
        return [*lines, self._foot(self._standard.interchange, count, self._head)]

    def _opening(self, place: str) -> bytes:
        signs = self._style.separators
        head = self._head
        if self._standard is not X12:
            advice = f"UNA{signs.component}{signs.element}{signs.decimal_mark}{signs.release or ' '}"
            first = self._heads.line(advice + (signs.repetition or " "), place) if self._style.has_advice else b""
            return first + self._head_segment(self._standard.interchange, head, place).data
        values = {name: self._heads.value(head[name], f"{place}.{name}") for name in X12.interchange.positions}
        values["standard"] = signs.repetition or values["standard"] or "U"
        padded = [text.ljust(width) for text, width in zip(values.values(), ISA_WIDTHS, strict=True)]
        if not "".join(padded).isascii():
            raise EncodeError(f"{place} must be ASCII: ISA has a fixed length", code="M225", place=place)
        return self._heads.line(signs.element.join(["ISA", *padded, signs.component]), place)

    def _group(self, head: Head, messages: Sequence[_Message], number: int) -> list[Line]:
        """Writes one group with its header, its messages and its trailer.

        A 997 names only the group, so a missing reference of an X12 group is derived from the reference of its
        interchange.
        """
        first = int(self._head["reference"]) if self._standard is X12 and not head["reference"] else 1
        head = {**head, "reference": head["reference"] or str((first + number) % 10**9)}
        level = self._standard.group
        place = f"{messages[0].place}.group"
        return [
            self._head_segment(level, head, place),
            *self._messages(messages),
            self._foot(level, len(messages), head),
        ]

    def _messages(self, messages: Sequence[_Message]) -> list[Line]:
        lines = []
        level = self._standard.message
        for number, item in enumerate(messages, 1):
            reference = item.head["reference"] or str(number)
            head = {**item.head, "reference": reference.zfill(4) if self._standard is X12 else reference}
            lines.append(self._head_segment(level, head, item.place))
            lines += [*self._content(item), self._foot(level, len(item.segments) + 2, head)]
        return lines

    def _content(self, message: _Message) -> Iterator[Line]:
        style = self._style
        for number, segment in enumerate(message.segments):
            line = self._known.get(id(segment))
            if line is None or line.style != style:
                data = self._segments.write(segment, f"{message.place}.segments[{number}]")
                line = Line(segment[0], data, style, segment)
            yield line

    def _head_segment(self, level: Level, head: Head, place: str) -> Line:
        segment: Segment = [level.head]
        for names in _layout(tuple(level.positions.items()), tuple(head)):
            texts = [head.get(name, "") for name in names]
            segment.append(texts[0] if len(texts) == 1 else texts)
        return Line(level.head, self._heads.write(segment, place), self._style)

    def _foot(self, level: Level, count: int, head: Head) -> Line:
        return Line(level.foot, self._heads.write([level.foot, str(count), head["reference"]], "body"), self._style)


@lru_cache(64)
def _layout(positions: tuple[tuple[str, tuple[int, int]], ...], names: tuple[str, ...]) -> list[list[str]]:
    """Arranges the field names of an envelope header by element and component. A position without a field has ""."""
    unnamed = [(name, (int(found[1]), int(found[2]))) for name in names if (found := POSITION.fullmatch(name))]
    layout: list[list[str]] = []
    for name, (element, component) in (*positions, *unnamed):
        layout += [[] for _ in range(element - len(layout))]
        layout[element - 1] += [""] * (component - len(layout[element - 1]))
        layout[element - 1][component - 1] = name
    return layout


def envelope_writer(standard: Standard, style: Style) -> SegmentWriter:
    """Returns the writer for the headers and trailers of EDI envelopes.

    In X12 they have no components, so their values may contain that separator.
    """
    signs = head_separators(standard, style.separators) if standard is X12 else style.separators
    return SegmentWriter(replace(style, separators=signs))
