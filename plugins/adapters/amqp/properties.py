"""Encodes and parses the properties and headers of a message (AMQP 0-9-1, 4.2.5.5 and 4.2.6.1).

The parser accepts malformed values. Client libraries close their connection when a header name is in Latin-1 or a
timestamp in nanoseconds; the broker then redelivers the same message, which blocks the queue for ever.
"""

from __future__ import annotations

import struct
from collections.abc import Mapping
from decimal import Decimal
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import replace

MAX_DEPTH: Final = 32
"""Maximum nesting of tables and lists; a header that is nested deeper is dropped."""
MAX_SHORT_BYTES: Final = 255
"""Maximum size of a property and of a header name."""

_HEADER_PREFIX: Final = struct.Struct(">HHQH")
_LENGTH: Final = struct.Struct(">I")
_LONG: Final = struct.Struct(">Q")
_DECIMAL: Final = struct.Struct(">Bi")
_NUMBERS: Final = {
    ord(kind): struct.Struct(f">{form}") for kind, form in zip("tbBsuIilLfdT", "?bBhHiIqqfdQ", strict=True)
}
_BASIC_CLASS: Final = 60
_MALFORMED = (struct.error, IndexError, ValueError)


class Properties(Struct, frozen=True):
    """The properties of a message. Bytes that are not UTF-8 become `\\xNN`, so that different names stay different.
    `timestamp` is the number as it was sent; `unreadable` has the names of headers that could not be parsed."""

    content_type: str = ""
    content_encoding: str = ""
    headers: Mapping[str, Any] = {}
    delivery_mode: int | None = None
    priority: int | None = None
    correlation_id: str = ""
    reply_to: str = ""
    expiration: str = ""
    message_id: str = ""
    timestamp: int | None = None
    type: str = ""
    unreadable: tuple[str, ...] = ()


_FIELDS: Final = [(0x8000 >> place, name) for place, name in enumerate(Properties.__struct_fields__[:-1])]
"""The flag of each property, in the order in which they are encoded."""
_FLAGS: Final = {name: flag for flag, name in _FIELDS}


class TooLong(ValueError):
    """A property or a header name exceeds MAX_SHORT_BYTES."""


def parse_content_header(data: bytes) -> tuple[int, Properties]:
    """Parses a content header. Returns the size of the body, and the properties up to the first malformed one."""
    _, _, size, flags = _HEADER_PREFIX.unpack_from(data)
    fields: dict[str, Any] = {}
    at = _HEADER_PREFIX.size
    try:
        for flag, name in _FIELDS:
            if flags & flag:
                fields[name], at = _parse_property(data, at, name, fields)
    except _MALFORMED:
        fields["unreadable"] = (*fields.get("unreadable", ()), "what follows")
    return size, Properties(**fields)


def _parse_property(data: bytes, at: int, name: str, fields: dict[str, Any]) -> tuple[Any, int]:
    match name:
        case "headers":
            end = at + 4 + _LENGTH.unpack_from(data, at)[0]
            headers, fields["unreadable"] = _parse_headers(data, at + 4, end)
            return headers, end
        case "delivery_mode" | "priority":
            return data[at], at + 1
        case "timestamp":
            return _LONG.unpack_from(data, at)[0], at + 8
        case _:
            return parse_short_string(data, at)


def parse_short_string(data: bytes, at: int) -> tuple[str, int]:
    """Returns a short string, and the offset behind it."""
    end = at + 1 + data[at]
    return data[at + 1 : end].decode("utf-8", "backslashreplace"), end


def _parse_headers(data: bytes, at: int, end: int) -> tuple[dict[str, Any], tuple[str, ...]]:
    """Returns the headers that can be parsed, and the names of the others."""
    headers: dict[str, Any] = {}
    unreadable: list[str] = []
    while at < end:
        name, at = parse_short_string(data, at)
        try:
            headers[name], at = _parse_value(data, at, 1)
        except _MALFORMED:
            unreadable.append(name)
            if data[at : at + 1] not in (b"F", b"A"):
                break  # the size of the value is unknown, so the next header cannot be located
            at += 5 + _LENGTH.unpack_from(data, at + 1)[0]
    return headers, tuple(unreadable)


def _parse_value(data: bytes, at: int, depth: int) -> tuple[Any, int]:
    """Returns a value of a table or list, and the offset behind it. Raises one of _MALFORMED."""
    kind, at = data[at], at + 1
    number = _NUMBERS.get(kind)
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
    return (_parse_table if kind == ord("F") else _parse_list)(data, begin, end, depth + 1), end


def _parse_table(data: bytes, at: int, end: int, depth: int) -> dict[str, Any]:
    table: dict[str, Any] = {}
    while at < end:
        name, at = parse_short_string(data, at)
        table[name], at = _parse_value(data, at, depth)
    return table


def _parse_list(data: bytes, at: int, end: int, depth: int) -> list[Any]:
    values: list[Any] = []
    while at < end:
        value, at = _parse_value(data, at, depth)
        values.append(value)
    return values


def encode_content_header(size: int, properties: Properties) -> bytes:
    """Encodes a content header for a body of this size. All header values must be strings. Raises TooLong."""
    flags, parts = 0, []
    for flag, name in _FIELDS:
        value = getattr(properties, name)
        if value is None or value in ("", {}):
            continue
        flags |= flag
        if name == "headers":
            parts.append(_encode_headers(value))
        elif name == "timestamp":
            parts.append(_LONG.pack(value))
        else:
            parts.append(bytes((value,)) if isinstance(value, int) else encode_short_string(name, value))
    return _HEADER_PREFIX.pack(_BASIC_CLASS, 0, size, flags) + b"".join(parts)


class HeaderPattern:
    """The content header of messages that differ only in size, id and time. Raises TooLong."""

    def __init__(self, properties: Properties) -> None:
        before = encode_content_header(0, replace(properties, message_id="", timestamp=None, type=""))
        flags = _HEADER_PREFIX.unpack_from(before)[3] | _FLAGS["message_id"] | _FLAGS["timestamp"]
        self._flags = flags | (_FLAGS["type"] if properties.type else 0)
        self._before = before[_HEADER_PREFIX.size :]
        self._after = encode_short_string("type", properties.type) if properties.type else b""

    def encode(self, size: int, message_id: str, timestamp: int) -> bytes:
        """Encodes the header of one message. Raises TooLong."""
        prefix = _HEADER_PREFIX.pack(_BASIC_CLASS, 0, size, self._flags)
        encoded_id = encode_short_string("message_id", message_id)
        return b"".join((prefix, self._before, encoded_id, _LONG.pack(timestamp), self._after))


def encode_short_string(name: str, value: str) -> bytes:
    """Encodes a short string with its length. Raises TooLong, with `name` in the text."""
    data = value.encode("utf-8", "backslashreplace")
    if len(data) > MAX_SHORT_BYTES:
        raise TooLong(f'{name} "{value[:60]}..." has over {MAX_SHORT_BYTES} bytes')
    return len(data).to_bytes() + data


def _encode_headers(headers: Mapping[str, str]) -> bytes:
    parts = []
    for name, value in headers.items():
        data = value.encode("utf-8", "backslashreplace")
        parts.append(b"".join((encode_short_string("the header's name", name), b"S", _LENGTH.pack(len(data)), data)))
    encoded = b"".join(parts)
    return _LENGTH.pack(len(encoded)) + encoded
