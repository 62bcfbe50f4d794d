"""Days and times in the spellings that formats give them, and the day of a time in a time zone."""

import re
from collections.abc import Callable, Sequence
from datetime import UTC, date, datetime, tzinfo
from functools import lru_cache
from typing import Any, Final

from esb.message.dates.date_format import parse_format
from esb.message.dates.reading import date_reader
from esb.message.values.scalar_format import read_moment
from esb.message.values.typed_values import TimeText
from esb.message.values.unchosen_zone import day_as_sent, note_changed_day

_DAY_CHARACTERS: Final = len("2026-12-24")
_ISO_START: Final = re.compile(r"\d{4}-\d\d-\d\d", re.ASCII)
_DAY: Final = re.compile(r"(\d{4}-\d\d-\d\d)(?:Z|[+-]\d\d:\d\d)?|(\d{8})", re.ASCII)
"""XML Schema allows an offset after a day."""


def read_day_or_time(text: str) -> date:
    """A text of ISO 8601 as a `date`, or as a `datetime` if it has a time. That has an offset only if the text has
    one. Raises ValueError."""
    written = text.strip()
    day = _DAY.fullmatch(written)
    return date.fromisoformat(day[1] or day[2]) if day else read_moment(written.upper())


def time_text(text: str, formats: Sequence[str] = ()) -> TimeText:
    """Parses a day or a time, by ISO 8601 or by one of these formats, and returns it as a `TimeText` with hyphens.

    It keeps its offset. Raises ValueError, also when the formats give different results.
    """
    written = text.strip()
    if not formats:
        value = read_day_or_time(written)
        return TimeText(written.replace(" ", "T", 1) if _ISO_START.match(written) else value.isoformat())
    found = set()
    for form in formats:
        try:
            found.add(_reader_of(form)(written))
        except ValueError:
            continue
    [value] = found
    return TimeText(value.isoformat())


@lru_cache(1000)
def _reader_of(format_text: str) -> Callable[[str], date]:
    form = parse_format(format_text)
    reader = date_reader(form)

    def read(text: str) -> date:
        moment = reader.read(text, UTC).moment
        if not form.has_time:
            return moment.date()
        return moment if form.zone is None else moment_in(moment, form.zone)

    return reader.read_day if reader.has_only_day else read


def as_day_or_time(value: Any) -> date | None:
    """Returns a value as a `date` or `datetime`, if it is one or is a text such as `2026-12-24`. Else returns None."""
    if not isinstance(value, str):
        return value if isinstance(value, date) else None
    try:
        if len(value) == _DAY_CHARACTERS:
            return date.fromisoformat(value) if value[4] == value[7] == "-" else None
        return read_day_or_time(value) if _ISO_START.match(value.lstrip()) else None
    except ValueError:
        return None


def day_in(value: date, zone: tzinfo) -> date:
    """The day of a time in a zone. A day, and a time without an offset, have the day that they name."""
    if not isinstance(value, datetime):
        return value
    note_changed_day(value, zone)
    return value.date() if value.tzinfo is None else shown_in(value, zone).date()


def shown_in(moment: datetime, zone: tzinfo) -> datetime:
    """A time with an offset as the clocks of a zone show it."""
    try:
        return moment.astimezone(zone)
    except OverflowError:  # systems use the years 1 and 9999 for "no date", and a zone can be beyond both
        return moment


def comparable_moments(values: Sequence[date], zone: tzinfo) -> list[datetime]:
    """Returns days and times as moments, to compare them. A time next to one of the days is asked for its own day."""
    days = {value for value in values if not isinstance(value, datetime)}
    if days:
        for time in (value for value in values if isinstance(value, datetime) and value.tzinfo is not None):
            if day_as_sent(time) in days or shown_in(time, zone).date() in days:
                note_changed_day(time, zone)
    return [moment_in(value, zone) for value in values]


def moment_in(value: date, zone: tzinfo) -> datetime:
    """Returns a day or a time as a time with an offset.

    A day gives its midnight in the zone, and a time without an offset is taken as a time of the zone.
    """
    if not isinstance(value, datetime):
        return datetime(value.year, value.month, value.day, tzinfo=zone)
    return datetime.combine(value, value.time(), zone) if value.tzinfo is None else value
