"""The delimiters of a message, and the text of one field: repetitions, components and escapes."""

import re
from collections.abc import Mapping
from contextlib import suppress
from datetime import datetime
from functools import lru_cache
from typing import Any, Final

from esb_plugins.formats.hl7.separators import in_order, simplest, text_of

from esb import EncodeError

STANDARD_MARKS: Final = "|\\^&"


class Delimiters:
    """Reads and writes the text of ASTM fields with the four delimiters of one message.

    `marks` separate fields, repetitions and components, and begin an escape. `encoding` applies to the bytes in an
    escape such as `&XB5&`. Raises ValueError for characters that cannot separate.
    """

    def __init__(self, marks: str, encoding: str) -> None:
        distinct = "".join(dict.fromkeys(marks))  # some analysers double the backslash
        if len(distinct) != 4 or not all("!" <= mark <= "~" and not mark.isalnum() for mark in distinct):
            raise ValueError(f"the delimiters are wrong or missing. The usual beginning is H{STANDARD_MARKS}|")
        self.marks = marks
        self._encoding = encoding
        self.field, self._repetition, self._component, self._escape = (distinct[at] for at in range(4))
        self._meanings = dict(zip("FRSE", distinct, strict=True))
        self._names = {chr(code): f"X{code:02X}" for code in (*range(32), 127) if code != 9}
        self._names |= {mark: name for name, mark in self._meanings.items()}
        self._special = re.compile(f"[{re.escape(distinct[1:])}]")
        self._reserved = re.compile(f"[{re.escape(''.join(self._names))}]")
        self._sequence = re.compile("{0}([FRSE]|X(?:[0-9A-Fa-f]{{2}})+){0}".format(re.escape(self._escape)))

    def read(self, text: str) -> Any:
        """The value of a field: a text, a map of its components, or a list of repetitions. "" when it is empty."""
        if self._special.search(text) is None:
            return text
        values = [self._read_components(item) for item in text.split(self._repetition)]
        while len(values) > 1 and not values[-1]:
            values.pop()
        return values if len(values) > 1 else values[0]

    def _read_components(self, text: str) -> Any:
        parts = enumerate(text.split(self._component), 1)
        return simplest({str(number): self._unescape(part) for number, part in parts if part})

    def _unescape(self, text: str) -> str:
        """Replaces the escapes of delimiters and bytes. Others, such as `&H&`, and a single `&` stay as they are."""
        return self._sequence.sub(self._meaning, text) if self._escape in text else text

    def _meaning(self, found: re.Match[str]) -> str:
        if found[1].startswith("X"):
            with suppress(ValueError):
                return bytes.fromhex(found[1][1:]).decode(self._encoding)
        return self._meanings.get(found[1], found[0])

    def write(self, value: Any, place: str, before: str = "") -> str:
        """The text of a field. A component that `before` has too keeps its text. Raises EncodeError."""
        olds = [part for item in before.split(self._repetition) for part in item.split(self._component)]
        known = {self._unescape(old): old for old in olds}
        repetitions = []
        items = value if isinstance(value, list) else [value]
        for item in items:
            texts = [_text(part, place) for part in (in_order(item, place) if isinstance(item, Mapping) else [item])]
            repetitions.append(self._component.join(known.get(text) or self._escaped(text) for text in texts))
        return self._repetition.join(repetitions)

    def _escaped(self, text: str) -> str:
        return self._reserved.sub(lambda found: self._escape + self._names[found[0]] + self._escape, text)


def _text(value: Any, place: str) -> str:
    if isinstance(value, (Mapping, list, bool)):
        raise EncodeError(
            "this value does not fit: a field has repetitions of components, which are strings", place=place
        )
    if isinstance(value, datetime):
        raise EncodeError('a time of ASTM has no zone. Write it with formatDate(t, "%Y%m%d%H%M%S")', place=place)
    return text_of(value, place)


@lru_cache(64)
def delimiters_of(marks: str, encoding: str) -> Delimiters:
    """Returns the `Delimiters` for these characters and this encoding, from a cache."""
    return Delimiters(marks, encoding)
