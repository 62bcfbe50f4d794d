"""Reads the types that the library would change or leave as raw values: nanoseconds, durations, UUIDs, decimals and
floats.

The library has one registry of readers for the whole process. These readers have names of their own in it, so that
other users of the library are not affected.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Mapping
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from math import inf
from typing import Any, Final
from uuid import UUID

from fastavro.read import LOGICAL_READERS

EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
DURATION_FIELDS: Final = ("months", "days", "milliseconds")
DURATION_BYTES: Final = struct.Struct("<III")
_MAX_DECIMAL_BYTES: Final = 1000


def to_single(number: float) -> float:
    """The nearest float of 32 bits."""
    try:
        return float(struct.unpack("<f", struct.pack("<f", number))[0])
    except OverflowError:
        return inf


def shortest_single(single: float, *_: Any) -> float:
    """The shortest number that stands for a float of 32 bits: 0.1, not 0.10000000149011612."""
    if single.is_integer() and abs(single) < 1e15:
        return single
    candidates = (float(f"{single:.{digits}g}") for digits in range(6, 10))
    return next((number for number in candidates if to_single(number) == single), single)


def _read_local_nanos(ticks: int, *_: Any) -> str:
    micros, nanos = divmod(ticks, 1000)
    moment = (EPOCH + timedelta(microseconds=micros)).replace(tzinfo=None)
    return f"{moment.isoformat(timespec='microseconds')}{nanos:03}" if nanos else moment.isoformat()


def _read_decimal(raw: bytes, schema: Any, *_: Any) -> Decimal:
    if len(raw) > _MAX_DECIMAL_BYTES:
        raise ValueError(f"a decimal of over {_MAX_DECIMAL_BYTES} bytes")
    return Decimal(f"{int.from_bytes(raw, 'big', signed=True)}e-{schema.get('scale', 0)}")


def _read_duration(raw: bytes, *_: Any) -> Any:
    return dict(zip(DURATION_FIELDS, DURATION_BYTES.unpack(raw), strict=True)) if len(raw) == 12 else raw


_READERS: Final[Mapping[str, Callable[..., Any]]] = {
    "long-esb-timestamp-nanos": lambda ticks, *_: f"{_read_local_nanos(ticks)}Z",
    "long-esb-local-timestamp-nanos": _read_local_nanos,
    "fixed-esb-duration": _read_duration,
    "fixed-esb-uuid": lambda raw, *_: str(UUID(bytes=raw)) if len(raw) == 16 else raw,
    "fixed-esb-decimal": _read_decimal,
    "bytes-esb-decimal": _read_decimal,
    "float-esb-": shortest_single,
}
LOGICAL_READERS.update(_READERS)


def with_own_readers(schema: Any) -> Any:
    """A copy of an unparsed schema whose types name the readers of this module."""
    if isinstance(schema, list):
        return [with_own_readers(branch) for branch in schema]
    schema = {"type": schema} if schema == "float" else schema
    if not isinstance(schema, dict):
        return schema
    logical = f"esb-{schema.get('logicalType', '')}"
    if f"{schema['type']}-{logical}" in _READERS:
        return {**schema, "logicalType": logical}
    inner = {key: with_own_readers(schema[key]) for key in ("items", "values") if key in schema}
    if "fields" in schema:
        inner["fields"] = [{**field, "type": with_own_readers(field["type"])} for field in schema["fields"]]
    return {**schema, **inner}


def read_default(value: Any, schema: Any, named: Mapping[str, Any], *, is_logical: bool = True) -> Any:
    """The default of a field as if it had been read. A schema has bytes as a text, and a date as a number."""
    if isinstance(schema, list):
        schema = next((branch for branch in schema if branch != "null"), "null")
    schema = named.get(schema, {"type": schema}) if isinstance(schema, str) else schema
    if isinstance(value, list) and "items" in schema:
        return [read_default(item, schema["items"], named, is_logical=is_logical) for item in value]
    if isinstance(value, dict):
        types = {field["name"]: field["type"] for field in schema.get("fields", ())}
        return {
            key: read_default(item, types.get(key, schema.get("values", "null")), named, is_logical=is_logical)
            for key, item in value.items()
        }
    reader = LOGICAL_READERS.get(f"{schema['type']}-{schema.get('logicalType')}") if is_logical else None
    try:
        value = value.encode("latin-1") if schema["type"] in ("bytes", "fixed") else value
        return reader(value, schema, None) if reader else value
    except (ValueError, TypeError, AttributeError, OverflowError):  # a default of another branch, such as null
        return value
