"""Writes ER7. A field that has its old value is written with its old text, and a segment with its old line end.

Where the read has left a snapshot, only the fields that differ from it are looked at. Values are compared, never their
identities: a tree may have been copied, or changed in place.
"""

import codecs
import re
from collections import defaultdict, deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from io import BytesIO
from itertools import chain, pairwise
from typing import Any, Final

import msgspec
from esb_plugins.formats.hl7.blocks import HEADERS, TRAILERS, Hl7Block, Lines, read_lines
from esb_plugins.formats.hl7.charsets import WINDOWS_SUPERSETS, Charsets
from esb_plugins.formats.hl7.placing import ordered_segments, simply_ordered
from esb_plugins.formats.hl7.separators import STANDARD_MARKS, Separators, in_order, separators_of
from esb_plugins.formats.hl7.spelling import SPELLING, is_windows, spelled_fields
from esb_plugins.formats.hl7.trees import FIELD_KEYS, POSITION, Segment, listed, ordered_blocks

from esb import EncodeError

_MAX_SEARCHES: Final = 4
"""For more changed fields an index of the whole message is cheaper than a search for each."""


class Writer:
    """Writes one body as ER7.

    `newline` replaces all line ends. `originals` are the blocks that the tree was read from.
    """

    def __init__(self, charsets: Charsets, newline: str | None = None, originals: Iterable[Lines] = ()) -> None:
        self._charsets = charsets
        self._newline = newline
        self._separators: Separators | None = None
        self._envelope: Separators | None = None
        self._originals: dict[str, deque[Lines]] = defaultdict(deque)
        for lines in originals:
            self._originals[lines.texts[0][:3]].append(lines)

    def write(self, tree: Any) -> bytes:
        """The bytes of a message or a batch. Raises EncodeError."""
        blocks = [self._write_block(*block) for block in ordered_blocks(tree)]
        return b"".join([*map(_ended, blocks[:-1]), *blocks[-1:]])

    def write_among_unread(self, tree: dict[str, Any]) -> bytes | None:
        """Writes an HL7 message of which only some segments were parsed (`Lines.built`), and copies the others.

        Returns None if the others must be parsed too, for another spelling or for the place of a new segment. Raises
        EncodeError.
        """
        old = self._originals["MSH"][0]
        header = tree.get("MSH")
        if self._newline or type(header) is not dict or header.get(POSITION) != 1:
            return None
        segments = simply_ordered(tree, "body") or []
        by_index: dict[int, Segment | range] = {segment[1][POSITION] - 1: segment for segment in segments}
        if not segments or len(by_index) < len(segments) or by_index.keys() - old.built:
            return None
        new = self._choose_separators("MSH", header, "body")
        read = old.separators
        if (new.field, new.marks, new.encoding) != (read.field, read.marks, read.encoding):
            return None
        bounds = pairwise([*old.built, len(old.texts)])
        by_index |= {before + 1: range(before + 1, after) for before, after in bounds if before + 1 < after}
        pieces = self._pieces([by_index[at] for at in sorted(by_index)], old, new, "body")
        return _encode(old.lead, pieces, new.encoding, "body", is_small=bool(old.snapshot))

    def _write_block(self, name: str, value: Any, place: str) -> bytes:
        texts = self._originals[name][0].texts if self._originals[name] else ()
        segments = ordered_segments(value, place, texts) if name == "MSH" else [(name, {**value, POSITION: 1})]
        separators = self._choose_separators(name, segments[0][1], place)
        old = self._originals[name].popleft() if self._originals[name] else Lines(b"", [], ["\r"], separators)
        pieces = self._pieces(segments, old, separators, place)
        lead = b"" if self._newline else old.lead
        return _encode(lead, pieces, separators.encoding, place, is_small=bool(old.snapshot))

    def _pieces(
        self, items: Sequence[Segment | range], old: Lines, separators: Separators, place: str
    ) -> Iterator[str]:
        """Yields the text of each HL7 segment and its line end.

        A range in `items` stands for original lines that are copied.
        """
        is_alike = (old.separators.field, old.separators.marks) == (separators.field, separators.marks)
        is_known = old.snapshot and is_alike and old.separators.encoding == separators.encoding
        texts = old.texts if is_alike else []
        snapshot = msgspec.msgpack.decode(old.snapshot) if is_known else {}
        usual = self._newline or _first_line_end(old.ends[0])
        ends = old.ends[: len(old.texts) - 1] if self._newline is None else []
        count = len(texts)
        end = ""
        copies = _CopiedFields(texts, separators)
        for item in items:
            if isinstance(item, range):
                yield end
                yield from _copied_lines(old, item)
                end = ends[item[-1]] if item[-1] < len(ends) else usual
                continue
            segment, fields = item
            at = fields.get(POSITION, 0) - 1
            before = texts[at] if 0 <= at < count else ""
            read = None
            if self._newline is not None and "\n" in before:
                before = before.replace("\n", separators.write("\n", place))
            elif at in snapshot and before[:3] == segment:
                read = snapshot[at]
                read[POSITION] = at + 1
            yield end
            if fields == read:
                yield before
            else:
                where = f"{place}.{segment}" if items[0][0] == "MSH" else place
                yield write_segment(segment, fields, separators, where, before, copies, read)
            end = ends[at] if 0 <= at < len(ends) else usual
        yield self._newline or old.ends[-1]

    def _choose_separators(self, name: str, header: Mapping[str, Any], place: str) -> Separators:
        if name in TRAILERS:
            return self._envelope or self._separators or separators_of(encoding=self._charsets.default)
        encoding = self._charsets.encoding(list(map(str, listed(header.get("18")))))
        encoding = WINDOWS_SUPERSETS.get(encoding, encoding) if is_windows(header) else encoding
        try:
            found = separators_of(str(header.get("1") or "|"), str(header.get("2") or STANDARD_MARKS), encoding)
        except ValueError as error:
            raise EncodeError(str(error), place=place) from None
        self._separators, self._envelope = found, self._envelope if name == "MSH" else found
        return found


def _copied_lines(old: Lines, indexes: range) -> Iterable[str]:
    """Returns the original text of unchanged HL7 segments, with their line ends except the last.

    A large message's lines are not held at once.
    """
    lines = zip(["", *old.ends[indexes.start : indexes[-1]]], map(old.texts.__getitem__, indexes), strict=True)
    return ["".join(chain.from_iterable(lines))] if old.snapshot else chain.from_iterable(lines)


def _first_line_end(end: str) -> str:
    found = None if end == "\r" else re.search(r"\r\n?|\n", end)
    return found[0] if found else "\r"


def original_lines(blocks: Iterable[Hl7Block], charsets: Charsets) -> list[Lines]:
    """Decodes the blocks of an original HL7 body into their segment texts, from which unchanged fields are copied."""
    found: list[Lines] = []
    envelope = None
    for block in blocks:
        found.append(read_lines(block, charsets, envelope or (found[-1].separators if found else None)))
        envelope = envelope if block.name == "MSH" else found[-1].separators
    return found


class _CopiedFields:
    """Finds the original fields with trailing separators, such as `DOE^JANE^^`, so that a copy is written the same
    way.
    """

    def __init__(self, lines: Sequence[str], separators: Separators) -> None:
        self._lines = lines
        self._separators = separators
        self._searches = 0
        self._by_text: dict[str, str] | None = None

    def spell(self, text: str) -> str:
        self._searches += 1
        if self._searches <= _MAX_SEARCHES:
            longest = max(self._separators.texts_in(text), key=len, default="")
            return self._index(line for line in self._lines if longest in line).get(text, text)
        if self._by_text is None:
            self._by_text = self._index(self._lines)
        return self._by_text.get(text, text)

    def _index(self, lines: Iterable[str]) -> dict[str, str]:
        marks = self._separators
        fields = (field for line in lines if marks.has_empty_end(line) for field in line.split(marks.field))
        return {marks.without_ends(field): field for field in fields if marks.has_empty_end(field)}


def write_segment(
    name: str,
    fields: Mapping[str, Any],
    separators: Separators,
    place: str,
    before: str = "",
    copies: _CopiedFields | None = None,
    read: Mapping[str, Any] | None = None,
) -> str:
    """The text of a segment. `before` is the text that it was read from, and `read` are the fields of that text, if
    they are known. Raises EncodeError."""
    fields, outlines = spelled_fields(fields) if SPELLING in fields else (fields, {})
    texts = before.split(separators.field) if before[:3] == name else [name]
    shift = name in HEADERS  # the separator behind its name is its first field
    if shift:
        texts[1:2] = [separators.marks]
    for number, value in _fields_to_write(fields, None if outlines else read, len(texts) - 1 + shift, place):
        if shift and number < 3:
            continue
        at = number - shift
        texts += [""] * (at + 1 - len(texts))
        old = texts[at]
        if value is None and not old and not outlines:
            continue
        old_value = separators.read(old) if read is None else read.get(str(number), "")
        if number == 9 and name == "MSH" and isinstance(value, str) and old_value != value:
            value = separators_of().read(value)  # the codes of a message type never hold a separator
        if old_value == ("" if value is None else value) and (old or not outlines):
            continue
        text = separators.write(value, f"{place}.{number}")
        if number in outlines:
            text = separators.with_ends(text, outlines[number])
        elif separators.has_empty_end(old) and separators.texts_in(old) & separators.texts_in(text):
            text = separators.with_ends(text, separators.outline(old))  # only a part of the field has changed
        elif copies is not None and isinstance(value, (dict, list)):
            text = copies.spell(text)
        texts[at] = text
    line = separators.field.join(texts)
    return before if line == before else line  # frees the copy, which may hold a whole document


def _fields_to_write(
    fields: Mapping[str, Any], read: Mapping[str, Any] | None, count: int, place: str
) -> Iterable[tuple[int, Any]]:
    """The numbers and values of the fields that differ from those that were `read`; without them, of all fields up to
    `count` at least. A missing field is None. Raises EncodeError."""
    if read is not None and FIELD_KEYS.issuperset(fields):
        keys = [key for key, value in fields.items() if key not in read or read[key] != value]
        keys += read.keys() - fields.keys()
        return sorted([(int(key), fields.get(key)) for key in keys if key not in (POSITION, SPELLING)])
    values = in_order({key: value for key, value in fields.items() if key != POSITION}, place)
    return enumerate(values + [None] * (count - len(values)), 1)


def _encode(lead: bytes, pieces: Iterable[str], encoding: str, place: str, *, is_small: bool) -> bytes:
    if lead and encoding != "utf-8":
        lead = lead.removeprefix(codecs.BOM_UTF8)
    try:
        if is_small:
            return lead + "".join(pieces).encode(encoding)
        written = BytesIO()
        written.write(lead)
        written.writelines(codecs.iterencode(pieces, encoding))
        return written.getvalue()
    except UnicodeEncodeError as error:
        message = f'U+{ord(error.object[error.start]):04X} is not in {encoding}. Set MSH-18 to "UNICODE UTF-8"'
        raise EncodeError(message, code="M225", place=place) from None


def _ended(block: bytes) -> bytes:
    """Adds a carriage return to an HL7 message or envelope segment without a line end, because another follows."""
    return block if block.endswith((b"\r", b"\n", b"\x1c")) else block + b"\r"
