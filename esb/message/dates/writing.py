"""Writes a day or a time by a date format."""

from collections.abc import Callable
from datetime import UTC, date, datetime, timedelta, tzinfo
from operator import attrgetter
from typing import Any, Final

from esb.message.caches import sized_cache
from esb.message.dates.date_format import FRACTIONS, FormatPart, ParsedFormat, fraction_digits
from esb.message.dates.names import ENGLISH, Language
from esb.message.values.days import moment_in, shown_in
from esb.message.values.unchosen_zone import note_changed_day

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_NUMBERS: Final = {
    "%Y": ("%04d", "year"),  # C writes 1 for the year 1
    "%m": ("%02d", "month"),
    "%-m": ("%d", "month"),
    "%d": ("%02d", "day"),
    "%-d": ("%d", "day"),
    "%e": ("%2d", "day"),
    "%H": ("%02d", "hour"),
    "%-H": ("%d", "hour"),
    "%M": ("%02d", "minute"),
    "%S": ("%02d", "second"),
}
"""The directives that show an attribute of a time: their place in a template of Python, and that attribute."""
_NAMES: Final = frozenset("aAbhB")
_OF_DAYS: Final = _NAMES | frozenset("Yymde")
_OF_CALENDAR: Final = _OF_DAYS | frozenset("CGgjUuVWw")
_OF_MOMENT: Final = frozenset(("z", ":z", "Z", "s"))
"""With one of these the text names the same moment in every zone."""
_Field = Callable[[Any, int], object]
"""Returns the value of a directive, from a day or a time and its nanosecond."""


class DateWriter:
    """Writes days and times by one format."""

    def __init__(self, form: ParsedFormat, language: Language) -> None:
        directives = [part for part in form.parts if part.letter]
        attributes = [_NUMBERS[part.text][1] for part in directives if part.text in _NUMBERS]
        self._template = "".join(map(_placeholder, form.parts))
        self._fields = [_field(part, form, language) for part in directives]
        self._all_fields = attrgetter(*attributes) if 0 < len(attributes) == len(directives) else None
        self._needs_time = not form.letters <= _OF_DAYS
        self._makes_day = bool(form.letters & _OF_CALENDAR) and form.letters.isdisjoint(_OF_MOMENT)

    def write(self, value: date, zone: tzinfo) -> str:
        """Formats a day, or a time as the clocks of `zone` show it.

        A day is the same in every zone. Raises ValueError.
        """
        if self._makes_day and isinstance(value, datetime):
            note_changed_day(value, zone)
        shown = value
        if self._needs_time or type(value) is not date:
            shown = shown_in(moment_in(value, zone), zone)
        if self._all_fields is not None:
            text: str = self._template % self._all_fields(shown)
            return text
        nanosecond = getattr(value, "nanosecond", 0)
        return self._template % tuple([field(shown, nanosecond) for field in self._fields])


@sized_cache(1000)
def date_writer(form: ParsedFormat, language: Language) -> DateWriter:
    """Returns the `DateWriter` for a date format and a language."""
    return DateWriter(form, language)


def write_date(value: date, form: ParsedFormat, zone: tzinfo, language: Language = ENGLISH) -> str:
    """Writes one value with a DateWriter. Raises ValueError."""
    return date_writer(form, language).write(value, zone)


def _placeholder(part: FormatPart) -> str:
    if not part.letter:
        return part.text.replace("%", "%%")
    return _NUMBERS[part.text][0] if part.text in _NUMBERS else "%s"


def _field(part: FormatPart, form: ParsedFormat, language: Language) -> _Field:
    if part.text in _NUMBERS:
        attribute = _NUMBERS[part.text][1]
        return lambda moment, _: getattr(moment, attribute)
    if part.text == "%y" or (part.letter == "y" and len(part.width) == 4):
        return lambda moment, _: f"{moment.year % 100:02}"
    if part.letter in FRACTIONS:
        digits = fraction_digits(part)
        return lambda moment, nanosecond: f"{moment.microsecond:06}{nanosecond:03}"[:digits]
    if part.letter in _NAMES and not part.width:
        return _name_field(part, language, has_day=not form.letters.isdisjoint("de"))
    if part.letter == "s":
        return lambda moment, _: (moment - _EPOCH) // timedelta(seconds=1)  # C takes the zone of the machine
    if part.letter == ":z":
        return _offset_with_colon
    if part.text in ("%p", "%P"):
        halves = ("AM", "PM") if part.letter == "p" else ("am", "pm")
        return lambda moment, _: halves[moment.hour // 12]
    return lambda moment, _: moment.strftime(part.text)


def _name_field(part: FormatPart, language: Language, *, has_day: bool) -> _Field:
    months = (has_day and language.months_after_day) or language.months
    by_letter = {"A": language.weekdays, "a": language.short_weekdays, "B": months}
    text = by_letter.get(part.letter, language.short_months)
    names = (text.upper() if part.flags.strip("-_0") else text).split()
    if part.letter in "aA":
        return lambda moment, _: names[moment.weekday()]
    return lambda moment, _: names[moment.month - 1]


def _offset_with_colon(moment: datetime, _: int) -> str:
    offset = moment.strftime("%z")
    return f"{offset[:3]}:{offset[3:5]}"
