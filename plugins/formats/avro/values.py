"""Converts values between a plain tree and Avro. Dates and times are texts in the tree, numbers are exact."""

from __future__ import annotations

import re
import struct
from collections.abc import Callable, Mapping
from contextlib import suppress
from datetime import UTC, date, datetime, time, timedelta, tzinfo
from decimal import Decimal
from math import isfinite
from typing import Any, Final, NoReturn
from uuid import UUID

from esb_plugins.formats.avro.logical_types import (
    DURATION_BYTES,
    DURATION_FIELDS,
    EPOCH,
    read_default,
    shortest_single,
    to_single,
)
from esb_plugins.formats.avro.schemas import named_types, type_name

from esb import EncodeError, read_moment, spell_moment

_NANOSECONDS_PER_TICK: Final = {"millis": 1_000_000, "micros": 1000, "nanos": 1}
_FRACTION: Final = re.compile(r"(\d\d:?\d\d:?\d\d)?[.,](\d+)")


def to_plain_tree(value: Any) -> Any:
    """Converts values that the library read. Raises ValueError for infinity and NaN."""
    kind = type(value)
    if kind is dict:
        return {key: to_plain_tree(item) for key, item in value.items()}
    if kind is list:
        return [to_plain_tree(item) for item in value]
    if kind is float:
        if not isfinite(value):
            raise ValueError(f"{value} is no number")
        return Decimal(repr(value))
    if kind is datetime:
        return spell_moment(value) if value.tzinfo is not None else value.isoformat()
    if kind in (date, time):
        return value.isoformat()
    return str(value) if kind is UUID else value


class ValueConverter:
    """Converts trees to the values that the library writes with one schema. Raises EncodeError with the field path."""

    def __init__(self, schema: Any, zone: tzinfo) -> None:
        self._zone = zone
        self._schema = schema
        self._named_types = named_types(schema)
        self._converters: Mapping[str, Callable[[Any, Any, str], Any]] = {
            "record": self._record, "error": self._record, "union": self._union, "array": self._array,
            "map": self._map, "enum": self._enum, "int": self._int, "long": self._int, "float": self._float,
            "double": self._float, "bytes": self._bytes, "fixed": self._bytes,
        }  # fmt: skip

    def convert(self, tree: Any, place: str) -> Any:
        """The tree as values of the schema."""
        return self._value(tree, self._schema, place)

    def _value(self, value: Any, schema: Any, place: str) -> Any:
        kind = type_name(schema)
        if kind in self._named_types:
            schema = self._named_types[kind]
            kind = type_name(schema)
        if kind in self._converters:
            return self._converters[kind](value, schema, place)
        if kind == "string" and isinstance(schema, dict) and schema.get("logicalType") == "uuid":
            _to_uuid(value, place)
        if kind == "string" and type(value) is date:
            return value.isoformat()
        wanted = {"null": type(None), "boolean": bool, "string": str}[kind]
        return value if isinstance(value, wanted) else _refuse(f"a {kind}", value, place)

    def _record(self, value: Any, schema: Any, place: str) -> Any:
        if not isinstance(value, Mapping):
            _refuse(f"the record {schema['name']}", value, place)
        converted = {}
        for field in schema["fields"]:
            name = field["name"]
            if name in value:
                converted[name] = self._value(value[name], field["type"], f"{place}.{name}")
            elif "default" in field:
                converted[name] = read_default(field["default"], field["type"], self._named_types, is_logical=False)
            else:
                raise EncodeError(
                    "the field is missing, and the schema has no default for it", code="M228", place=f"{place}.{name}"
                )
        unexpected = next((key for key in value if key not in converted), None)
        if unexpected is not None:
            raise EncodeError(f"the schema has no field {unexpected!r:.40}", code="M228", place=place)
        return converted

    def _union(self, value: Any, schema: Any, place: str) -> Any:
        """The name of the first branch that accepts the value, and the converted value."""
        deepest_error: EncodeError | None = None
        for branch in schema:
            try:
                converted = self._value(value, branch, place)
            except EncodeError as error:
                deepest_error = (
                    error if deepest_error is None or len(error.place) > len(deepest_error.place) else deepest_error
                )
                continue
            kind = type_name(branch)
            return (
                None
                if converted is None
                else (branch["name"] if kind in ("record", "enum", "fixed", "error") else kind, converted)
            )
        if deepest_error is not None and len(deepest_error.place) > len(place):
            raise deepest_error
        return _refuse(f"one of {', '.join(map(type_name, schema))}", value, place)

    def _array(self, value: Any, schema: Any, place: str) -> Any:
        if not isinstance(value, (list, tuple)):
            _refuse("a list", value, place)
        return [self._value(item, schema["items"], f"{place}[{index}]") for index, item in enumerate(value)]

    def _map(self, value: Any, schema: Any, place: str) -> Any:
        if not isinstance(value, Mapping) or not all(isinstance(key, str) for key in value):
            _refuse("a map with texts for names", value, place)
        return {key: self._value(item, schema["values"], f"{place}.{key}") for key, item in value.items()}

    def _enum(self, value: Any, schema: Any, place: str) -> Any:
        return value if value in schema["symbols"] else _refuse(f"one of {', '.join(schema['symbols'])}", value, place)

    def _int(self, value: Any, schema: Any, place: str) -> int:
        logical = schema.get("logicalType", "") if isinstance(schema, dict) else ""
        if logical == "date" and isinstance(value, datetime) and value.tzinfo is not None:
            with suppress(OverflowError):  # the first and the last day keep their own zone
                value = value.astimezone(self._zone)
        if "timestamp" in logical and type(value) is date:
            value = datetime.combine(value, time(), None if logical.startswith("local") else self._zone)
        if logical and isinstance(value, (str, date)):
            value = _to_ticks(value, logical, place)
        bits = 31 if type_name(schema) == "int" else 63
        if isinstance(value, bool) or not isinstance(value, int) or not -(2**bits) <= value < 2**bits:
            _refuse(f"a whole number of {bits + 1} bit", value, place)
        return int(value)

    def _float(self, value: Any, schema: Any, place: str) -> float:
        if isinstance(value, bool) or not isinstance(value, (int, float, Decimal)) or not Decimal(value).is_finite():
            _refuse("a number", value, place)
        number = float(value) or 0.0  # zero has no sign
        stored = to_single(number) if type_name(schema) == "float" else number
        shown = shortest_single(stored) if type_name(schema) == "float" else number
        if value not in (stored, Decimal(repr(stored)), Decimal(repr(shown))):
            raise EncodeError(f"{value} is no {type_name(schema)}, only nearly", code="M226", place=place)
        return number

    def _bytes(self, value: Any, schema: Any, place: str) -> Any:
        if isinstance(schema, dict) and schema.get("logicalType") == "decimal":
            if isinstance(value, bool) or not isinstance(value, (int, Decimal)) or not Decimal(value).is_finite():
                _refuse("a number", value, place)
            return _to_scale(Decimal(value), schema, place)
        size = schema["size"] if type_name(schema) == "fixed" else None
        if size and not isinstance(value, bytes):
            if (schema.get("logicalType"), size) == ("uuid", 16):
                return _to_uuid(value, place).bytes
            if (schema.get("logicalType"), size) == ("duration", 12):
                return _to_duration(value, place)
        if not isinstance(value, bytes) or (size is not None and len(value) != size):
            _refuse("bytes" if size is None else f"{size} bytes", value, place)
        return value


def _to_uuid(value: Any, place: str) -> UUID:
    try:
        return UUID(value if isinstance(value, str) else "")
    except ValueError:
        _refuse("a UUID", value, place)


def _to_duration(value: Any, place: str) -> bytes:
    """The bytes of an object with months, days and milliseconds, or of a duration of an expression."""
    counts: list[Any] = []
    if isinstance(value, timedelta) and not value.microseconds % 1000:
        counts = [0, value.days, value.seconds * 1000 + value.microseconds // 1000]
    elif isinstance(value, Mapping) and set(value) <= set(DURATION_FIELDS):
        counts = [value.get(name, 0) for name in DURATION_FIELDS]
    try:
        return DURATION_BYTES.pack(*counts)
    except struct.error:
        _refuse("an object with whole months, days and milliseconds from 0", value, place)


def _to_scale(value: Decimal, schema: Any, place: str) -> Decimal:
    """The same number with the decimal places of the schema. Raises EncodeError when it has more, or too many
    digits."""
    sign, digits, exponent = value.as_tuple()
    scale = schema.get("scale", 0)
    shift = int(exponent) + scale
    whole = int("".join(map(str, digits)))
    if shift < 0 and whole % 10 ** min(-shift, len(digits) + 1):
        raise EncodeError(f"more than {scale} decimal places, and none is cut off", code="M389", place=place)
    whole = whole * 10**shift if 0 <= shift < 1000 else whole // 10 ** min(-shift, len(digits) + 1)
    if len(str(whole)) > schema["precision"] or shift >= 1000:
        raise EncodeError(f"over {schema['precision']} digits", code="M389", place=place)
    return Decimal((sign, tuple(map(int, str(whole))), -scale))


def _to_ticks(value: Any, logical: str, place: str) -> int:
    """The number that Avro writes for a timestamp, a date or a time."""
    kind, _, unit = logical.rpartition("-")
    try:
        if logical == "date":
            return (date.fromisoformat(value) if isinstance(value, str) else value).toordinal() - EPOCH.toordinal()
        day = value if isinstance(value, date) else None
        if kind == "time" and isinstance(value, str):
            clock = time.fromisoformat(value)
            if clock.tzinfo is not None:
                _refuse("a time without an offset", value, place)
            since = timedelta(
                hours=clock.hour, minutes=clock.minute, seconds=clock.second, microseconds=clock.microsecond
            )
        else:
            at = day if isinstance(day, datetime) else read_moment(value)
            if (at.tzinfo is None) != kind.startswith("local"):
                _refuse("a moment with its offset" if at.tzinfo is None else "a moment without an offset", value, place)
            since = at.replace(tzinfo=at.tzinfo or UTC) - EPOCH
        nanoseconds = since // timedelta(microseconds=1) * 1000 + _nanoseconds_of(value)
        ticks, rest = divmod(nanoseconds, _NANOSECONDS_PER_TICK[unit])
    except (ValueError, TypeError, KeyError):
        _refuse(f"a {logical}", value, place)
    if rest:
        raise EncodeError(f"{value} is finer than {unit}", code="M389", place=place)
    return ticks


def _nanoseconds_of(value: Any) -> int:
    """The nanoseconds after the last microsecond, which Python drops. Raises ValueError for finer digits, and for
    `19.30`, which Python reads as 19:00:00.3."""
    found = _FRACTION.search(value if isinstance(value, str) else spell_moment(value))
    if found is None:
        return 0
    if not found[1] or found[2][9:].strip("0"):
        raise ValueError
    return int(found[2][6:9].ljust(3, "0"))


def _refuse(wanted: str, value: Any, place: str) -> NoReturn:
    message = "null" if value is None else "this text" if isinstance(value, str) else type(value).__name__
    raise EncodeError(f"{wanted} belongs here, not {message}", code="M389", place=place)
