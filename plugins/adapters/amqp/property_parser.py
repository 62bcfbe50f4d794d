"""Parses the properties and headers of a message (AMQP 0-9-1, 4.2.5.5 and 4.2.6.1).

The parser accepts malformed values. Client libraries close their connection when a header name is in Latin-1 or a
timestamp in nanoseconds; the broker then redelivers the same message, which blocks the queue for ever.
"""

from __future__ import annotations

import struct
from decimal import Decimal
from functools import cache
from typing import Any, Final

from esb_plugins.adapters.amqp.properties import Properties
from msgspec.structs import astuple

MAX_DEPTH: Final = 32
"""Maximum nesting of AMQP field tables and lists; a header that is nested deeper is dropped."""

_SIZE_AND_FLAGS: Final = struct.Struct(">4xQH")
_LENGTH: Final = struct.Struct(">I")
_LONG: Final = struct.Struct(">Q")
_DECIMAL: Final = struct.Struct(">Bi")
NUMBERS: Final = {
    ord(kind): struct.Struct(f">{form}") for kind, form in zip("tbBsuIilLfdT", "?bBhHiIqqfdQ", strict=True)
}
_TEXT: Final = ord("S")
_MALFORMED = (struct.error, IndexError, ValueError)
_NAMES: Final = Properties.__struct_fields__
_DEFAULTS: Final = list(astuple(Properties()))
_HEADERS, _MODE, _PRIORITY, _TIMESTAMP, _UNREADABLE, _FIELDS = map(
    _NAMES.index, ("headers", "delivery_mode", "priority", "timestamp", "unreadable", "fields")
)
_CORRELATION_ID, _CORRELATION_DATA = map(_NAMES.index, ("correlation_id", "correlation_data"))


def parse_content_header(data: bytes) -> tuple[int, Properties]:
    """Parses a content header. Returns the size of the body, and the properties up to the first malformed one."""
    size, flags = _SIZE_AND_FLAGS.unpack_from(data)
    values = _DEFAULTS.copy()
    at = _SIZE_AND_FLAGS.size
    try:
        for place in _places(flags >> (16 - _UNREADABLE)):
            if place == _HEADERS:
                end = at + 4 + _LENGTH.unpack_from(data, at)[0]
                if end > at + 4:
                    values[place], values[_UNREADABLE], values[_FIELDS] = _parse_headers(data, at + 4, end)
            elif place in (_MODE, _PRIORITY):
                values[place] = data[at]
                end = at + 1
            elif place == _TIMESTAMP:
                values[place] = _LONG.unpack_from(data, at)[0]
                end = at + 8
            else:
                end = at + 1 + data[at]
                values[place] = data[at + 1 : end].decode("utf-8", "backslashreplace")
                if place == _CORRELATION_ID and values[place].encode() != data[at + 1 : end]:
                    values[_CORRELATION_DATA] = data[at + 1 : end]
            at = end
    except _MALFORMED:
        values[_UNREADABLE] += ("what follows",)
    return size, Properties(*values)


@cache
def _places(flags: int) -> tuple[int, ...]:
    """The indexes of the properties whose flags are set. The highest bit stands for the first property."""
    return tuple(place for place in range(_UNREADABLE) if flags >> (_UNREADABLE - 1 - place) & 1)


def parse_short_string(data: bytes, at: int) -> tuple[str, int]:
    """Returns a short string, and the offset behind it."""
    end = at + 1 + data[at]
    return data[at + 1 : end].decode("utf-8", "backslashreplace"), end


def _parse_headers(data: bytes, at: int, end: int) -> tuple[dict[str, Any], tuple[str, ...], dict[str, bytes]]:
    """Returns the headers that can be parsed, the names of the others, and `Properties.fields`."""
    headers: dict[str, Any] = {}
    unreadable: list[str] = []
    fields: dict[str, bytes] = {}
    while at < end:
        name, at = parse_short_string(data, at)
        try:
            value, behind = _parse_value(data, at, 1)
            if data[at] != _TEXT or ("\\" in value and value.encode() != data[at + 5 : behind]):
                fields[name] = data[at:behind]
            headers[name] = value
            at = behind
        except _MALFORMED:
            unreadable.append(name)
            if data[at : at + 1] not in (b"F", b"A"):
                break  # the size of the value is unknown, so the next header cannot be located
            at += 5 + _LENGTH.unpack_from(data, at + 1)[0]
    return headers, tuple(unreadable), fields


def _parse_value(data: bytes, at: int, depth: int) -> tuple[Any, int]:
    """Returns a value of an AMQP field table or list, and the offset behind it. Raises one of _MALFORMED."""
    kind, at = data[at], at + 1
    number = NUMBERS.get(kind)
    if number is not None:
        return number.unpack_from(data, at)[0], at + number.size
    if kind == ord("V"):
        return None, at
    if kind == ord("D"):
        places, digits = _DECIMAL.unpack_from(data, at)
        return f"{Decimal(digits).scaleb(-places):f}", at + _DECIMAL.size
    begin = at + 4
    end = begin + _LENGTH.unpack_from(data, at)[0]
    if kind in b"Sx":
        return data[begin:end].decode("utf-8", "backslashreplace"), end
    if kind not in b"FA" or depth == MAX_DEPTH:
        raise ValueError(chr(kind))
    return (_parse_fields if kind == ord("F") else _parse_list)(data, begin, end, depth + 1), end


def _parse_fields(data: bytes, at: int, end: int, depth: int) -> dict[str, Any]:
    fields: dict[str, Any] = {}
    while at < end:
        name, at = parse_short_string(data, at)
        fields[name], at = _parse_value(data, at, depth)
    return fields


def _parse_list(data: bytes, at: int, end: int, depth: int) -> list[Any]:
    values: list[Any] = []
    while at < end:
        value, at = _parse_value(data, at, depth)
        values.append(value)
    return values
