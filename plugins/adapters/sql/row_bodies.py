"""Writes a row as the body of a message. Pure functions."""

import json
from base64 import b64encode
from collections.abc import Iterable, Sequence
from datetime import date, time, timedelta
from decimal import Decimal
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network
from itertools import repeat
from math import isfinite
from types import NoneType
from typing import Any, Final
from uuid import UUID

from esb_plugins.adapters.sql.database import Values
from msgspec import Raw
from msgspec.json import Encoder

from esb import Unavailable

JSON: Final = "application/json"
_UNCHANGED: Final = (int, Raw)
_encode: Final = Encoder().encode


def row_bodies(names: Sequence[str], rows: Sequence[Values]) -> list[bytes]:
    """Encodes each row as a JSON object with a field for each column.

    Raises Unavailable for a type that JSON has no form for.
    """
    columns = map(_fields, zip(*rows, strict=True), names)
    return list(map(_encode, map(dict, map(zip, repeat(names), zip(*columns, strict=True)))))


def payload_body(value: Any, name: str) -> bytes:
    """Returns the value of the `payload` column as a body: text and bytes as they are, others as JSON, NULL as
    empty.
    """
    if isinstance(value, str):
        return value.encode(errors="surrogateescape")
    if isinstance(value, bytes | Raw):
        return bytes(value)
    return b"" if value is None else _encode(_field(value, name))


def row_text(value: Any, name: str) -> str | int | None:
    """Converts a column's value for the field `source.row`: to a whole number, a text, or None."""
    if value is None or isinstance(value, int):
        return value
    field = value if isinstance(value, str) else _field(value, name)
    return payload_body(field, name).decode(errors="backslashreplace")


def clock_time(value: timedelta) -> str:
    """Formats a duration as HH:MM:SS, with six digits of a fraction if there is one."""
    seconds, fraction = divmod(abs(value) // timedelta(microseconds=1), 10**6)
    text = f"{'-' if value.days < 0 else ''}{seconds // 3600:02}:{seconds // 60 % 60:02}:{seconds % 60:02}"
    return f"{text}.{fraction:06}" if fraction else text


def _fields(column: Values, name: str) -> Iterable[Any]:
    """Converts all values of one column for the JSON encoder, with a fast path for simple types."""
    types = set(map(type, column))
    if types <= {int, bool, Raw, NoneType} or (types <= {str, NoneType} and "".join(filter(None, column)).isascii()):
        return column
    return map(_field, column, repeat(name))


def _field(value: Any, name: str) -> Any:
    """Converts one value of a driver for the JSON encoder. Raises Unavailable for a type without a JSON form."""
    if value is None or isinstance(value, _UNCHANGED):
        return value
    if isinstance(value, str):  # the most frequent types come before the match, whose class patterns are slow
        return value if value.isascii() else _text(value)
    if isinstance(value, Decimal):
        text = str(value)
        return Raw(f"{value:f}" if "E" in text else text) if value.is_finite() else text
    if isinstance(value, float):
        return value if isfinite(value) else str(Decimal(value))
    match value:
        case date() | time():
            return value.isoformat().replace("+00:00", "Z")
        case bytes() | bytearray():
            return b64encode(value).decode()
        case list():
            return [_field(item, name) for item in value]
        case dict():
            return {key: _field(item, name) for key, item in value.items()}
        case UUID() | IPv4Address() | IPv6Address() | IPv4Network() | IPv6Network():
            return str(value)
    raise Unavailable(f"JSON has no form for the {type(value).__name__} of column {name}. Cast it to text in a view")


def _text(value: str) -> Raw:
    """Encodes a text as a JSON string, and keeps bytes that are not UTF-8 as they are.

    SQLite may hold such bytes. Reading the body then fails for this row alone.
    """
    return Raw(json.dumps(value, ensure_ascii=False).encode(errors="surrogateescape"))
