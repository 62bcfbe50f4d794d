"""Value types that Python lacks, and the names of all types: in CEL and in messages."""

from collections.abc import Mapping
from datetime import UTC, date, datetime, timedelta, tzinfo
from decimal import Decimal
from functools import lru_cache
from typing import Any, Final, TypeGuard

from esb.message.values.typed_values import DeclaredText
from esb.message.values.unchosen_zone import UnchosenZone
from esb.message.values.value_rules import key_of, letters_of

INT_MIN: Final = -(2**63)
INT_MAX: Final = 2**63 - 1
UINT_MAX: Final = 2**64 - 1
NUMBERS: Final = (int, float, Decimal)
NUMERIC: Final = frozenset(("int", "uint", "double", "decimal"))
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_MICROSECOND: Final = timedelta(microseconds=1)


class Uint(int):
    """An unsigned 64-bit whole number."""

    __slots__ = ()


class DoubleLiteral(float):
    """A double literal with its written digits. A decimal is combined with these, not with the nearest double."""

    __slots__ = ("digits",)
    digits: Decimal

    def __new__(cls, text: str) -> DoubleLiteral:
        made = super().__new__(cls, text)
        made.digits = Decimal(text)
        return made


class TypeName:
    """A type as a value: `type(1) == int`."""

    __slots__ = ("name",)

    def __init__(self, name: str) -> None:
        self.name = name

    def __eq__(self, other: object) -> bool:
        return isinstance(other, TypeName) and other.name == self.name

    def __hash__(self) -> int:
        return hash(self.name)

    def __repr__(self) -> str:
        return self.name


class Optional:
    """A value that may be absent (cel-spec, optional types). A field of it is an optional again."""

    __slots__ = ("has_value", "value")

    def __init__(self, has_value: bool, value: Any = None) -> None:
        self.has_value = has_value
        self.value = value

    def __getitem__(self, key: Any) -> Optional:
        """Reads `optional.field`, which is none when either is absent.

        Raises TypeError when the value has no fields.
        """
        value = self.value
        if not self.has_value:
            return self
        if isinstance(value, Mapping):
            return Optional(True, value[key]) if key in value else NONE
        if isinstance(value, Optional):
            return value[key]
        raise TypeError(f"{describe_value(value)} has no fields")

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Optional) or other.has_value != self.has_value:
            return False
        return not self.has_value or bool(other.value == self.value)

    __hash__ = None  # type: ignore[assignment]  # values may be lists

    def __repr__(self) -> str:
        return f"optional({self.value!r})" if self.has_value else "optional.none()"


NONE: Final = Optional(False)


class NanoTimestamp(datetime):
    """A timestamp with nanoseconds; datetime has only microseconds. `nanosecond` is the remainder (0 to 999)."""

    nanosecond: int = 0

    def __eq__(self, other: object) -> bool:
        return isinstance(other, datetime) and timestamp_ns(self) == timestamp_ns(other)

    def __ne__(self, other: object) -> bool:
        return not self == other

    def __lt__(self, other: date) -> bool:
        return timestamp_ns(self) < timestamp_ns(other)

    def __le__(self, other: date) -> bool:
        return timestamp_ns(self) <= timestamp_ns(other)

    def __gt__(self, other: date) -> bool:
        return timestamp_ns(self) > timestamp_ns(other)

    def __ge__(self, other: date) -> bool:
        return timestamp_ns(self) >= timestamp_ns(other)

    def __hash__(self) -> int:
        return hash(timestamp_ns(self))

    def isoformat(self, sep: str = "T", timespec: str = "auto") -> str:
        """Writes nine digits, unless `timespec` asks for fewer."""
        text = super().isoformat(sep, timespec)
        if timespec != "auto":
            return text
        whole = super().isoformat(sep, "microseconds")[:26]
        zone = text[-6:]
        return f"{whole}{self.nanosecond:03}{zone}"


class NanoDuration(timedelta):
    """A duration with nanoseconds. `nanosecond` is the remainder below a microsecond (0 to 999)."""

    nanosecond: int = 0

    def __eq__(self, other: object) -> bool:
        return isinstance(other, timedelta) and duration_ns(self) == duration_ns(other)

    def __ne__(self, other: object) -> bool:
        return not self == other

    def __lt__(self, other: timedelta) -> bool:
        return duration_ns(self) < duration_ns(other)

    def __le__(self, other: timedelta) -> bool:
        return duration_ns(self) <= duration_ns(other)

    def __gt__(self, other: timedelta) -> bool:
        return duration_ns(self) > duration_ns(other)

    def __ge__(self, other: timedelta) -> bool:
        return duration_ns(self) >= duration_ns(other)

    def __hash__(self) -> int:
        return hash(duration_ns(self))


class CalendarDuration(NanoDuration):
    """A duration with days of the calendar, such as `P14D`. Each counts as 24 hours, but keeps the time of day of a
    timestamp when the clocks change."""

    calendar_days: int = 0

    @classmethod
    def of(cls, nanoseconds: int, calendar_days: int) -> CalendarDuration:
        """The duration of nanoseconds, which include the days."""
        made = cls(microseconds=nanoseconds // 1000)
        made.nanosecond = nanoseconds % 1000
        made.calendar_days = calendar_days
        return made


def calendar_days_of(span: timedelta) -> int:
    """Returns the days of the calendar in a duration."""
    return span.calendar_days if isinstance(span, CalendarDuration) else 0


def timestamp_ns(moment: date) -> int:
    """Returns nanoseconds since 1970. Raises TypeError for a date without a time."""
    if not isinstance(moment, datetime):
        raise TypeError("a date has no instant")
    return (moment - _EPOCH) // _MICROSECOND * 1000 + (moment.nanosecond if isinstance(moment, NanoTimestamp) else 0)


def duration_ns(span: timedelta) -> int:
    """Returns a duration in nanoseconds."""
    micro = (span.days * 86_400 + span.seconds) * 1_000_000 + span.microseconds
    return micro * 1000 + (span.nanosecond if isinstance(span, NanoDuration) else 0)


def timestamp_from_ns(nanoseconds: int) -> datetime:
    """Returns the timestamp of nanoseconds since 1970. Raises OverflowError outside the years 1 to 9999."""
    micro, rest = divmod(nanoseconds, 1000)
    base = _EPOCH + timedelta(microseconds=micro)
    if not rest:
        return base
    made = NanoTimestamp(base.year, base.month, base.day, base.hour, base.minute, base.second, base.microsecond, UTC)
    made.nanosecond = rest
    return made


class ZoneOffset(tzinfo):
    """The offset of a time zone at one moment, in whole minutes. Timestamps with it are compared by their moments.
    `datetime` compares two times with the same ZoneInfo by their clock times. `is_written`: `string()` and templates
    show the time with this offset, and not in UTC."""

    def __init__(self, zone: tzinfo, offset: timedelta, is_written: bool = False) -> None:
        self.zone = zone
        self.is_written = is_written
        self.sent_offset = zone.sent_offset if isinstance(zone, UnchosenZone) else None
        self._offset = offset

    def utcoffset(self, _: datetime | None) -> timedelta:
        return self._offset

    def dst(self, _: datetime | None) -> None:
        return None

    def tzname(self, moment: datetime | None) -> str | None:
        return None if moment is None else moment.astimezone(self.zone).tzname()

    def __getinitargs__(self) -> tuple[tzinfo, timedelta, bool]:
        return self.zone, self._offset, self.is_written


@lru_cache(maxsize=1000)
def _zone_offset(zone: tzinfo, offset: timedelta | None, is_written: bool) -> tuple[ZoneOffset, timedelta]:
    minutes = -(-(offset or timedelta(0)) // timedelta(minutes=1))  # zones had seconds until 1937; RFC 3339 has none
    return ZoneOffset(zone, timedelta(minutes=minutes), is_written), timedelta(minutes=minutes)


def in_zone(moment: datetime, zone: tzinfo, *, is_written: bool = False) -> datetime:
    """Returns a moment of UTC with the day and the time of a zone. Near the years 1 and 9999 it stays in UTC."""
    if zone is UTC and not is_written:
        return moment
    try:
        where, offset = _zone_offset(zone, moment.astimezone(zone).utcoffset(), is_written)
        base = moment + offset
    except OverflowError:
        return moment
    if not isinstance(moment, NanoTimestamp):
        return datetime.combine(base, base.time(), where)
    made = NanoTimestamp(base.year, base.month, base.day, base.hour, base.minute, base.second, base.microsecond, where)
    made.nanosecond = moment.nanosecond
    return made


def zone_of(moment: datetime) -> tzinfo:
    """Returns the zone that `in_zone` gave to a timestamp, or else UTC."""
    return moment.tzinfo.zone if isinstance(moment.tzinfo, ZoneOffset) else UTC


def is_written_in_zone(value: date) -> TypeGuard[datetime]:
    """Whether a value is a timestamp whose text has the offset of its zone."""
    return isinstance(value, datetime) and isinstance(value.tzinfo, ZoneOffset) and value.tzinfo.is_written


def duration_from_ns(nanoseconds: int) -> timedelta:
    """Returns the duration of nanoseconds. Raises OverflowError beyond the range of timedelta."""
    micro, rest = divmod(nanoseconds, 1000)
    if not rest:
        return timedelta(microseconds=micro)
    made = NanoDuration(microseconds=micro)
    made.nanosecond = rest
    return made


_TYPE_NAMES: Final[dict[type, str]] = {
    int: "int",
    Uint: "uint",
    float: "double",
    DoubleLiteral: "double",
    bool: "bool",
    str: "string",
    bytes: "bytes",
    list: "list",
    tuple: "list",
    dict: "map",
    type(None): "null_type",
    Decimal: "decimal",
    datetime: "timestamp",
    NanoTimestamp: "timestamp",
    date: "day",
    timedelta: "duration",
    NanoDuration: "duration",
    TypeName: "type",
    Optional: "optional_type",
}
TYPE_DESCRIPTIONS: Final = frozendict(
    int="an integer",
    uint="an unsigned integer",
    double="a double",
    bool="true or false",
    string="a string",
    bytes="bytes",
    list="a list",
    map="a map",
    null_type="null",
    decimal="a decimal",
    timestamp="a timestamp",
    day="a date",
    duration="a duration",
    type="a type",
    optional_type="an optional",
    dyn="any value",
)
_PROTOBUF: Final = {"timestamp": "google.protobuf.Timestamp", "duration": "google.protobuf.Duration"}
TYPE_VALUES: Final = {
    name: TypeName(name)
    for name in (*(kind for kind in TYPE_DESCRIPTIONS if kind not in (*_PROTOBUF, "dyn", "day")), *_PROTOBUF.values())
}
"""The value of a type name in an expression."""


def type_name(value: Any) -> str:
    """Returns the CEL name of a value's type, as in `Program.type`."""
    found = _TYPE_NAMES.get(type(value))
    if found is not None:
        return found
    if isinstance(value, Mapping):
        return "map"
    return next((name for kind, name in _TYPE_NAMES.items() if isinstance(value, kind)), type(value).__name__)


def type_of(value: Any) -> TypeName:
    """`type(x)`."""
    name = type_name(value)
    return TypeName(_PROTOBUF.get(name, name))


def describe_value(value: Any) -> str:
    """Describes the type of a value in words."""
    name = type_name(value)
    return TYPE_DESCRIPTIONS.get(name, name)


class KeyedMap(dict[Any, Any]):
    """A map whose entries are found by any spelling of their keys."""

    __slots__ = ("_decimal_mark", "_names")

    def __init__(self, decimal_mark: str = "") -> None:
        self._decimal_mark = decimal_mark
        self._names: dict[str, Any] = {}

    def add(self, key: str, name: Any, value: Any) -> None:
        """Adds an entry under `name`. `key` is the normal form of that name, and takes its place where Python equates 1
        and true.
        """
        self._names[key] = name = key if super().__contains__(name) else name
        self[name] = value

    def alike(self, entries: dict[Any, Any]) -> KeyedMap:
        """Returns a KeyedMap of these entries, whose names are among those of this map and are found by the same
        spellings.
        """
        made = KeyedMap(self._decimal_mark)
        made.update(entries)
        made._names = {key: name for key, name in self._names.items() if name in entries}
        return made

    def __missing__(self, name: Any) -> Any:
        if name not in self:
            raise KeyError(name)
        return self.get(name)

    def __contains__(self, name: Any) -> bool:
        return self._own_name(name) is not None

    def get(self, name: Any, default: Any = None, /) -> Any:
        return default if (own := self._own_name(name)) is None else super().get(own)

    def _own_name(self, name: Any) -> Any:
        """The name of the entry, or None. A declared text has no other spelling."""
        if isinstance(name, str) and super().__contains__(name):
            return name
        own = self._names.get(key_of(name, self._decimal_mark))
        is_declared = isinstance(name, DeclaredText) or isinstance(own, DeclaredText)
        return None if is_declared and letters_of(own) != letters_of(name) else own
