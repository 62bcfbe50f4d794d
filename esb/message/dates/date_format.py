"""The parts of a date format."""

import re
from datetime import UTC, datetime, tzinfo
from typing import Final

from msgspec import Struct

from esb.message.caches import sized_cache

YEARS: Final = frozenset("YyG")
HOURS: Final = frozenset("HIkl")
DAYS: Final = frozenset("dej")
_FRACTION_DIGITS: Final = frozendict({"f": 6, "L": 3, "N": 9})
FRACTIONS: Final = frozenset(_FRACTION_DIGITS)
_TIMES: Final = HOURS | FRACTIONS | {"M", "S", "s"}
_PART: Final = re.compile(r"%([-_0^#]*)([0-9]*)[EO]?(:z|.?)|[^%]+", re.DOTALL)
_SHORTHANDS: Final = {
    "%F": "%Y-%m-%d",
    "%T": "%H:%M:%S",
    "%R": "%H:%M",
    "%r": "%I:%M:%S %p",
    "%D": "%m/%d/%y",
    "%x": "%m/%d/%y",
    "%X": "%H:%M:%S",
    "%c": "%a %b %e %H:%M:%S %Y",
    "%n": "\n",
    "%t": "\t",
}
_NAMED_UTC: Final = re.compile(r"(?<![A-Za-z])(?:UTC|GMT)(?![A-Za-z]|[+-]\d)")
_OFFSET_AFTER_TIME: Final = re.compile(r"(?::00)*(?:[.,]0+)? ?(?:UTC|GMT)?(Z(?![A-Za-z])|\+0000|[+-][01]\d:[0-5]\d)")


class FormatPart(Struct, frozen=True):
    """One part of a date format: a directive such as `%-d` with its `letter`, or a literal text without a letter."""

    text: str
    letter: str = ""
    flags: str = ""
    width: str = ""


class ParsedFormat(Struct, frozen=True, cache_hash=True):
    """A date format, split into its parts.

    `letters` are those of its directives. `zone` is the time zone that its literal text names, as in `%H:%MZ`.
    `has_time` says that it has a time of day.
    """

    text: str
    parts: tuple[FormatPart, ...]
    letters: frozenset[str]
    zone: tzinfo | None
    has_time: bool


@sized_cache(1000)
def parse_format(text: str) -> ParsedFormat:
    """Splits a date format into its parts.

    It never fails: an unknown directive is a part too, which `faults` reports.
    """
    parts = _split(text)
    letters = frozenset(part.letter for part in parts if part.letter)
    has_own_zone = not letters.isdisjoint(("z", ":z", "Z", "s")) or letters.isdisjoint(HOURS)
    zone = None if has_own_zone else _literal_zone(parts)
    return ParsedFormat(text, parts, letters, zone, has_time=not letters.isdisjoint(_TIMES))


def _split(text: str) -> tuple[FormatPart, ...]:
    parts: list[FormatPart] = []
    for found in _PART.finditer(text):
        if found[0] in _SHORTHANDS:
            parts += _split(_SHORTHANDS[found[0]])
        elif found[0] == "%%":
            parts.append(FormatPart("%"))
        elif found[3] is None:
            parts.append(FormatPart(found[0]))
        else:
            parts.append(FormatPart(found[0], found[3] or "?", found[1], found[2]))
    return tuple(parts)


def _literal_zone(parts: tuple[FormatPart, ...]) -> tzinfo | None:
    literals = [
        (before, part.text) for before, part in zip((FormatPart(""), *parts), parts, strict=False) if not part.letter
    ]
    for before, text in literals:
        found = _OFFSET_AFTER_TIME.match(text) if before.letter in _TIMES else None
        if found:
            return read_offset(found[1])
    return UTC if any(_NAMED_UTC.search(text) for _, text in literals) else None


def fraction_digits(part: FormatPart) -> int:
    """The digits of a directive for the fraction of a second."""
    return int(part.width[:2] or _FRACTION_DIGITS[part.letter])


def read_offset(text: str) -> tzinfo:
    """The zone of `Z`, `+02`, `+0200` or `+02:00`. Raises ValueError."""
    return datetime.fromisoformat(f"2000-01-01T00:00{text}").tzinfo or UTC
