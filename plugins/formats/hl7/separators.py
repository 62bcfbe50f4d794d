"""The separators of a message, and the text of one field: repetitions, components, subcomponents and escapes."""

import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from datetime import date, datetime
from decimal import Decimal
from functools import lru_cache
from itertools import zip_longest
from typing import Any, Final, NamedTuple

from esb_plugins.formats.hl7.charsets import WINDOWS_SUPERSETS
from esb_plugins.formats.scalars import scalar_text

from esb import EncodeError, time_of

STANDARD_MARKS: Final = "^~\\&"
MAX_NUMBER: Final = 9999
"""The highest number of a field or a component, unless there are as many of them as in a waveform."""
_NUMBER: Final = re.compile("[1-9][0-9]{0,8}")
_KEYS: Final = tuple(map(str, range(100)))
_USUAL_NUMBERS: Final = frozendict({key: number for number, key in enumerate(_KEYS) if number})
_PIECE_CHARS: Final = 65_536
_CONTROLS: Final = "".join(chr(code) for code in range(32) if code != 9)
FORMATTED: Final = "formatted"
"""The only key of a map that stands for a text with escapes, such as `{"formatted": "\\H\\bold\\N\\"}`."""
_STANDARD_ESCAPE: Final = re.compile(r"\\([HNFSRETP]|\.[a-z]{2} ?[+-]?[0-9]*|[XCM][0-9A-Fa-f]+|Z[A-Za-z0-9]*)\\")


class Run(NamedTuple):
    """A range of characters in an HL7 text that came with other escapes than `Separators.write` would give them.

    The `kind` is "e" for an escape that stays in the text, "l" for a lone escape character, and "X" or "x" for bytes in
    hexadecimal digits.
    """

    start: int
    length: int
    kind: str


class SpelledText(str):
    """An HL7 text that remembers its original escape sequences (`runs`), so that the writer restores them."""

    __slots__ = ("runs",)
    runs: list[Run]

    @classmethod
    def of(cls, text: str, runs: list[Run]) -> SpelledText:
        made = cls(text)
        made.runs = runs
        return made


class Separators:
    """The separators of a message: `field` is MSH-1, `marks` is MSH-2. `encoding` applies to the bytes in an escape
    such as `\\XC4\\`. Raises ValueError for characters that cannot separate."""

    def __init__(self, field: str, marks: str, encoding: str) -> None:
        distinct = "".join(dict.fromkeys(marks))  # some senders double the backslash
        if len(field) != 1 or field in marks or not 2 <= len(distinct) <= 5 or not _are_marks(field + marks):
            raise ValueError(f'the separators are wrong or missing. The usual beginning is "MSH|{STANDARD_MARKS}|"')
        self.field = field
        self.marks = marks
        self.encoding = encoding
        self.component, self.repetition, self.escape, self.subcomponent, truncation = (
            distinct[at : at + 1] for at in range(5)
        )
        self._marks_of_values = tuple(distinct[at : at + 1] or field for at in range(4))
        """A mark that the message lacks is replaced by one that no field has."""
        letters = dict(zip("FSRETP", field + distinct, strict=False))
        self._meanings = {**letters, ".br": "\n"}
        self._names = {letter: f"X{ord(letter):02X}" for letter in _CONTROLS}
        self._names |= {letter: name for name, letter in self._meanings.items()}
        self._special = re.compile(f"[{re.escape(distinct.removesuffix(truncation))}]")
        self._beyond_components = re.compile(f"[{re.escape(distinct[1:4])}]")
        self._reserved = re.compile(f"[{re.escape(''.join(self._names))}]")
        self._sequence = re.compile("{0}([^{0}]*){0}".format(re.escape(self.escape or "\r")))
        self._hex_encoding = WINDOWS_SUPERSETS.get(encoding, encoding)
        self._levels = self.repetition + self.component + self.subcomponent
        self._any_level = re.compile(f"[{re.escape(self._levels)}]")
        usual = "|".join(map(re.escape, self._names.values()))
        self._usual = re.compile("[^{0}]*+(?>{0}(?:{1}){0}[^{0}]*+)*+".format(re.escape(self.escape or "\r"), usual))
        ends = [(self._levels[at : at + 1], field + self._levels[:at]) for at in range(len(self._levels))]
        self._empty_end = re.compile("|".join(rf"{re.escape(mark)}(?=[{re.escape(outer)}]|\Z)" for mark, outer in ends))

    def read(self, text: str) -> Any:
        """The value of a field: a text, a map of its components, or a list of repetitions. "" when it is empty."""
        if self._special.search(text) is None:
            return text
        if self._beyond_components.search(text) is None:
            return self._read_components(text)
        values = [self._read_parts(item, self.component, self.subcomponent) for item in text.split(self.repetition)]
        while len(values) > 1 and not values[-1]:
            values.pop()
        return values if len(values) > 1 else values[0]

    def read_fields(self, texts: list[str], first: int) -> dict[str, Any]:
        """The values of the fields that are not empty, by their numbers, which begin with `first`."""
        fields = {}
        keys = _keys_up_to(first + len(texts))
        component, repetition, escape, subcomponent = self._marks_of_values
        for number, text in enumerate(texts, first):
            if not text:
                continue
            if repetition in text or escape in text or subcomponent in text:
                text = self.read(text)
            elif component in text:
                text = self._read_components(text)
            if text:
                fields[keys[number]] = text
        return fields

    def _read_components(self, text: str) -> Any:
        """The value of a field that has no other marks than those of components."""
        texts = text.split(self.component)
        parts = {}
        keys = _KEYS if len(texts) < len(_KEYS) else _keys_up_to(len(texts))
        number = 0
        for part in texts:
            number += 1  # noqa: SIM113 (`enumerate` costs a fifth of the time)
            if part:
                parts[keys[number]] = part
        return parts if len(parts) > 1 else simplest(parts)

    def _read_parts(self, text: str, mark: str, inner: str = "") -> Any:
        parts = {}
        for number, item in enumerate(text.split(mark), 1):
            if value := self._read_parts(item, inner) if inner and inner in item else item and self.unescape(item):
                parts[str(number)] = value
        return simplest(parts)

    def unescape(self, text: str) -> str:
        """Replaces the escapes of separators, line breaks and bytes. Others, such as `\\H\\`, stay as they are."""
        if not self.escape or self.escape not in text:
            return text
        done = ""
        begin = 0
        if len(text) > _PIECE_CHARS:  # `sub` holds an object for each escape until it ends
            for end in (found.end() for found in self._sequence.finditer(text)):
                if end - begin > _PIECE_CHARS:
                    done += self._sequence.sub(self._meaning, text[begin:end])  # `join` would hold the text twice
                    begin = end
        done += self._sequence.sub(self._meaning, text[begin:])
        return done

    def _meaning(self, found: re.Match[str]) -> str:
        if found[1].startswith("X") and len(found[1]) > 1:
            with suppress(ValueError):
                return bytes.fromhex(found[1][1:]).decode(self._hex_encoding)
        return self._meanings.get(found[1], found[0])

    def has_own_spelling(self, written: str) -> bool:
        """Whether a field or a segment has escapes that `write` would not give its values. Escape characters of two
        fields never pair here: a usual escape has no separator in it."""
        return self._usual.fullmatch(written) is None

    def written_texts(self, field: str) -> Iterator[tuple[str, str]]:
        """Yields the texts of a field as they are written, with their places: repetition, component, subcomponent."""
        for at, item in enumerate(field.split(self.repetition)):
            for number, component in enumerate(item.split(self.component), 1):
                for below, text in enumerate(component.split(self.subcomponent or self.field), 1):
                    yield f"{at}.{number}.{below}", text

    def runs_in(self, written: str) -> list[Run]:
        """Returns a `Run` for each unusual escape in a written text. The positions count in the unescaped text."""
        runs = []
        start = 0
        end = 0
        for found in self._sequence.finditer(written):
            meaning, start = self._meaning(found), start + found.start() - end
            if meaning == found[0]:
                runs.append(Run(start, len(meaning), "e"))
            elif self._names.get(meaning) != found[1]:
                runs.append(Run(start, len(meaning), "X" if found[1] == found[1].upper() else "x"))
            start, end = start + len(meaning), found.end()
        lone = written.find(self.escape, end)
        return runs if lone < 0 else [*runs, Run(start + lone - end, 1, "l")]

    def has_empty_end(self, written: str) -> bool:
        """Whether a field or a segment has a separator after which nothing follows, as in `DOE^JANE^^`."""
        return self._empty_end.search(written) is not None

    def texts_in(self, field: str) -> set[str]:
        """The texts of a field as they are written, without empty ones."""
        return set(self._any_level.split(field)) - {""}

    def outline(self, field: str) -> str:
        """Returns the structure of a field: the usual separators, with "-" for each text, such as `-^-^^`."""
        marks = dict(zip(self._levels, "~^&", strict=False))
        return "".join(marks.get(part, "-") for part in re.split(f"({self._any_level.pattern})", field) if part)

    def without_ends(self, field: str, level: int = 0) -> str:
        """The field without separators after which nothing follows."""
        if level == len(self._levels):
            return field
        mark = self._levels[level]
        return mark.join(self.without_ends(part, level + 1) for part in field.split(mark)).rstrip(mark)

    def with_ends(self, field: str, outline: str, level: int = 0) -> str:
        """Restores the trailing separators of an HL7 field, as in `DOE^JANE^^`.

        `outline` is the structure of the original field, such as `-^-^^`.
        """
        if level == len(self._levels):
            return field
        parts = field.split(self._levels[level])
        models = outline.split("~^&"[level])
        if any("-" in model for model in models[len(parts) :]):
            models = models[: len(parts)]
        pairs = zip_longest(parts, models, fillvalue="")
        return self._levels[level].join(self.with_ends(part, model, level + 1) for part, model in pairs)

    def write(self, value: Any, place: str) -> str:
        """Writes a value as the text of a field, with separators and escapes. Raises EncodeError."""
        marks = self.component + self.subcomponent
        if not isinstance(value, list):
            return self._write_parts(value, marks, place)
        return self.repetition.join([self._write_parts(item, marks, place) for item in value])

    def _write_parts(self, value: Any, marks: str, place: str) -> str:
        if value is None or (type(value) is str and self._reserved.search(value) is None):
            return value or ""
        if type(value) is SpelledText:
            written = self._write_spelled(value)
            if written is not None:
                return written
        pieces = formatted_pieces(value) if self.escape else None
        if pieces:
            texts = [piece if at % 2 else self._write_parts(piece, "", place) for at, piece in enumerate(pieces)]
            if not any(map(self._reserved.search, texts[1::2])):
                return self.escape.join(texts)
        if isinstance(value, (dict, Mapping)) and marks:
            parts = enumerate(in_order(value, place), 1)
            return marks[0].join([self._write_parts(part, marks[1:], f"{place}.{at}") for at, part in parts])
        text = text_of(value, place)
        if not self.escape and self._reserved.search(text):
            raise EncodeError("the text has a separator, and MSH-2 has no escape character", code="M225", place=place)
        return self._escaped(text)

    def _escaped(self, text: str) -> str:
        return self._reserved.sub(lambda found: self.escape + self._names[found[0]] + self.escape, text)

    def _write_spelled(self, text: SpelledText) -> str | None:
        """Writes an HL7 text with the escape sequences that it came with.

        Returns None if the result would be read as another text, since the notes of these escapes (`runs`) can come
        from any sender.
        """
        written = []
        meant = []
        end = 0
        for start, length, kind in text.runs:
            part = text[start : start + length]
            if kind == "e" and len(part) > 1 and part[0] == part[-1] and not self._reserved.search(part[1:-1]):
                part = spelled = self.escape + part[1:-1] + self.escape
            elif kind in "xX" and part:
                digits = part.encode(self._hex_encoding, "replace").hex()
                spelled = f"{self.escape}X{digits.upper() if kind == 'X' else digits}{self.escape}"
            else:
                spelled = part if part == self.escape else self._escaped(part)
            written += [self._escaped(text[end:start]), spelled]
            meant += [text[end:start], part]
            end = start + length
        whole = "".join([*written, self._escaped(text[end:])])
        return whole if self.escape and self.unescape(whole) == "".join([*meant, text[end:]]) else None


def formatted_pieces(value: Any) -> list[str]:
    """The pieces of a `FORMATTED` text: texts, and between them the names of escapes. Empty for any other value."""
    if type(value) is dict and len(value) == 1 and isinstance(value.get(FORMATTED), str):
        return _STANDARD_ESCAPE.split(value[FORMATTED])
    return []


@lru_cache(64)
def separators_of(field: str = "|", marks: str = STANDARD_MARKS, encoding: str = "utf-8") -> Separators:
    """Returns the cached `Separators` for MSH-1, MSH-2 and an encoding."""
    return Separators(field, marks, encoding)


def _keys_up_to(number: int) -> tuple[str, ...]:
    """Returns the keys "0", "1" and so on, at least up to `number`, for the numbered parts of a segment or a field."""
    return _KEYS if number < len(_KEYS) else tuple(map(str, range(number + 1)))


def _are_marks(text: str) -> bool:
    return all("!" <= letter <= "~" and not letter.isalnum() for letter in text)


def simplest(parts: dict[str, Any]) -> Any:
    """Returns numbered parts in their simplest form: a plain text if there is only a first part, and "" for none.
    `DOE^^` means the same as `DOE`.
    """
    if len(parts) == 1 and type(parts.get("1")) is str:
        return parts["1"]
    return parts or ""


def in_order(parts: Mapping[Any, Any], place: str) -> list[Any]:
    """Converts a map of HL7 fields or components by number to a list, with None in the gaps.

    Raises EncodeError for a key that is no such number.
    """
    numbered = {}
    limit = max(MAX_NUMBER, 100 * len(parts))
    for key, value in parts.items():
        number = _USUAL_NUMBERS.get(key)
        if number is None and (not _NUMBER.fullmatch(str(key)) or int(key) > limit):
            message = f'"{key!s:.40}" is not the number of a field or a component (1 to {limit})'
            raise EncodeError(message, code="M224", place=place)
        numbered[number or int(key)] = value
    return list(map(numbered.get, range(1, max(numbered) + 1))) if numbered else []


def text_of(value: Any, place: str) -> str:
    """A single value as HL7 spells it; null is empty. Raises EncodeError."""
    match value := time_of(value):
        case str() | None:
            return value or ""
        case bool():
            raise EncodeError('HL7 has no true and false. Write "Y" or "N"', place=place)
        case int() | float() | Decimal():
            return scalar_text(value, place)
        case bytes():
            raise EncodeError("HL7 has no bytes. Write base64.encode(x)", place=place)
        case datetime():
            fraction = f".{value.microsecond:06}"[:5].rstrip("0").rstrip(".")
            return f"{value.year:04}{value:%m%d%H%M%S}{fraction}{value:%z}"
        case date():
            return f"{value.year:04}{value:%m%d}"
    message = "this value does not fit: a field has repetitions, components and subcomponents, in this order"
    raise EncodeError(message, place=place)
