"""Reads a day or a time by a date format."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from datetime import UTC, date, datetime, timedelta, timezone, tzinfo
from functools import lru_cache
from typing import Final, NamedTuple
from zoneinfo import ZoneInfo

from esb.message.dates.date_format import FRACTIONS, ParsedFormat, Part, fraction_digits, read_offset
from esb.message.dates.names import ENGLISH, Language, month_numbers, weekday_numbers

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_SAME_AS: Final = {"e": "d", "k": "H", "l": "I", "B": "b", "h": "b", "A": "a", "P": "p", ":z": "z", "L": "f", "N": "f"}
_WIDTHS: Final = {"Y": 4, "G": 4, "j": 3, "u": 1, "w": 1} | dict.fromkeys("ymdHIMSUWV", 2)
_PATTERNS: Final = {
    "f": r"[0-9]{1,9}",
    "s": r"-?[0-9]{1,12}",
    "p": "am|pm",
    "z": r"[+-][0-9]{2}(?::?[0-5][0-9]){0,2}|(?-i:Z)",
    "Z": r"[a-z][a-z_]{0,30}(?:/[a-z_+0-9-]{1,30}){0,2}",
}
READABLE: Final = frozenset((*_SAME_AS, *_WIDTHS, *_PATTERNS, "a", "b"))
"""The letters of the directives that can be read."""
_UTC_NAMES: Final = ("UTC", "GMT", "UT", "Z")


class UnknownZone(ValueError):
    """The name that `%Z` has read does not tell the offset."""


class ReadDate(NamedTuple):
    """`moment` has an offset if the text has one. `nanosecond` is the rest below its microsecond."""

    moment: datetime
    nanosecond: int = 0


def read_date(
    text: str, form: ParsedFormat, zone: tzinfo, language: Language = ENGLISH, first_year: int = 1950
) -> ReadDate:
    """`zone` gives the meaning of a name such as CET. `%y` reads the hundred years from `first_year`. Raises
    ValueError."""
    pattern = _pattern(form, language)
    found = pattern.fullmatch(text) or pattern.fullmatch(text.strip())
    if found is None:
        raise ValueError(text)
    fields = found.groupdict()
    digits = fields.get("f", "").ljust(9, "0")
    try:
        if "s" in fields:
            return ReadDate(_EPOCH + timedelta(0, int(fields["s"]), int(digits[:6])), int(digits[6:]))
        day = _day(fields, language, _first_year(form) or first_year if "y" in fields else 0)
        clock = _hour(fields), int(fields.get("M", 0)), int(fields.get("S", 0)), int(digits[:6])
    except (OverflowError, KeyError):
        raise ValueError(text) from None
    moment = datetime(day.year, day.month, day.day, *clock)
    if "z" in fields or "Z" in fields:
        where = read_offset(fields["z"]) if "z" in fields else _named_zone(fields["Z"], moment, zone)
        moment = moment.replace(tzinfo=where)
    return ReadDate(moment, int(digits[6:]))


def meaning_of(part: Part) -> str:
    """The letter of the usual directive that reads the same: `d` for `%e`."""
    return _SAME_AS.get(part.letter, part.letter)


@lru_cache(1000)
def _pattern(form: ParsedFormat, language: Language) -> re.Pattern[str]:
    meanings = [meaning_of(part) for part in form.parts if part.letter]
    if not form.letters <= READABLE or len(set(meanings)) < len(meanings):
        raise ValueError(form.text)
    parts = (Part(""), *form.parts, Part(""))
    around = zip(parts, form.parts, parts[2:], strict=False)
    return re.compile("".join(_part_pattern(*three, language) for three in around), re.IGNORECASE)


def _part_pattern(before: Part, part: Part, after: Part, language: Language) -> str:
    letter = meaning_of(part)
    if not letter:
        return r"\s+".join(map(re.escape, re.split(r"\s+", part.text)))
    if letter in "ab":
        names = _any_name(month_numbers(language) if letter == "b" else weekday_numbers(language))
        return rf"(?P<{letter}>{names})\.?"
    if letter == "f" and before.letter == "s":  # only the width tells where the seconds end
        return f"(?P<f>[0-9]{{{fraction_digits(part)}}})"
    if letter in _PATTERNS:
        return f"(?P<{letter}>{_PATTERNS[letter]})"
    # Without a separator, 0830 must not be read as 08:03:00.
    is_full = letter in "YGy" or _is_number(before, before.text[-1:]) or _is_number(after, after.text[:1])
    padded = r"| \d" if letter == "d" or part.letter in "kl" or "_" in part.flags else ""
    return rf"(?P<{letter}>\d{{{_WIDTHS[letter] if is_full else 1},{_WIDTHS[letter]}}}{padded})"


def _is_number(part: Part, nearest_character: str) -> bool:
    return (meaning_of(part) in _WIDTHS or part.letter in FRACTIONS) if part.letter else nearest_character.isdigit()


def _any_name(names: Iterable[str]) -> str:
    return "|".join(sorted(map(re.escape, names), key=len, reverse=True))


def _first_year(form: ParsedFormat) -> int:
    """The year in `%1930y`, or 0."""
    return next((int(part.width) for part in form.parts if part.letter == "y" and len(part.width) == 4), 0)


def _day(fields: Mapping[str, str], language: Language, first_year: int) -> date:
    year = int(fields.get("Y", 1900))
    if "y" in fields and "Y" not in fields:
        year = first_year + (int(fields["y"]) - first_year) % 100
    if not fields.keys().isdisjoint("jUWGV") and (counted := _counted_day(fields, year, language)) is not None:
        return counted
    month = month_numbers(language)[fields["b"].lower()] if "b" in fields else int(fields.get("m", 1))
    return date(year, month, int(fields.get("d", 1)))


def _counted_day(fields: Mapping[str, str], year: int, language: Language) -> date | None:
    """The day by its number in the year, or by week and weekday. None if the week is only a remark."""
    if "j" in fields:
        day = date(year, 1, 1) + timedelta(int(fields["j"]) - 1)
        if day.year != year:
            raise ValueError(fields["j"])
        return day
    weekday = int(fields.get("u") or fields.get("w") or 1) or 7
    weekday = weekday_numbers(language)[fields["a"].lower()] if "a" in fields else weekday
    if "G" in fields or ("V" in fields and "d" not in fields):
        return date.fromisocalendar(int(fields["G"]), int(fields["V"]), weekday)
    week = "U" if "U" in fields else "W"
    if week not in fields or fields.keys().isdisjoint("auw"):
        return None
    return datetime.strptime(f"{year:04} {fields[week]} {weekday}", f"%Y %{week} %u").date()


def _hour(fields: Mapping[str, str]) -> int:
    hour, half = int(fields.get("H") or fields.get("I") or 0), fields.get("p", "").lower()
    if "H" not in fields and "I" in fields and not 1 <= hour <= 12:
        raise ValueError(fields["I"])
    if "H" in fields and (half, hour > 12, hour == 0) in (("am", True, False), ("pm", False, True)):
        raise ValueError(fields["H"])
    if hour > 12 or ("H" in fields and not half) or fields.keys().isdisjoint("HI"):
        return hour
    return hour % 12 + (12 if half == "pm" else 0)


def _named_zone(name: str, local: datetime, zone: tzinfo) -> tzinfo:
    """CST is in America and in China, so an abbreviation counts only where `zone` has it at that time."""
    if name.upper() in _UTC_NAMES:
        return UTC
    for moment in (local.replace(tzinfo=zone, fold=fold) for fold in (0, 1)):
        if moment.tzname() == name.upper():
            return timezone(moment.utcoffset() or timedelta(0))
    try:
        if "/" in name:
            return ZoneInfo(name)
    except (KeyError, ValueError, OSError):
        raise UnknownZone(name) from None
    raise UnknownZone(name)
