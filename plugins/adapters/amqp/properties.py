"""The properties and headers of a message, and their encoding (AMQP 0-9-1, 4.2.5.5 and 4.2.6.1)."""

import struct
from collections.abc import Callable, Mapping
from functools import lru_cache
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import astuple, replace

MAX_SHORT_BYTES: Final = 255
"""Maximum size of a property and of a header name."""

_HEADER_PREFIX: Final = struct.Struct(">HHQH")
_LENGTH: Final = struct.Struct(">I")
_LONG: Final = struct.Struct(">Q")
_BASIC_CLASS: Final = 60


class Properties(Struct, frozen=True):
    """The properties of a message. Bytes that are not UTF-8 become `\\xNN`, so that different names stay different.
    `timestamp` is the number as it was sent; `unreadable` has the names of headers that could not be parsed.
    `fields` has the encoded value of each received header that is no plain text. `correlation_data` has the bytes of a
    correlation id that is not UTF-8."""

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
    user_id: str = ""
    app_id: str = ""
    unreadable: tuple[str, ...] = ()
    fields: Mapping[str, bytes] = {}
    correlation_data: bytes = b""


_FIELDS: Final = [(0x8000 >> index, name) for index, name in enumerate(Properties.__struct_fields__[:-3])]
"""The flag of each property, in the order in which they are encoded."""
_FLAGS: Final = frozendict({name: flag for flag, name in _FIELDS})


class TooLong(ValueError):
    """A property or a header name exceeds MAX_SHORT_BYTES."""

    def __init__(self, name: str, value: str) -> None:
        super().__init__(f'{name} "{value[:60]}..." has over {MAX_SHORT_BYTES} bytes')


def encode_content_header(size: int, properties: Properties) -> bytes:
    """Encodes a content header for a body of this size. A header is a string, or an encoded field. Raises TooLong."""
    flags = 0
    parts = []
    for (flag, name), value in zip(_FIELDS, astuple(properties), strict=False):
        if not value and value != 0:
            continue
        flags |= flag
        if name == "headers":
            parts.append(_encode_headers(value))
        elif name == "correlation_id" and properties.correlation_data:
            parts.append(len(properties.correlation_data).to_bytes() + properties.correlation_data)
        elif name == "timestamp":
            parts.append(_LONG.pack(value))
        else:
            parts.append(bytes((value,)) if isinstance(value, int) else encode_short_string(name, value))
    return _HEADER_PREFIX.pack(_BASIC_CLASS, 0, size, flags) + b"".join(parts)


class HeaderPattern:
    """Encodes the content headers of messages that differ only in size, id and time.

    The other properties are encoded once. Raises TooLong."""

    def __init__(self, properties: Properties) -> None:
        before = encode_content_header(0, replace(properties, message_id="", timestamp=None, type=""))
        flags = _HEADER_PREFIX.unpack_from(before)[3] | _FLAGS["message_id"] | _FLAGS["timestamp"]
        self._flags = flags | (_FLAGS["type"] if properties.type else 0)
        self._before_id = before[_HEADER_PREFIX.size :]
        self._after_timestamp = encode_short_string("type", properties.type) if properties.type else b""

    def encode(self, size: int, message_id: str, timestamp: int) -> bytes:
        """Encodes the header of one message. Raises TooLong."""
        encoded_id = message_id.encode("utf-8", "backslashreplace")
        if len(encoded_id) > MAX_SHORT_BYTES:
            raise TooLong("message_id", message_id)
        before = self._before_id
        after = self._after_timestamp
        pack = _header_layout(len(before), len(encoded_id), len(after))
        return pack(_BASIC_CLASS, size, self._flags, before, encoded_id, timestamp, after)


@lru_cache(maxsize=256)
def _header_layout(before_bytes: int, id_bytes: int, after_bytes: int) -> Callable[..., bytes]:
    """Returns the function that packs a content header whose parts have these lengths."""
    return struct.Struct(f">H2xQH{before_bytes}s{id_bytes + 1}pQ{after_bytes}s").pack


def encode_short_string(name: str, value: str) -> bytes:
    """Encodes a short string with its length. Raises TooLong, with `name` in the text."""
    data = value.encode("utf-8", "backslashreplace")
    if len(data) > MAX_SHORT_BYTES:
        raise TooLong(name, value)
    return len(data).to_bytes() + data


def _encode_headers(headers: Mapping[str, str | bytes]) -> bytes:
    """Encodes the headers as a field table. A value in bytes is an encoded field already."""
    parts = []
    for name, value in headers.items():
        if isinstance(value, bytes):
            parts.append(encode_short_string("the header's name", name) + value)
            continue
        data = value.encode("utf-8", "backslashreplace")
        parts.append(b"".join((encode_short_string("the header's name", name), b"S", _LENGTH.pack(len(data)), data)))
    encoded = b"".join(parts)
    return _LENGTH.pack(len(encoded)) + encoded
