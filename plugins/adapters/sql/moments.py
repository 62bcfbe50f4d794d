"""Converts a value for a column of dates, times or durations. Each function raises ValueError for a value that the
column would change by a microsecond or more. Pure functions."""

import re
from contextlib import suppress
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from typing import Any, Final

from esb import DatabaseZones, read_moment

MICROSECOND_DIGITS: Final = 6
_DAY_CHARS: Final = len("2026-03-01")
_ROUNDS: Final = "the column keeps {} digits of a second's fraction, and would round it"
_FRACTION: Final = re.compile(r"\d\d[.,](\d+)")
_MISREAD_TIME: Final = re.compile(r"T?(?:24|\d\d(?::?\d\d)?[.,])")
"""Python takes the fraction of an hour or a minute for one of a second, and 24:00 for 00:00."""
_SECONDS_FRACTION: Final = re.compile(r"\.(\d+)(?!\d)(?!\s*[a-rt-z])", re.IGNORECASE)
_YEARS_FRACTION: Final = re.compile(r"(\.\d+)\s*y", re.IGNORECASE)
_SORTABLE_DAY: Final = re.compile(r"\d{4}-\d\d-\d\d")
_SORTABLE_TIME: Final = re.compile(r"\d\d:\d\d")
_DAY_WITHOUT_HYPHENS: Final = re.compile(r"\d{8}")
_READ_BY_LANGUAGE: Final = re.compile(r"\d{4}-\d\d-\d\d(?: \d\d:\d\d(?::\d\d(?:\.\d{1,6})?)?)?")
_THREE_NUMBERS: Final = re.compile(r"\s*\d+[-./]\d+[-./]\d")
_SHORT_YEAR: Final = re.compile(r"\s*\d\d?\D\d\d?\D\d\d?(?!\d)")


class UnknownForm(ValueError):
    """A value is not written by ISO 8601."""


class ClockText(str):
    """A date and a time with more digits than `datetime` keeps. Its class tells a driver to send it as a time."""


class OffsetText(str):
    """Like `ClockText`, with a UTC offset."""


class TimeOfDayText(str):
    """Like `ClockText`, without a date."""


def day(value: Any) -> date:
    """Parses the value for a date column. Raises ValueError if it has a time of day other than midnight."""
    moment = _parse(value, "2026-03-01")
    if moment.time() != time():
        raise ValueError("the column keeps no time of day")
    return moment.date()


def day_of(value: Any, zones: DatabaseZones) -> date:
    """Returns the day that the clock of the database shows at a time."""
    return date.fromisoformat(str(instant(value, None, None, zones, is_local=True))[:_DAY_CHARS])


def instant(
    value: Any, scale: int | None, step_s: float | None, zones: DatabaseZones, *, is_local: bool = False
) -> datetime | str:
    """Converts an ISO 8601 text for a timestamp column: to UTC, or with `is_local` to the clock time of the database.

    With `is_local` a day begins at midnight in every zone. With `step_s` the column keeps only multiples of so many
    seconds, shown to the millisecond. The result is a text if the value and the column have more digits than Python.
    """
    moment = _parse(value, "2026-03-01T19:30:00Z")
    digits = _check_fraction(_FRACTION.search(value), scale)
    try:
        if not is_local:
            moment = zones.moment(moment).astimezone(UTC)
        elif len(value) > _DAY_CHARS:
            moment = zones.clock(moment)
    except OverflowError:
        raise ValueError("in UTC it is outside of the years 1 to 9999") from None
    if step_s is not None:
        seconds = timedelta(seconds=moment.second, microseconds=moment.microsecond).total_seconds()
        if round(round(seconds / step_s) * step_s, 3) != seconds:
            raise ValueError(f"the column keeps times in steps of {step_s:.3g} seconds, and would round it")
    if scale and len(digits) > MICROSECOND_DIGITS:
        return (ClockText if is_local else OffsetText)(f"{moment.isoformat(' ', 'seconds')}.{digits}")
    return moment


def with_offset(value: Any, scale: int | None, zones: DatabaseZones) -> str:
    """Converts a timestamp to the text for a column that keeps its UTC offset, and may keep more digits than Python."""
    moment = _parse(value, "2026-03-01T19:30:00+01:00")
    digits = _check_fraction(_FRACTION.search(value), scale)
    text = zones.moment(moment).isoformat(" ", "seconds")
    return OffsetText(f"{text[:19]}{digits and '.'}{digits}{text[19:]}")


def time_of_day(value: Any, scale: int | None, zones: DatabaseZones, *, has_offset: bool) -> time:
    """Parses a time of day for a time column, which keeps a UTC offset if `has_offset`."""
    try:
        moment = time.fromisoformat("" if _MISREAD_TIME.match(value) else value)
    except TypeError, ValueError:
        raise UnknownForm("the column takes a string such as 19:30:00") from None
    _check_fraction(_FRACTION.search(value), scale)
    if moment.tzinfo is not None and not has_offset:
        raise ValueError("the column keeps no offset")
    moment = moment.replace(tzinfo=zones.bus) if has_offset and moment.tzinfo is None else moment
    if has_offset and moment.utcoffset() is None:
        raise ValueError(
            f"the column keeps an offset, and in {zones.bus} that depends on the day. Write the offset in the value"
        )
    return moment


def typed_if_misread(value: Any) -> Any:
    """Parses a text that SQL Server would read as year, day and month in some languages. Other values stay.

    A text with `T` or an offset is read in the same way in each language, or refused.
    """
    if isinstance(value, str) and _READ_BY_LANGUAGE.fullmatch(value):
        with suppress(ValueError):
            return datetime.fromisoformat(value) if len(value) > _DAY_CHARS else date.fromisoformat(value)
    return value


def in_steps(value: Any) -> Any:
    """Returns the parameter for a comparison with a `datetime` of SQL Server.

    A typed .003 does not equal the stored .00333 that was read as .003. A text with `T` takes the type of the column,
    in each language.
    """
    is_rounded = isinstance(value, datetime) and value.microsecond % 10_000 in (3000, 7000)
    return value.isoformat("T", "milliseconds") if is_rounded else value


def has_numbered_month(value: Any) -> bool:
    """Whether a value begins like "04.03.2026" or "2026/03/04", in which some languages swap the day and the month."""
    return isinstance(value, str) and _THREE_NUMBERS.match(value) is not None


def has_short_year(value: Any) -> bool:
    """Whether a value begins like "15.01.27", which does not show where its year is."""
    return isinstance(value, str) and _SHORT_YEAR.match(value) is not None


def is_day_without_hyphens(value: Any) -> bool:
    """Whether a value is a string such as "20260301", which SQLite would store as a number."""
    return isinstance(value, str) and _DAY_WITHOUT_HYPHENS.fullmatch(value) is not None


def require_sortable(value: Any, *, is_time_of_day: bool) -> None:
    """Raises ValueError unless a value is a date or a time that SQLite, which keeps its text, can sort and read."""
    with suppress(TypeError, ValueError, OverflowError):
        if is_time_of_day and _SORTABLE_TIME.match(value):
            time.fromisoformat(value)
            return
        if _SORTABLE_DAY.match(value):
            read_moment(value)
            return
    example = "19:30:00" if is_time_of_day else "2026-03-01 or 2026-03-01T19:30:00"
    raise ValueError(f"the column takes a string such as {example}")


def interval(text: str, scale: int | None) -> str:
    """The text for PostgreSQL's `interval`, which counts years in whole months."""
    for fraction in _SECONDS_FRACTION.finditer(text):
        _check_fraction(fraction, scale)
    if any(Decimal(fraction) * 12 % 1 for fraction in _YEARS_FRACTION.findall(text)):
        raise ValueError("the column keeps years as whole months, and would round it")
    return text


def _parse(value: Any, example: str) -> datetime:
    try:
        return read_moment(value)
    except TypeError, ValueError, OverflowError:
        raise UnknownForm(f"the column takes a string such as {example}") from None


def _check_fraction(fraction: re.Match[str] | None, scale: int | None) -> str:
    """Returns the digits of a second's fraction that the column keeps. Raises ValueError if it would round
    microseconds.
    """
    digits = fraction[1] if fraction else ""
    if scale is not None and digits[scale:MICROSECOND_DIGITS].strip("0"):
        raise ValueError(_ROUNDS.format(scale))
    return digits[:scale].rstrip("0")
