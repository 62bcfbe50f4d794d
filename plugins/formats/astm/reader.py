"""Reads records into a tree: each record is a map of its fields by number, with the records below it by their letter.
The key `at` is the number of its line, or 0 for a patient or an order that the sender has left out."""

import re
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from esb_plugins.formats.astm.delimiters import Delimiters, delimiters_of

from esb import DecodeError

MESSAGES: Final = "messages"
POSITION: Final = "at"
CHILDREN: Final = frozendict({"H": ("P", "Q", "S"), "P": ("O",), "O": ("R",)})
"""The records one level below a record. In the tree, the records below H stand beside it."""
NOTES: Final = ("C", "M")
"""Comments and manufacturer records belong to the record before them. So do records of unknown types."""
REPEATING: Final = {"O": ("5",), "Q": ("3", "5")}
"""Fields that are a list also with one repetition: the tests, and the specimens of a query."""
_LINE: Final = re.compile(r"([^\r\n\x1a]+)([\r\n\x1a][\r\n\x1a \t]*|\Z)")


class Line(NamedTuple):
    """One line of a body: the text of a record, and the line end behind it."""

    text: str
    end: str


def read_lines(text: str) -> list[Line]:
    return [Line(*found) for found in _LINE.findall(text.lstrip("\ufeff \t\r\n"))]


def header_delimiters(text: str, encoding: str) -> Delimiters:
    """The delimiters that a record H declares. Raises ValueError."""
    return delimiters_of(text[1:2] + text[2:].partition(text[1:2] or "|")[0][:8], encoding)


def read_messages(lines: Sequence[Line], encoding: str) -> list[dict[str, Any]]:
    """Parses the lines of a body to one tree for each message, from its record H to its record L.

    Raises DecodeError.
    """
    messages: list[dict[str, Any]] = []
    builder: _Builder | None = None
    for number, (text, _) in enumerate(lines, 1):
        if builder is None:
            builder = _Builder(text, number, encoding)
        elif builder.add(text, number) == "L":
            messages.append(builder.tree)
            builder = None
    if builder is not None or not messages:
        raise DecodeError("the message has no record L. It seems to be cut off", line=max(len(lines), 1))
    return messages


def _record(name: str, position: int) -> dict[str, Any]:
    return {POSITION: position, **{letter: [] for letter in (*NOTES, *CHILDREN.get(name, ()))}}


class _Builder:
    """Builds the tree of one message, which begins with this line."""

    def __init__(self, text: str, number: int, encoding: str) -> None:
        if text[:1] not in "Hh":
            hint = (
                '. This text still has its frames. Write frame = "astm" in the source' if text[0] in "\x02\x05" else ""
            )
            raise DecodeError(f"line {number}: a message of ASTM begins with the record H{hint}", line=number)
        try:
            self._delimiters = header_delimiters(text, encoding)
        except ValueError as error:
            raise DecodeError(f"line {number}: {error}", line=number) from None
        header = {"2": self._delimiters.marks, **self._fields("H", text, 3), **_record("", number)}
        self.tree: dict[str, Any] = {"H": header, **{letter: [] for letter in CHILDREN["H"]}}
        self._last = header
        self._open: dict[str, dict[str, Any]] = {}

    def add(self, text: str, number: int) -> str:
        """Parses one line, and adds its record to the tree. Returns the letter of the record."""
        name = text[0].upper()
        if not ("A" <= name <= "Z" and len(name) == 1 and text[1:2] in ("", self._delimiters.field)):
            raise DecodeError(f"line {number} is not a record. A line break in a text is written &X0D&", line=number)
        if name == "H":
            raise DecodeError(f"line {number}: the message before has no record L", line=number)
        fields = self._fields(name, text, 2)
        if name == "L":
            self.tree["L"] = {**fields, POSITION: number}
        elif name in "PQSOR":
            self._attach(name, {**fields, **_record(name, number)})
        else:
            self._last.setdefault(name, []).append({**fields, POSITION: number})
        return name

    def _attach(self, name: str, record: dict[str, Any]) -> None:
        """Puts a record below its patient or order. Adds an empty parent if the sender has left it out."""
        parent = {"O": "P", "R": "O"}.get(name)
        if parent is not None and parent not in self._open:
            self._attach(parent, _record(parent, 0))
        (self.tree if parent is None else self._open[parent])[name].append(record)
        if name == "P":
            self._open.pop("O", None)
        self._open[name] = self._last = record

    def _fields(self, name: str, text: str, first: int) -> dict[str, Any]:
        texts = enumerate(text.split(self._delimiters.field)[first - 1 :], first)
        fields: dict[str, Any] = {}
        for number, item in texts:
            if not item:
                continue
            if value := self._delimiters.read(item):
                fields[str(number)] = value
        for key in REPEATING.get(name, ()):
            if key in fields and type(fields[key]) is not list:
                fields[key] = [fields[key]]
        return fields
