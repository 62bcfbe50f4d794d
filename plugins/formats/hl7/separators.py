"""The separators of a message, and the text of one field: repetitions, components, subcomponents and escapes."""

from __future__ import annotations

import re
from collections.abc import Mapping
from contextlib import suppress
from datetime import date, datetime
from decimal import Decimal
from functools import lru_cache
from typing import Any, Final

from esb import EncodeError, spell_number

STANDARD_MARKS: Final = "^~\\&"
MAX_NUMBER: Final = 9999
"""The highest number of a field or a component, unless there are as many of them as in a waveform."""
_NUMBER: Final = re.compile("[1-9][0-9]{0,8}")
_CONTROLS: Final = "".join(chr(code) for code in range(32) if code != 9)


class Separators:
    """The separators of a message: `field` is MSH-1, `marks` is MSH-2. `encoding` applies to the bytes in an escape
    such as `\\XC4\\`. Raises ValueError for characters that cannot separate."""

    def __init__(self, field: str, marks: str, encoding: str) -> None:
        distinct = "".join(dict.fromkeys(marks))  # some senders double the backslash
        if len(field) != 1 or field in marks or not 2 <= len(distinct) <= 5 or not _are_marks(field + marks):
            raise ValueError(f'the separators are wrong or missing; the usual beginning is "MSH|{STANDARD_MARKS}|"')
        self.field, self.marks, self.encoding = field, marks, encoding
        self.component, self.repetition, self.escape, self.subcomponent, truncation = (
            distinct[at : at + 1] for at in range(5)
        )
        letters = dict(zip("FSRETP", field + distinct, strict=False))
        self._meanings = {**letters, ".br": "\n"}
        self._names = {letter: f"X{ord(letter):02X}" for letter in _CONTROLS}
        self._names |= {letter: name for name, letter in self._meanings.items()}
        self._special = re.compile(f"[{re.escape(distinct.removesuffix(truncation))}]")
        self._reserved = re.compile(f"[{re.escape(''.join(self._names))}]")
        self._sequence = re.compile("{0}([^{0}]*){0}".format(re.escape(self.escape or "\r")))

    def read(self, text: str) -> Any:
        """The value of a field: a text, a map of its components, or a list of repetitions. "" when it is empty."""
        if self._special.search(text) is None:
            return text
        values = [self._read_parts(item, self.component, self.subcomponent) for item in text.split(self.repetition)]
        while len(values) > 1 and not values[-1]:
            values.pop()
        return values if len(values) > 1 else values[0]

    def _read_parts(self, text: str, mark: str, inner: str = "") -> Any:
        parts = {}
        for number, item in enumerate(text.split(mark), 1):
            if value := self._read_parts(item, inner) if inner and inner in item else item and self.unescape(item):
                parts[str(number)] = value
        return simplest(parts)

    def unescape(self, text: str) -> str:
        """Replaces the escapes of separators, line breaks and bytes. Others, such as `\\H\\`, stay as they are."""
        return self._sequence.sub(self._meaning, text) if self.escape and self.escape in text else text

    def _meaning(self, found: re.Match[str]) -> str:
        if found[1].startswith("X") and len(found[1]) > 1:
            with suppress(ValueError):
                return bytes.fromhex(found[1][1:]).decode(self.encoding)
        return self._meanings.get(found[1], found[0])

    def write(self, value: Any, place: str) -> str:
        """The text of a field. Raises EncodeError."""
        items = value if isinstance(value, list) else [value]
        marks = self.component + self.subcomponent
        return self.repetition.join(self._write_parts(item, marks, place) for item in items)

    def _write_parts(self, value: Any, marks: str, place: str) -> str:
        if isinstance(value, Mapping) and marks:
            parts = in_order(value, place)
            return marks[0].join(
                self._write_parts(part, marks[1:], f"{place}.{at}") for at, part in enumerate(parts, 1)
            )
        text = text_of(value, place)
        if not self.escape and self._reserved.search(text):
            raise EncodeError("the text has a separator, and MSH-2 has no escape character", code="M225", place=place)
        return self._reserved.sub(lambda found: self.escape + self._names[found[0]] + self.escape, text)


@lru_cache(64)
def separators_of(field: str = "|", marks: str = STANDARD_MARKS, encoding: str = "utf-8") -> Separators:
    """Cached `Separators`."""
    return Separators(field, marks, encoding)


def _are_marks(text: str) -> bool:
    return all("!" <= letter <= "~" and not letter.isalnum() for letter in text)


def simplest(parts: dict[str, Any]) -> Any:
    """Numbered parts as a value. `DOE^^` means the same as `DOE`, so both are the text."""
    if len(parts) == 1 and type(parts.get("1")) is str:
        return parts["1"]
    return parts or ""


def in_order(parts: Mapping[Any, Any], place: str) -> list[Any]:
    """Numbered parts as a list, with None in the gaps. Raises EncodeError for another key."""
    numbered, limit = {}, max(MAX_NUMBER, 100 * len(parts))
    for key, value in parts.items():
        if not _NUMBER.fullmatch(str(key)) or int(key) > limit:
            message = f'"{key!s:.40}" is not the number of a field or a component (1 to {limit})'
            raise EncodeError(message, code="M224", place=place)
        numbered[int(key)] = value
    return [numbered.get(number) for number in range(1, max(numbered, default=0) + 1)]


def text_of(value: Any, place: str) -> str:
    """A single value as HL7 spells it; null is empty. Raises EncodeError."""
    match value:
        case str() | None:
            return value or ""
        case bool():
            raise EncodeError('HL7 has no true and false; write "Y" or "N"', place=place)
        case int() | float() | Decimal():
            try:
                return spell_number(value)
            except ValueError as error:
                raise EncodeError(str(error), code="M226", place=place) from None
        case datetime():
            fraction = f".{value.microsecond:06}"[:5].rstrip("0").rstrip(".")
            return f"{value.year:04}{value:%m%d%H%M%S}{fraction}{value:%z}"
        case date():
            return f"{value.year:04}{value:%m%d}"
    message = "this value does not fit: a field has repetitions, components and subcomponents, in this order"
    raise EncodeError(message, place=place)
