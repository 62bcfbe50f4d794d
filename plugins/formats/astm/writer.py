"""Writes the records of a tree. A field that has its old value is written with its old text."""

import heapq
from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from esb_plugins.formats.astm.delimiters import STANDARD_MARKS, delimiters_of
from esb_plugins.formats.astm.reader import CHILDREN, MESSAGES, POSITION, Line, read_lines, read_messages
from esb_plugins.formats.hl7.separators import in_order
from esb_plugins.formats.hl7.trees import listed

from esb import EncodeError

_LEVELS = frozenset("HPQSORL")


class _Placed(NamedTuple):
    """A record to write, with its position among its siblings. `number` is its new sequence number; None keeps the one
    that it has.
    """

    position: float
    name: str
    record: Mapping[str, Any]
    number: int | None
    place: str


class Writer:
    """Writes one body. `old` is the text that the tree was read from, in the encoding `old_encoding`."""

    def __init__(self, old: str, old_encoding: str, encoding: str, newline: str | None) -> None:
        self._encoding = encoding
        self._newline = newline
        self._lead = "" if newline else old[: len(old) - len(old.lstrip("\ufeff \t\r\n"))]
        self._lines = read_lines(old)
        first_end = self._lines[0].end if self._lines else "\r"
        self._usual_end = newline or ("\r\n" if first_end.startswith("\r\n") else first_end[:1])
        self._delimiters = delimiters_of(STANDARD_MARKS, encoding)
        self._old_marks: dict[int, str] = {}
        self._old_lists: set[tuple[int, ...]] = set()
        if self._lines:
            for message in read_messages(self._lines, old_encoding):
                self._old_marks |= dict.fromkeys(range(message["H"]["at"], message["L"]["at"] + 1), message["H"]["2"])
                self._old_lists.update(_lists_of(message), _lists_of(message["H"]))

    def write(self, tree: Any) -> str:
        """The text of a message, or of a list of messages. Raises EncodeError."""
        if isinstance(tree, Mapping) and MESSAGES not in tree:
            lines = list(self._message(tree, "body"))
        else:
            messages = enumerate(listed(tree[MESSAGES] if isinstance(tree, Mapping) else tree))
            lines = [line for at, item in messages for line in self._message(item, f"body.{MESSAGES}[{at}]")]
        ended = [text + (end or self._usual_end) for text, end in lines[:-1]]
        return self._lead + "".join([*ended, *map("".join, lines[-1:])])

    def _message(self, tree: Any, place: str) -> Iterator[Line]:
        names = ("H", *CHILDREN["H"], "L")
        if not isinstance(tree, Mapping) or not tree or any(name not in names for name in tree):
            raise EncodeError(f"a message of ASTM is a map of the records {', '.join(names)}", code="M224", place=place)
        header = _checked(tree.get("H") or {}, f"{place}.H")
        end = _checked(tree.get("L") or {}, f"{place}.L")
        marks = str(header.get("2") or STANDARD_MARKS)
        try:
            self._delimiters = delimiters_of(f"|{marks}" if len(marks) == 3 else marks, self._encoding)
        except ValueError as error:
            raise EncodeError(str(error), place=f"{place}.H.2") from None
        yield from self._record("H", header, None, f"{place}.H")
        yield from self._below(tree, CHILDREN["H"], place)
        yield from self._record("L", end if POSITION in end else {"2": "1", "3": "N", **end}, None, f"{place}.L")

    def _record(self, name: str, record: Mapping[str, Any], number: int | None, place: str) -> Iterator[Line]:
        """Yields the text line of an ASTM record, and then the lines of all its child records."""
        letters = [key for key in record if isinstance(key, str) and len(key) == 1 and "A" <= key <= "Z"]
        children = () if name == "H" else CHILDREN.get(name, ())
        if wrong := [key for key in letters if key in _LEVELS and key not in children and record[key]]:
            raise EncodeError(f"{wrong[0]} cannot be below {name}. Write P[].O[].R[]", code="M224", place=place)
        fields = {key: value for key, value in record.items() if key != POSITION and key not in letters}
        if fields or record.get(POSITION) != 0 or number is not None:
            yield self._line(name, fields if number is None else {**fields, "2": str(number)}, record, place)
        yield from self._below(record, [key for key in letters if key not in _LEVELS], place)
        yield from self._below(record, children, place)

    def _below(self, parent: Mapping[str, Any], names: Any, place: str) -> Iterator[Line]:
        """Yields the lines of the child records with these letters. Records of several types keep their old order, and
        those of one type have the order of their list.
        """
        lists = [self._placed(name, listed(parent.get(name)), f"{place}.{name}") for name in names]
        for item in heapq.merge(*lists, key=lambda item: item.position):
            yield from self._record(item.name, item.record, item.number, item.place)

    def _placed(self, name: str, records: list[Any], place: str) -> Iterator[_Placed]:
        """Yields the sibling ASTM records of one list with their positions and sequence numbers, for writing.

        A list keeps its numbers only while it has the records that it was read with.
        """
        positions = [_checked(record, f"{place}[{at}]").get(POSITION) for at, record in enumerate(records)]
        is_unchanged = tuple(positions) in self._old_lists
        position = float(next(filter(None, positions), 0))
        for at, record in enumerate(records):
            position = positions[at] or position
            yield _Placed(position, name, record, None if is_unchanged else at + 1, f"{place}[{at}]")

    def _line(self, name: str, fields: Mapping[str, Any], record: Mapping[str, Any], place: str) -> Line:
        """Builds the line of one record. A field whose value is unchanged keeps its original text."""
        delimiters = self._delimiters
        at = record.get(POSITION, 0)
        has_old = self._old_marks.get(at) == delimiters.marks and self._lines[at - 1].text[0].upper() == name
        before, end = self._lines[at - 1] if has_old else Line(name, self._usual_end)
        olds = before.split(delimiters.field)
        values = in_order(fields, place)
        texts = [olds[0], delimiters.marks[1:]] if name == "H" else [olds[0]]
        if values and values[0] not in (None, "", name):
            raise EncodeError("field 1 is the type of the record, and cannot be set", code="M224", place=f"{place}.1")
        for index in range(len(texts), max(len(values), len(olds))):
            value = values[index] if index < len(values) else ""
            old = olds[index] if index < len(olds) else ""
            is_unchanged = listed(delimiters.read(old)) == listed(value)
            texts.append(old if is_unchanged else delimiters.write(value, f"{place}.{index + 1}", old))
        return Line(delimiters.field.join(texts), self._newline or end)


def _checked(record: Any, place: str) -> Mapping[str, Any]:
    if not isinstance(record, Mapping) or type(record.get(POSITION, 0)) is not int:
        raise EncodeError(f"a record is a map of fields by number, and {POSITION} is an integer", place=place)
    return record


def _lists_of(record: Mapping[str, Any]) -> Iterator[tuple[int, ...]]:
    """Yields the original positions of the child records of an ASTM record, as one tuple for each list at any depth."""
    for key, records in record.items():
        if key.isupper() and isinstance(records, list) and records:
            yield tuple(item[POSITION] for item in records)
            for item in records:
                yield from _lists_of(item)
