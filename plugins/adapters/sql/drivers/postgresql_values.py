"""Decodes the values that PostgreSQL sends. Pure functions.

asyncpg's own decoders make 30 days of a month, the year 9999 of infinity, and 0.10000000149 of a real 0.1. Ours
take the binary form, too: it depends on no setting of the session, and asyncpg reads no text within a range or a
composite value.
"""

import re
import struct
from array import array
from collections.abc import Callable, Iterable, Mapping
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from itertools import chain
from math import inf, nextafter
from types import NoneType
from typing import Any, Final

import asyncpg
from esb_plugins.adapters.sql.database import Values
from esb_plugins.adapters.sql.row_bodies import clock_time, row_text
from msgspec import Raw

_EPOCH: Final = datetime(2000, 1, 1, tzinfo=UTC)
_LOCAL_EPOCH: Final = _EPOCH.replace(tzinfo=None)
_DAY_US: Final = 86_400_000_000
_CYCLE_DAYS: Final = 146_097
"""The calendar repeats after 400 years."""
_INFINITE: Final = {
    b"\x7f\xff\xff\xff": "infinity",
    b"\x80\0\0\0": "-infinity",
    b"\x7f" + b"\xff" * 7: "infinity",
    b"\x80" + b"\0" * 7: "-infinity",
    b"\x7f" + b"\xff" * 7 + b"\x7f\xff\xff\xff" * 2: "infinity",
    b"\x80" + b"\0" * 7 + b"\x80\0\0\0" * 2: "-infinity",
}
_PLAIN: Final = frozenset((NoneType, bool, int, float, str, bytes, Decimal, date, datetime, Raw))
_PLAIN_BOUND: Final = re.compile(r"[-+.:\w]+")


def plain_rows(records: Iterable[Iterable[Any]]) -> list[Values]:
    """The rows without asyncpg's classes: a composite value is a dict, and a range or a shape its text."""
    rows: list[Values] = list(map(tuple, records))
    if _PLAIN.issuperset(map(type, chain.from_iterable(rows))):
        return rows
    return [tuple(map(_plain, row)) for row in rows]


def _plain(value: Any) -> Any:
    if type(value) in _PLAIN:
        return value
    if type(value) in (list, tuple):
        return list(map(_plain, value))
    match value:
        case asyncpg.Record():
            return {name: _plain(field) for name, field in value.items()}
        case asyncpg.Range():
            return "empty" if value.isempty else _range(value)
        case asyncpg.BitString():
            return value.as_string().replace(" ", "")
        case tuple() | asyncpg.Path():
            return _shape(value)
    return value


def _range(value: Any) -> str:
    return f"{'(['[value.lower_inc]}{_bound(value.lower)},{_bound(value.upper)}{')]'[value.upper_inc]}"


def _bound(value: Any) -> str:
    if value is None:
        return ""
    text = str(row_text(_plain(value), "of a range"))
    return text if _PLAIN_BOUND.fullmatch(text) else '"' + text.replace("\\", "\\\\").replace('"', '\\"') + '"'


def _shape(value: Any) -> str:
    """Writes a geometric value, such as a point, box or path, in PostgreSQL's text form."""
    if isinstance(value, float):
        return repr(value).removesuffix(".0")
    parts = ",".join(map(_shape, value))
    match value:
        case asyncpg.Box():
            return parts
        case asyncpg.Line():
            return f"{{{parts}}}"
        case asyncpg.Circle():
            return f"<{parts}>"
        case asyncpg.LineSegment() | asyncpg.Path(is_closed=False):
            return f"[{parts}]"
    return f"({parts})"


def _date(raw: bytes) -> date | str:
    days = int.from_bytes(raw, signed=True)
    try:
        return _EPOCH.date() + timedelta(days)
    except OverflowError:
        return _INFINITE.get(raw) or _distant(days, "")


def _timestamp(raw: bytes, epoch: datetime = _LOCAL_EPOCH) -> datetime | str:
    microseconds = int.from_bytes(raw, signed=True)
    try:
        return epoch + timedelta(0, 0, microseconds)
    except OverflowError:
        days, rest = divmod(microseconds, _DAY_US)
        return _INFINITE.get(raw) or _distant(days, f" {_time(rest)}{'+00' if epoch.tzinfo else ''}")


def _distant(days: int, time: str) -> str:
    """The text of a day outside of Python's years 1 to 9999."""
    cycles, rest = divmod(days, _CYCLE_DAYS)
    day = _EPOCH + timedelta(rest)
    year = day.year + 400 * cycles
    return f"{year}-{day:%m-%d}{time}" if year > 0 else f"{1 - year:04}-{day:%m-%d}{time} BC"


def _time(microseconds: int) -> str:
    text = clock_time(timedelta(0, 0, microseconds))
    return text.rstrip("0") if "." in text else text


def _time_with_offset(raw: bytes) -> str:
    microseconds, west = struct.unpack("!qi", raw)
    offset = _time(abs(west) * 10**6).removesuffix(":00").removesuffix(":00")
    return f"{_time(microseconds)}{'-' if west > 0 else '+'}{offset}"


def _interval(raw: bytes) -> str:
    """Decodes a binary `interval` to an ISO 8601 duration. Each part has a sign of its own."""
    microseconds, days, months = struct.unpack("!qii", raw)
    years, rest = divmod(Decimal(months), 12)  # a Decimal is divided towards zero
    hours, seconds = divmod(Decimal(microseconds).scaleb(-6), 3600)
    day, time = (
        "".join(f"{number.normalize():f}{unit}" for number, unit in zip(numbers, units, strict=True) if number)
        for numbers, units in (((years, rest, Decimal(days)), "YMD"), ((hours, *divmod(seconds, 60)), "HMS"))
    )
    return _INFINITE.get(raw) or (f"P{day}T{time}" if time else f"P{day}" if day else "PT0S")


def _real(raw: bytes) -> Decimal:
    """Decodes a binary `real` to the digits that the server shows: the shortest that identify the value."""
    (value,) = struct.unpack("!f", raw)
    for digits in (6, 7, 8):
        text = f"{value:.{digits}g}"
        near = float(text)
        if array("f", [nextafter(near, -inf), nextafter(near, inf)]).count(value) == 2:
            return Decimal(text)
    return Decimal(f"{value:.9g}")


def _uuid(raw: bytes) -> str:
    text = raw.hex()
    return f"{text[:8]}-{text[8:12]}-{text[12:16]}-{text[16:20]}-{text[20:]}"


type Decoders = Mapping[str, Callable[[bytes], Any]]

DECODERS: Final[Decoders] = {
    "date": _date,
    "timestamp": _timestamp,
    "timestamptz": lambda raw: _timestamp(raw, _EPOCH),
    "time": lambda raw: _time(int.from_bytes(raw)),
    "timetz": _time_with_offset,
    "interval": _interval,
    "uuid": _uuid,
    "json": Raw,
    "jsonb": lambda raw: Raw(raw[1:]),  # the first byte is the version of the format
    "float4": _real,
}
LOOKUP_DECODERS: Final[Decoders] = {"float4": lambda raw: float(_real(raw))}
"""The cells of a lookup are texts that routes compare and convert. So a real 1 is `1.0` like a double, and the date
infinity is one of the year 9999, which is later than today."""
