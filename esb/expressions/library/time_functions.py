"""Timestamps and durations: parsing, formatting, and their parts in a time zone."""

import re
from collections.abc import Callable, Mapping
from datetime import UTC, datetime, timedelta, timezone, tzinfo
from decimal import Decimal
from functools import lru_cache
from typing import Any, Final
from zoneinfo import ZoneInfo

from esb.errors import with_hint
from esb.expressions.operators import TypeMismatch, UnreadableValue
from esb.expressions.time_arithmetic import NS_PER_DAY, checked_duration, checked_timestamp
from esb.expressions.values import duration_ns, is_written_in_zone, timestamp_ns
from esb.message.values.scalar_format import spell_moment

_TIMESTAMP: Final = re.compile(
    r"(\d{4,5}-\d\d-\d\d)[Tt ](\d\d:\d\d:\d\d)(?:\.(\d{1,9}))?([Zz]|[+-]\d\d:\d\d)", re.ASCII
)
_USUAL_TIMESTAMP: Final = re.compile(
    r"[12]\d{3}-\d\d-\d\d[T ]\d\d:\d\d:\d\d(?:\.\d{1,6})?(?:Z|[+-][01]\d:[0-5]\d)", re.ASCII
)
"""The timestamps that Python reads exactly, and that are in range in each zone."""
_DURATION_PART: Final = re.compile(r"(\d+(?:\.\d*)?|\.\d+)(h|ms|us|µs|μs|ns|m|s)", re.ASCII)
_UNIT_NS: Final = {
    "h": 3600 * 10**9,
    "m": 60 * 10**9,
    "s": 10**9,
    "ms": 10**6,
    "us": 1000,
    "µs": 1000,
    "μs": 1000,
    "ns": 1,
}
_OFFSET: Final = re.compile(r"([+-]?)(\d\d):(\d\d)", re.ASCII)
_COUNT: Final = r"(\d{1,20}(?:[.,]\d{1,9})?)"
_ISO_DURATION: Final = re.compile(
    rf"P(?:0+Y)?(?:0+M)?(?:(\d{{1,20}})W)?(?:(\d{{1,20}})D)?(?:T(?:{_COUNT}H)?(?:{_COUNT}M)?(?:{_COUNT}S)?)?(?<=[A-Z])(?<![PT])",
    re.ASCII,
)
_MONTHS_OR_YEARS: Final = re.compile(r"P(?:\d+Y|\d+M)|\d+ ?(?:y|mo|M)")
_DAYS_OR_WEEKS: Final = re.compile(r"(\d{1,9}) ?([dw])", re.IGNORECASE)
_NO_OFFSET: Final = timedelta(0)
NS_PER_SECOND: Final = 10**9


def find_timestamp(text: str) -> datetime | None:
    """Like `read_timestamp`, with None for any other text. Raises ExpressionError for a year out of range."""
    try:
        if _USUAL_TIMESTAMP.fullmatch(text):
            return datetime.fromisoformat(text).astimezone(UTC)
        return read_timestamp(text) if _TIMESTAMP.fullmatch(text) else None
    except ValueError, UnreadableValue:
        return None


def written_offset(text: str) -> timedelta:
    """The offset at the end of a text that `find_timestamp` has read."""
    return (UTC if text[-1] in "Zz" else parse_zone(text[-6:])).utcoffset(None) or _NO_OFFSET


def read_timestamp(text: str) -> datetime:
    """Parses RFC 3339, up to nanoseconds. Raises ExpressionError."""
    found = _TIMESTAMP.fullmatch(text)
    if found is None:
        raise UnreadableValue(
            text, 'is not a timestamp like 2026-03-01T02:10:00Z. For other forms write date(x, "%d.%m.%Y")'
        )
    day, clock, fraction, where = found.groups()
    try:
        stamp = datetime.fromisoformat(f"{day}T{clock}").replace(tzinfo=UTC)
    except ValueError as error:
        raise UnreadableValue(text, f"is not a valid time: {error}") from None
    nanoseconds = timestamp_ns(stamp) + int((fraction or "").ljust(9, "0"))
    return checked_timestamp(nanoseconds - (0 if where in "Zz" else _offset(where) * NS_PER_SECOND))


def write_timestamp(value: datetime) -> str:
    """Formats as RFC 3339 with as many digits of a second as needed: in the zone that it is written in, else in UTC."""
    if is_written_in_zone(value):
        return spell_moment(value)
    nanoseconds = timestamp_ns(value)
    stamp = value.astimezone(UTC)
    rest = nanoseconds % NS_PER_SECOND
    digits = f".{rest:09}".rstrip("0") if rest else ""
    return (
        f"{stamp.year:04}-{stamp.month:02}-{stamp.day:02}T{stamp.hour:02}:{stamp.minute:02}:{stamp.second:02}{digits}Z"
    )


def read_duration(text: str) -> timedelta:
    """Parses `1h30m`, `-1.5s`, `250ms`, and ISO 8601: `P14D`, `PT1H30M`. Raises ExpressionError."""
    sign, rest = (-1, text[1:]) if text[:1] == "-" else (1, text.removeprefix("+"))
    if (iso := _ISO_DURATION.fullmatch(rest.strip())) is not None:
        weeks, days, *clock = (Decimal((count or "0").replace(",", ".")) for count in iso.groups())
        calendar_days = int(weeks * 7 + days)
        nanoseconds = sum(int(count * _UNIT_NS[unit]) for count, unit in zip(clock, "hms", strict=True))
        return checked_duration(sign * (calendar_days * NS_PER_DAY + nanoseconds), sign * calendar_days)
    parts = _DURATION_PART.findall(rest)
    if rest == "0":
        return timedelta(0)
    if not parts or "".join(count + unit for count, unit in parts) != rest or len(rest) > 100:
        raise UnreadableValue(text, with_hint("is not a duration", _duration_hint(rest[:100])))
    return checked_duration(sign * sum(int(Decimal(count) * _UNIT_NS[unit]) for count, unit in parts))


def _duration_hint(text: str) -> str:
    if _MONTHS_OR_YEARS.match(text):
        return "months and years differ in length: write addMonths(x, n)"
    if found := _DAYS_OR_WEEKS.match(text):
        return f'write "P{found[1]}{found[2].upper()}", or addDays(day, n)'
    return "write for example 1h30m"


def write_duration(value: timedelta) -> str:
    """Formats in seconds, like JSON of protobuf: `5400s`, `0.25s`."""
    nanoseconds = duration_ns(value)
    whole, rest = divmod(abs(nanoseconds), NS_PER_SECOND)
    digits = f".{rest:09}".rstrip("0") if rest else ""
    return f"{'-' if nanoseconds < 0 else ''}{whole}{digits}s"


def _offset(text: str) -> int:
    found = _OFFSET.fullmatch(text)
    if found is None or int(found[2]) > 23 or int(found[3]) > 59:
        raise UnreadableValue(text, "is not an offset. Write for example +02:00")
    seconds = int(found[2]) * 3600 + int(found[3]) * 60
    return -seconds if found[1] == "-" else seconds


@lru_cache(maxsize=100)
def parse_zone(name: str) -> tzinfo:
    """Returns the time zone of a name or an offset. Raises ExpressionError."""
    if _OFFSET.fullmatch(name):
        return timezone(timedelta(seconds=_offset(name)))
    try:
        return ZoneInfo(name)
    except KeyError, ValueError, OSError:
        raise UnreadableValue(name, "is not a time zone. Write for example Europe/Berlin or +02:00") from None


def _getter(name: str, part_of: Callable[[datetime], int], unit_ns: int | None = None) -> Callable[..., int]:
    """Builds a getter: a part of a timestamp in a time zone (default UTC), or the whole units of a duration."""

    def get(value: Any, where: Any = None) -> int:
        if isinstance(value, datetime):
            zone = parse_zone(where) if isinstance(where, str) else UTC if where is None else where
            if zone is not UTC and not isinstance(zone, tzinfo):
                raise TypeMismatch(f"{name}()", where, argument=1)
            try:
                return part_of(value.astimezone(zone))
            except OverflowError:  # 9999-12-31T23:59:59Z stands for "no end"
                return part_of(value)
        if unit_ns is not None and where is None and isinstance(value, timedelta):
            whole = duration_ns(value)
            return -(-whole // unit_ns) if whole < 0 else whole // unit_ns
        raise TypeMismatch(f"{name}()", value)

    return get


def _milliseconds(value: Any, where: Any = None) -> int:
    if isinstance(value, timedelta) and where is None:
        whole = duration_ns(value)
        part = abs(whole) % NS_PER_SECOND // 10**6
        return -part if whole < 0 else part
    return _getter("getMilliseconds", lambda at: at.microsecond // 1000)(value, where)


GETTERS: Final[Mapping[str, Callable[..., int]]] = {
    "getFullYear": _getter("getFullYear", lambda at: at.year),
    "getMonth": _getter("getMonth", lambda at: at.month - 1),
    "getDate": _getter("getDate", lambda at: at.day),
    "getDayOfMonth": _getter("getDayOfMonth", lambda at: at.day - 1),
    "getDayOfWeek": _getter("getDayOfWeek", lambda at: at.isoweekday() % 7),
    "getDayOfYear": _getter("getDayOfYear", lambda at: at.timetuple().tm_yday - 1),
    "getHours": _getter("getHours", lambda at: at.hour, 3600 * NS_PER_SECOND),
    "getMinutes": _getter("getMinutes", lambda at: at.minute, 60 * NS_PER_SECOND),
    "getSeconds": _getter("getSeconds", lambda at: at.second, NS_PER_SECOND),
    "getMilliseconds": _milliseconds,
}
DAY_GETTERS: Final = frozenset(GETTERS) - {"getHours", "getMinutes", "getSeconds", "getMilliseconds"}
