"""Saves the variables of a message (`local`) with the messages that are made of it: parts, aggregated messages and
responses. Other messages need no copy, because their steps run again from the stored body."""

from base64 import b64decode, b64encode
from collections.abc import Callable, Mapping
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from typing import Any, Final
from zoneinfo import ZoneInfo

import msgspec

from esb.engine.routing.stored_types import types_of, with_types
from esb.errors import MessageError
from esb.expressions.values import (
    CalendarDuration,
    DoubleLiteral,
    Optional,
    TypeName,
    Uint,
    duration_from_ns,
    duration_ns,
    in_zone,
    is_written_in_zone,
    timestamp_from_ns,
    timestamp_ns,
    zone_of,
)
from esb.message.delivery_marks import VARIABLES_KEY, without_variables
from esb.message.message import Message
from esb.message.values.typed_values import may_repeat
from esb.message.values.unchosen_zone import UnchosenZone, unchosen_zone

MAX_STORED_BYTES: Final = 1_000_000
_MADE_WITH_VARIABLES: Final = ("part", "gathered", "route", "tap")
_NATIVE: Final = frozenset((str, bool, float, bytes, type(None)))


def encode_variables(local: Mapping[str, Any]) -> str:
    """The variables as a text that keeps the type of each value. Raises MessageError."""
    try:
        data = msgspec.msgpack.encode(_tagged(local))
    except (RecursionError, UnicodeEncodeError) as error:
        fault = "is nested too deeply" if isinstance(error, RecursionError) else "has text that is not valid Unicode"
        raise MessageError(f"the variables cannot be stored, because one of them {fault}", code="M820") from None
    if len(data) > MAX_STORED_BYTES:
        largest = max(local, key=lambda name: len(msgspec.msgpack.encode(_tagged(local[name]))))
        text = (
            f"the variables have more than {MAX_STORED_BYTES // 10**6} MB, which is too much to store. "
            f"Remove local.{largest} before this step"
        )
        raise MessageError(text, code="M820", place=f"local.{largest}")
    return b64encode(data).decode()


def decode_variables(text: str) -> dict[str, Any]:
    """Restores the variables of a message from the text that `encode_variables` has made."""
    local: dict[str, Any] = _untagged(msgspec.msgpack.decode(b64decode(text)))
    return local


def source_with_variables(message: Message) -> Mapping[str, Any]:
    """Returns the `source` fields for a message derived from this one, with this one's variables encoded in them.
    Raises MessageError.
    """
    if message.local:
        return {**message.source, VARIABLES_KEY: encode_variables(message.local)}
    return without_variables(message.source)


def stored_variables(source: Mapping[str, Any], made: str) -> Mapping[str, Any]:
    """The variables that a stored message begins with. One from a sender has none, whatever its source says."""
    return decode_variables(source[VARIABLES_KEY]) if VARIABLES_KEY in source and made in _MADE_WITH_VARIABLES else {}


def _tagged(value: Any) -> Any:
    """Converts a value into one that MessagePack can hold. Raises MessageError.

    Each list begins with a tag: "" for a list, else the name of a type."""
    if type(value) in _NATIVE or (type(value) is int and -(2**63) <= value < 2**63):
        return value
    match value:
        case Mapping():
            repeats = may_repeat(value)
            if repeats is not None:
                return ["typed", _tagged({str(key): item for key, item in value.items()}), [repeats, {}]]
            if all(isinstance(key, str) for key in value):
                return {key: _tagged(item) for key, item in value.items()}
            return ["map", *[[_tagged(key), _tagged(item)] for key, item in value.items()]]
        case list() | tuple():
            return ["", *map(_tagged, value)]
        case Optional():
            return ["optional", value.has_value, _tagged(value.value)]
        case datetime() if value.tzinfo is not None:
            zone = zone_of(value)
            offset = value.utcoffset() or timedelta(0)
            zone_name = zone.key if isinstance(zone, ZoneInfo) else ""
            stored = ["timestamp", str(timestamp_ns(value)), zone_name, offset.total_seconds(), zone is not UTC]
            if isinstance(zone, UnchosenZone):
                return [*stored, is_written_in_zone(value), zone.sent_offset.total_seconds()]
            return [*stored, True] if is_written_in_zone(value) else stored
        case CalendarDuration():
            return ["days", str(duration_ns(value)), value.calendar_days]
        case timedelta():
            return ["duration", str(duration_ns(value))]
        case date() | time() if type(value) in (datetime, date, time):
            return [type(value).__name__, value.isoformat()]
        case DoubleLiteral():
            return ["double", str(value.digits)]
        case int():
            return ["uint" if isinstance(value, Uint) else "int", f"{value:x}"]
        case Decimal():
            return ["decimal", str(value)]
        case TypeName():
            return ["type", value.name]
        case str():
            types = types_of(value)
            return ["typed", str(value), types] if types else str(value)
    raise MessageError(f"a variable holds a {type(value).__name__}, which cannot be stored", code="M820")


def _timestamp(
    nanoseconds: str,
    zone: str,
    offset_s: float,
    has_zone: bool,
    is_written: bool = False,
    sent_offset_s: float | None = None,
) -> datetime:
    """Restores a timestamp from its stored fields."""
    moment = timestamp_from_ns(int(nanoseconds))
    offset = timezone(timedelta(seconds=offset_s))
    if sent_offset_s is not None:
        return in_zone(moment, unchosen_zone(timedelta(seconds=sent_offset_s)), is_written=is_written)
    if has_zone or is_written:
        return in_zone(moment, ZoneInfo(zone) if zone else offset, is_written=is_written)
    return moment.astimezone(offset) if offset_s else moment


_READERS: Final[Mapping[str, Callable[..., Any]]] = {
    "": lambda *items: list(map(_untagged, items)),
    "map": lambda *pairs: {_untagged(key): _untagged(item) for key, item in pairs},
    "optional": lambda has_value, value: Optional(has_value, _untagged(value)),
    "timestamp": _timestamp,
    "duration": lambda nanoseconds: duration_from_ns(int(nanoseconds)),
    "days": lambda nanoseconds, days: CalendarDuration.of(int(nanoseconds), days),
    "datetime": datetime.fromisoformat,
    "date": date.fromisoformat,
    "time": time.fromisoformat,
    "double": DoubleLiteral,
    "int": lambda digits: int(digits, 16),
    "uint": lambda digits: Uint(digits, 16),
    "decimal": Decimal,
    "type": TypeName,
    "typed": lambda value, types: with_types(_untagged(value), types),
}


def _untagged(value: Any) -> Any:
    """Restores a value from the result of `_tagged`."""
    if type(value) is dict:
        return {key: _untagged(item) for key, item in value.items()}
    if type(value) is list:
        tag, *fields = value
        return _READERS[tag](*fields)
    return value
