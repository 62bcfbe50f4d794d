"""Timestamps and durations: parsing, formatting, their parts in a time zone, and dates with a format."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from datetime import UTC, date, datetime, timedelta, timezone, tzinfo
from decimal import Decimal
from functools import lru_cache
from typing import Any, Final
from zoneinfo import ZoneInfo

from esb.expressions.operators import TypeMismatch, UnreadableValue
from esb.expressions.time_arithmetic import checked_duration, checked_timestamp
from esb.expressions.values import duration_ns, in_zone, is_written_in_zone, timestamp_ns
from esb.message.scalar_format import read_moment, spell_moment

_TIMESTAMP: Final = re.compile(
    r"(\d{4,5}-\d\d-\d\d)[Tt ](\d\d:\d\d:\d\d)(?:\.(\d{1,9}))?([Zz]|[+-]\d\d:\d\d)", re.ASCII
)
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
_TIME_OF_DAY: Final = re.compile(r"%[HIcX]")
_YEAR: Final = re.compile(r"%[YyGcxDF]")
_FRACTION: Final = re.compile(r"(?<=:\d\d)[.,](\d{1,9})", re.ASCII)
_WIDTHS: Final = {"Y": 4, "G": 4, "j": 3, "u": 1, "w": 1, "f": 0} | dict.fromkeys("ymdHIMSUWV", 2)
"""The digits of each number in a format. A fraction has no fixed width."""
_COMPACT_RUN: Final = re.compile(rf"((?:%[{''.join(_WIDTHS)}]|\d){{2,}})|%.")
"""Numbers of a format that have no separator between them. The second choice skips any other directive."""
_DIGIT: Final = re.compile(r"\d")
_PLAIN_DATE: Final = re.compile(r"\d{4}-\d\d-\d\d", re.ASCII)
NS_PER_SECOND: Final = 10**9


def read_timestamp(text: str) -> datetime:
    """Parses RFC 3339, up to nanoseconds. Raises ExpressionError."""
    found = _TIMESTAMP.fullmatch(text)
    if found is None:
        raise UnreadableValue(text, 'is no timestamp: 2026-03-01T02:10:00Z is one; date(text, "%d.%m.%Y") reads others')
    day, clock, fraction, where = found.groups()
    try:
        stamp = datetime.fromisoformat(f"{day}T{clock}").replace(tzinfo=UTC)
    except ValueError as error:
        raise UnreadableValue(text, f"is no moment: {error}") from None
    nanoseconds = timestamp_ns(stamp) + int((fraction or "").ljust(9, "0"))
    return checked_timestamp(nanoseconds - (0 if where in "Zz" else _offset(where) * NS_PER_SECOND))


def write_timestamp(value: datetime) -> str:
    """Formats as RFC 3339 with as many digits of a second as needed: in UTC, or in format 2 in the zone of the bus."""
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
    """Parses `1h30m`, `-1.5s`, `250ms`. Raises ExpressionError."""
    sign, rest = (-1, text[1:]) if text[:1] == "-" else (1, text.removeprefix("+"))
    parts = _DURATION_PART.findall(rest)
    if rest == "0":
        return timedelta(0)
    if not parts or "".join(count + unit for count, unit in parts) != rest or len(rest) > 100:
        raise UnreadableValue(text, "is not a duration; write for example 1h30m")
    return checked_duration(sign * sum(int(Decimal(count) * _UNIT_NS[unit]) for count, unit in parts))


def write_duration(value: timedelta) -> str:
    """Formats in seconds, like JSON of protobuf: `5400s`, `0.25s`."""
    nanoseconds = duration_ns(value)
    whole, rest = divmod(abs(nanoseconds), NS_PER_SECOND)
    digits = f".{rest:09}".rstrip("0") if rest else ""
    return f"{'-' if nanoseconds < 0 else ''}{whole}{digits}s"


def _offset(text: str) -> int:
    found = _OFFSET.fullmatch(text)
    if found is None or int(found[2]) > 23 or int(found[3]) > 59:
        raise UnreadableValue(text, "is not an offset; write for example +02:00")
    seconds = int(found[2]) * 3600 + int(found[3]) * 60
    return -seconds if found[1] == "-" else seconds


@lru_cache(maxsize=100)
def parse_zone(name: str) -> tzinfo:
    """Returns the time zone of a name or an offset. Raises ExpressionError."""
    if _OFFSET.fullmatch(name):
        return timezone(timedelta(seconds=_offset(name)))
    try:
        return ZoneInfo(name)
    except (KeyError, ValueError, OSError):
        raise UnreadableValue(name, "is not a time zone; write for example Europe/Berlin or +02:00") from None


def _getter(name: str, part_of: Callable[[datetime], int], unit_ns: int | None = None) -> Callable[..., int]:
    """Builds a getter: a part of a timestamp in a time zone (default UTC), or the whole units of a duration."""

    def get(value: Any, where: Any = None) -> int:
        if isinstance(value, datetime):
            if where is not None and type(where) is not str:
                raise TypeMismatch(f"{name}()", where, argument=1)
            return part_of(value.astimezone(UTC if where is None else parse_zone(where)))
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


GETTERS: Final = {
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


class AmbiguousTime(UnreadableValue):
    """A local time that is two moments, or none, because the clocks are changed."""


def _check_unambiguous(local: datetime, text: str) -> None:
    """Raises AmbiguousTime unless a local time is exactly one moment in its zone."""
    offsets = [local.replace(fold=fold).utcoffset() for fold in (0, 1)]
    if offsets[0] == offsets[1]:
        return
    exists = local.astimezone(UTC).astimezone(local.tzinfo).replace(tzinfo=None) == local.replace(tzinfo=None)
    if exists:
        first, second = (_write_offset(offset) for offset in offsets)
        reason = f"occurs twice in {local.tzinfo}, because the clocks go back; read its offset with %z, or write"
        raise AmbiguousTime(text, f'{reason} "{first}" or "{second}" as the third argument of date()')
    raise AmbiguousTime(text, f"does not exist in {local.tzinfo}, because the clocks go forward; correct the time")


def _write_offset(offset: timedelta | None) -> str:
    minutes = (offset or timedelta(0)) // timedelta(minutes=1)
    return f"{'-' if minutes < 0 else '+'}{abs(minutes) // 60:02}:{abs(minutes) % 60:02}"


def _read_by_format(text: str, form: str) -> datetime:
    """strptime, which reads `0830` with `%H%M%S` as 08:03:00. Here numbers without a separator between them must have
    their full widths. Raises ValueError."""
    stamp = _strptime(text, form)
    runs = [run for run in _COMPACT_RUN.findall(form) if run]
    if runs and not _has_full_widths(_DIGIT.sub("1", text), form):
        raise ValueError(text)
    if any("%f" in run and strftime(stamp, run.partition("%f")[0]) not in text for run in runs):
        raise ValueError(text)  # the fraction has taken digits of an invalid number before it
    return stamp


def _strptime(text: str, form: str) -> datetime:
    if "%Y" in form or _YEAR.search(form.replace("%%", "")):
        return datetime.strptime(text, form)
    return datetime.strptime(f"1900|{text}", f"%Y|{form}")  # Python 3.15 refuses a day without a year


@lru_cache(maxsize=1000)
def _has_full_widths(shape: str, form: str) -> bool:
    """Whether a text in which each digit is 1 fits the format with as many ones in place of its compact numbers."""

    def ones(run: re.Match[str]) -> str:
        return re.sub(r"%([^f])", lambda found: "1" * _WIDTHS[found[1]], run[0]) if run[1] else run[0]

    fixed = _DIGIT.sub("1", _COMPACT_RUN.sub(ones, form))
    try:
        _strptime(shape if " " in form else shape.replace(" ", "1"), fixed)  # a day may be padded with a space
    except ValueError:
        return False
    return True


def _only_result(value: Any, forms: Sequence[Any], read: Callable[[Any], Any]) -> Any:
    """Returns the result that all fitting formats agree on. Raises ExpressionError."""
    found: dict[Any, Any] = {}
    for form in forms:
        try:
            found.setdefault(read(form), form)
        except AmbiguousTime:
            raise
        except UnreadableValue:
            continue
    if len(found) == 1:
        return next(iter(found))
    listed = ", ".join(f'"{form}"' for form in (found.values() if found else forms))[:200]
    raise UnreadableValue(
        value, f"is another date by each of {listed}" if found else f"is no date of the forms {listed}"
    )


def _read_day(text: str, form: Any) -> str:
    if form is not None and type(form) is not str:
        raise TypeMismatch("plainDate()", form, argument=1)
    try:
        return (read_moment(text) if form is None else _read_by_format(text, form)).date().isoformat()
    except (ValueError, re.error):
        raise UnreadableValue(text, f'is no date of the form "{(form or "%Y-%m-%d")[:40]}"') from None


class DateFunctions:
    """Dates with a format of strftime. The time zone of the bus applies when the text has none."""

    def __init__(self, default_zone: tzinfo) -> None:
        self._default_zone = default_zone

    def _zone(self, where: Any, function: str) -> tzinfo:
        if where is None:
            return self._default_zone
        if type(where) is not str:
            raise TypeMismatch(function, where, argument=2)
        return parse_zone(where)

    def parse_date(self, value: Any, form: Any, where: Any = None) -> datetime:
        """`date("24.12.2026", "%d.%m.%Y")`: the timestamp of a text. %z reads the offset from the text. With a list of
        formats, `["%d.%m.%Y", "%Y-%m-%d"]`, all formats that fit must give the same timestamp."""
        if isinstance(form, (list, tuple)):
            agreed: datetime = _only_result(value, form, lambda one: self.parse_date(value, one, where))
            return agreed
        if type(value) is not str or type(form) is not str:
            raise TypeMismatch(
                "date()", *((form,) if type(value) is str else (value,)), argument=int(type(value) is str)
            )
        text, fraction = value, ""
        if "%f" in form and (found := _FRACTION.search(value)) and len(found[1]) > 6:
            text, fraction = value[: found.start(1) + 6] + value[found.end() :], found[1][6:]
        try:
            stamp = _read_by_format(text, form)
            if stamp.tzinfo is None:
                stamp = stamp.replace(tzinfo=self._zone(where, "date()"))
                if _TIME_OF_DAY.search(form.replace("%%", "")):
                    _check_unambiguous(stamp, value)
            moment = checked_timestamp(timestamp_ns(stamp) + int(fraction.ljust(3, "0") or "0"))
            return in_zone(moment, self._default_zone)
        except (ValueError, re.error):
            raise UnreadableValue(value, f'is no date of the form "{form[:40]}"') from None

    def plain_date(self, value: Any, form: Any = None) -> str:
        """`plainDate("24.12.2026", "%d.%m.%Y")`: a day without a time, as the text `2026-12-24`. A text keeps the day
        that it names. A timestamp has its day in the time zone of the bus, or in the one that `form` names."""
        if isinstance(value, datetime):
            return value.astimezone(self._zone(form, "plainDate()")).date().isoformat()
        if type(value) is not str:
            raise TypeMismatch("plainDate()", value)
        if isinstance(form, (list, tuple)):
            return str(_only_result(value, form, lambda one: _read_day(value, one)))
        return _read_day(value, form)

    def format_date(self, value: Any, form: Any, where: Any = None) -> str:
        """`formatDate(now, "%d.%m.%Y %H:%M")`: in the time zone of the bus, or in a named one. A plain date
        keeps its day in every zone."""
        if type(value) is str and type(form) is str and _PLAIN_DATE.fullmatch(value):
            day = date.fromisoformat(_read_day(value, None))
            return strftime(datetime(day.year, day.month, day.day, tzinfo=self._zone(where, "formatDate()")), form)
        if not isinstance(value, datetime) or type(form) is not str:
            moment_given = isinstance(value, datetime)
            raise TypeMismatch("formatDate()", form if moment_given else value, argument=int(moment_given))
        return strftime(value.astimezone(self._zone(where, "formatDate()")), form)


def strftime(value: datetime, form: str) -> str:
    """strftime with a four-digit year on every platform (C writes 1 for the year 1)."""
    form = re.sub(r"%%|%Y", lambda found: found[0] if found[0] == "%%" else f"{value.year:04}", form)
    try:
        return value.strftime(form)
    except ValueError as error:
        raise UnreadableValue(form, f"is no format of a date: {error}") from None
