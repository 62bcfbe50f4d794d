"""Writes a day or a time by a date format."""

from __future__ import annotations

from contextlib import suppress
from datetime import UTC, date, datetime, timedelta, tzinfo
from typing import Final

from esb.message.dates.date_format import FRACTIONS, ParsedFormat, Part, fraction_digits
from esb.message.dates.names import ENGLISH, Language
from esb.message.days import moment_in

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_TWO_DIGITS: Final = {"m": "month", "d": "day", "H": "hour", "M": "minute", "S": "second"}
_NAMES: Final = frozenset("aAbhB")


def write_date(value: date, form: ParsedFormat, zone: tzinfo, language: Language = ENGLISH) -> str:
    """A time as the clocks of `zone` show it. A day is the same in every zone. Raises ValueError."""
    moment = moment_in(value, zone)
    with suppress(OverflowError):  # systems use the years 1 and 9999 for "no date", and a zone can be beyond both
        moment = moment.astimezone(zone)
    nanosecond = getattr(value, "nanosecond", 0)
    return "".join(
        [_write(part, moment, nanosecond, form, language) if part.letter else part.text for part in form.parts]
    )


def _write(part: Part, moment: datetime, nanosecond: int, form: ParsedFormat, language: Language) -> str:
    letter = part.letter
    if letter in _TWO_DIGITS and len(part.text) == 2:
        return f"{getattr(moment, _TWO_DIGITS[letter]):02}"
    if part.text == "%Y":
        return f"{moment.year:04}"  # C writes 1 for the year 1
    if letter == "y" and len(part.width) == 4:
        return f"{moment.year % 100:02}"
    if letter in FRACTIONS:
        return f"{moment.microsecond:06}{nanosecond:03}"[: fraction_digits(part)]
    if letter in _NAMES and not part.width:
        name = _name(letter, moment, language, has_day=not form.letters.isdisjoint("de"))
        return name.upper() if part.flags.strip("-_0") else name
    if letter == "s":
        return str((moment - _EPOCH) // timedelta(seconds=1))  # C takes the zone of the machine
    if letter == ":z":
        return f"{moment:%z}"[:3] + ":" + f"{moment:%z}"[3:5]
    if part.text in ("%p", "%P"):
        half = "am" if moment.hour < 12 else "pm"
        return half.upper() if letter == "p" else half
    return moment.strftime(part.text)


def _name(letter: str, moment: datetime, language: Language, *, has_day: bool) -> str:
    if letter in "aA":
        return (language.weekdays if letter == "A" else language.short_weekdays).split()[moment.weekday()]
    months = (has_day and language.months_after_day) or language.months
    return (months if letter == "B" else language.short_months).split()[moment.month - 1]
