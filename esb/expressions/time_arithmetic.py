"""`+` and `-` of days, timestamps and durations."""

from datetime import UTC, date, datetime, timedelta, tzinfo
from typing import Any, Final

from esb.errors import ExpressionError
from esb.expressions.values import (
    CalendarDuration,
    calendar_days_of,
    duration_from_ns,
    duration_ns,
    in_zone,
    is_written_in_zone,
    timestamp_from_ns,
    timestamp_ns,
    zone_of,
)
from esb.message.values.days import as_day_or_time, moment_in, shown_in
from esb.message.values.unchosen_zone import sent_offset_of, zone_keeping_offset

NS_PER_DAY: Final = 86_400 * 10**9
_MAX_DURATION_NS: Final = 315_576_000_000 * 10**9


def checked_duration(nanoseconds: int, calendar_days: int = 0) -> timedelta:
    """Returns a duration within the range of cel-spec. `calendar_days` are a part of it. Raises ExpressionError."""
    if not -_MAX_DURATION_NS <= nanoseconds <= _MAX_DURATION_NS:
        raise ExpressionError("the duration is out of range: over 10000 years", code="M255")
    return CalendarDuration.of(nanoseconds, calendar_days) if calendar_days else duration_from_ns(nanoseconds)


def checked_timestamp(nanoseconds: int) -> datetime:
    """Returns a timestamp within the years 1 to 9999. Raises ExpressionError."""
    try:
        return timestamp_from_ns(nanoseconds)
    except OverflowError:
        raise ExpressionError("the timestamp is out of range: years are 1 to 9999", code="M255") from None


def day_out_of_range() -> ExpressionError:
    """The error for a day before the year 1 or after 9999."""
    return ExpressionError("the date is out of range: years are 1 to 9999", code="M255")


def days_later(day: date, count: int) -> date:
    """The day `count` days later. Raises ExpressionError."""
    try:
        return day + timedelta(count)
    except OverflowError:
        raise day_out_of_range() from None


def negate_duration(span: timedelta) -> timedelta:
    """`-duration`."""
    return checked_duration(-duration_ns(span), -calendar_days_of(span))


def on_other_day(moment: datetime, day: date, zone: tzinfo) -> datetime:
    """The same time of day in a zone, on another day. A time that the clocks skip there becomes an hour later."""
    try:
        local = moment.astimezone(zone)
        distance = datetime.combine(day, local.timetz()).astimezone(UTC) - local.astimezone(UTC)
    except OverflowError:
        raise day_out_of_range() from None
    return _move(moment, duration_ns(distance))


def calculate_times(operator: str, left: Any, right: Any, zone: tzinfo | None = None) -> date | timedelta | None:
    """Adds or subtracts days, timestamps and durations. Returns None if the values do not fit.

    A text of ISO 8601 counts as its day or time. `zone` is that of the bus. Without it, only a timestamp among the
    values can tell it.
    """
    if type(left) is datetime and type(right) is timedelta:  # the usual case
        return _move(left, duration_ns(right) if operator == "+" else -duration_ns(right))
    if isinstance(left, timedelta) and operator == "+":
        left, right = right, left
    if isinstance(right, timedelta):
        return _add_duration(left, right if operator == "+" else negate_duration(right), zone)
    one = as_day_or_time(left)
    other = as_day_or_time(right)
    return None if operator == "+" or one is None or other is None else _distance(one, other, zone)


def _add_duration(value: Any, span: timedelta, zone: tzinfo | None) -> date | timedelta | None:
    nanoseconds = duration_ns(span)
    days = calendar_days_of(span)
    if isinstance(value, timedelta):
        return checked_duration(duration_ns(value) + nanoseconds, calendar_days_of(value) + days)
    start = as_day_or_time(value)
    if start is None:
        return None
    if not isinstance(start, datetime) and not nanoseconds % NS_PER_DAY:
        return days_later(start, nanoseconds // NS_PER_DAY)
    moment = value if isinstance(value, datetime) else as_bus_time(start, zone)
    if days:
        zone = zone or zone_of(moment)
        moment = on_other_day(moment, days_later(shown_in(moment_in(moment, zone), zone).date(), days), zone)
    return _move(moment, nanoseconds - days * NS_PER_DAY)


def _distance(left: date, right: date, zone: tzinfo | None) -> timedelta:
    if not isinstance(left, datetime) and not isinstance(right, datetime):
        days = (left - right).days
        return checked_duration(days * NS_PER_DAY, days)
    if zone is None:
        zone = next((zone_of(value) for value in (left, right) if is_written_in_zone(value)), None)
    return checked_duration(timestamp_ns(_with_offset(left, zone)) - timestamp_ns(_with_offset(right, zone)))


def _with_offset(value: date, zone: tzinfo | None) -> datetime:
    if zone is None and (not isinstance(value, datetime) or value.tzinfo is None):
        raise ExpressionError("a date or a time without an offset needs timestamp() around it here", code="M254")
    return moment_in(value, zone or UTC)


def as_bus_time(value: date, zone: tzinfo | None) -> datetime:
    """A day or a time as a timestamp in the zone of the bus. Raises ExpressionError."""
    sent = _with_offset(value, zone)
    moment = checked_timestamp(timestamp_ns(sent))
    if zone is None:
        return moment
    return in_zone(moment, zone_keeping_offset(zone, sent_offset_of(sent)), is_written=True)


def _move(moment: datetime, nanoseconds: int) -> datetime:
    """Returns a later or an earlier timestamp in the same time zone."""
    moved = checked_timestamp(timestamp_ns(moment) + nanoseconds)
    return in_zone(moved, zone_of(moment), is_written=is_written_in_zone(moment))
