"""Parses the properties and headers of a message (AMQP 0-9-1, 4.2.5.5 and 4.2.6.1).

The parser accepts malformed values that other systems send, such as a header name in Latin-1. aiormq rejects such a
message without requeue, so the broker deletes it unless the queue has a dead letter exchange.
"""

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
"""The layout of each field of a fixed size, by the letter of its type."""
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
    offset = _SIZE_AND_FLAGS.size
    try:
        for index in _present_indexes(flags >> (16 - _UNREADABLE)):
            if index == _HEADERS:
                end = offset + 4 + _LENGTH.unpack_from(data, offset)[0]
                if end > offset + 4:
                    values[index], values[_UNREADABLE], values[_FIELDS] = _parse_headers(data, offset + 4, end)
            elif index in (_MODE, _PRIORITY):
                values[index] = data[offset]
                end = offset + 1
            elif index == _TIMESTAMP:
                values[index] = _LONG.unpack_from(data, offset)[0]
                end = offset + 8
            else:
                end = offset + 1 + data[offset]
                values[index] = data[offset + 1 : end].decode("utf-8", "backslashreplace")
                if index == _CORRELATION_ID and values[index].encode() != data[offset + 1 : end]:
                    values[_CORRELATION_DATA] = data[offset + 1 : end]
            offset = end
    except _MALFORMED:
        values[_UNREADABLE] += ("what follows",)
    return size, Properties(*values)


@cache
def _present_indexes(flags: int) -> tuple[int, ...]:
    """Returns the indexes of the properties whose flags are set. The highest bit stands for the first property."""
    return tuple(index for index in range(_UNREADABLE) if flags >> (_UNREADABLE - 1 - index) & 1)


def parse_short_string(data: bytes, offset: int) -> tuple[str, int]:
    """Returns a short string, and the offset behind it."""
    end = offset + 1 + data[offset]
    return data[offset + 1 : end].decode("utf-8", "backslashreplace"), end


def list_types(field: bytes) -> str:
    """Returns the letter of each type in an encoded field, in their order. A table or a list precedes its values.

    Raises ValueError for a malformed field."""
    try:
        _, end = _parse_value(field, 0, 1)
    except _MALFORMED as error:
        raise ValueError("the field is malformed") from error
    if end != len(field):
        raise ValueError("the field has a wrong length")
    letters = field[:1].decode()
    offset = 5 if letters in ("F", "A") else end
    while offset < end:
        if field.startswith(b"F"):
            _, offset = parse_short_string(field, offset)
        _, value_end = _parse_value(field, offset, 1)
        letters += list_types(field[offset:value_end])
        offset = value_end
    return letters


def _parse_headers(data: bytes, offset: int, end: int) -> tuple[dict[str, Any], tuple[str, ...], dict[str, bytes]]:
    """Returns the headers that can be parsed, the names of the others, and `Properties.fields`."""
    headers: dict[str, Any] = {}
    unreadable: list[str] = []
    fields: dict[str, bytes] = {}
    while offset < end:
        name, offset = parse_short_string(data, offset)
        try:
            value, value_end = _parse_value(data, offset, 1)
            if data[offset] != _TEXT or ("\\" in value and value.encode() != data[offset + 5 : value_end]):
                fields[name] = data[offset:value_end]
            headers[name] = value
            offset = value_end
        except _MALFORMED:
            unreadable.append(name)
            if data[offset : offset + 1] not in (b"F", b"A"):
                break  # the size of the value is unknown, so the next header cannot be located
            offset += 5 + _LENGTH.unpack_from(data, offset + 1)[0]
    return headers, tuple(unreadable), fields


def _parse_value(data: bytes, offset: int, depth: int) -> tuple[Any, int]:
    """Returns a value of an AMQP field table or list, and the offset behind it. Raises one of _MALFORMED."""
    kind, offset = data[offset], offset + 1
    number = NUMBERS.get(kind)
    if number is not None:
        return number.unpack_from(data, offset)[0], offset + number.size
    if kind == ord("V"):
        return None, offset
    if kind == ord("D"):
        places, digits = _DECIMAL.unpack_from(data, offset)
        return f"{Decimal(digits).scaleb(-places):f}", offset + _DECIMAL.size
    begin = offset + 4
    end = begin + _LENGTH.unpack_from(data, offset)[0]
    if kind in b"Sx":
        return data[begin:end].decode("utf-8", "backslashreplace"), end
    if kind not in b"FA" or depth == MAX_DEPTH:
        raise ValueError(chr(kind))
    parse_items = _parse_fields if kind == ord("F") else _parse_list
    return parse_items(data, begin, end, depth + 1), end


def _parse_fields(data: bytes, offset: int, end: int, depth: int) -> dict[str, Any]:
    fields: dict[str, Any] = {}
    while offset < end:
        name, offset = parse_short_string(data, offset)
        fields[name], offset = _parse_value(data, offset, depth)
    return fields


def _parse_list(data: bytes, offset: int, end: int, depth: int) -> list[Any]:
    values: list[Any] = []
    while offset < end:
        value, offset = _parse_value(data, offset, depth)
        values.append(value)
    return values
