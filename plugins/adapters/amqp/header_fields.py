"""Keeps the types of headers for `pass_headers`: converts from and to the fields of a table (AMQP 0-9-1, 4.2.5.5)."""

from __future__ import annotations

import struct
from decimal import Decimal
from typing import Any, Final

import msgspec
from esb_plugins.adapters.amqp.properties import MAX_SHORT_BYTES, TooLong, encode_short_string
from esb_plugins.adapters.amqp.property_parser import MAX_DEPTH, NUMBERS
from esb_plugins.adapters.broker_headers import as_bytes

from esb import HeaderType, PassedHeader

_BROKER_HEADERS: Final = (
    "x-death",
    "x-first-death-",
    "x-last-death-",
    "x-delivery-count",
    "x-acquired-count",
    "x-stream-offset",
)
_TYPES: Final = {
    **{kind: HeaderType("number", f"amqp:{chr(kind)}") for kind in b"bBsuIilLfdTD"},
    **{kind: HeaderType("json") for kind in b"FAV"},
    ord("t"): HeaderType("boolean"),
}
_decode_json = msgspec.json.Decoder().decode


def type_of(field: bytes, text: str, *, is_header: bool) -> HeaderType:
    """Returns the type of a received AMQP header field, with which a target can send the same value again.

    With `is_header` the message has the value as a header with this `text`. Otherwise the type carries the value
    itself.
    """
    if (known_type := _TYPES.get(field[0])) is not None:
        return known_type if is_header else HeaderType(known_type.kind, known_type.native, text)
    native = f"amqp:{chr(field[0])}"
    data = field[5:]
    is_exact = is_header and PassedHeader("", text, "escaped bytes").data == data
    return HeaderType("escaped bytes", native) if is_exact else as_bytes(data, native)


def refusal(header: PassedHeader) -> str:
    """Returns the reason why a header must not be sent, or "" if it may."""
    if header.name in ("CC", "BCC"):
        return "RabbitMQ would take it for more routing keys"
    if header.name.startswith(_BROKER_HEADERS):
        return "it belongs to the broker"
    is_long = len(header.name.encode("utf-8", "backslashreplace")) > MAX_SHORT_BYTES
    return f"its name has over {MAX_SHORT_BYTES} bytes" if is_long else ""


def encode_field(header: PassedHeader) -> bytes:
    """Encodes the value of a header with its type. A value that fits no type of AMQP is sent as a text."""
    native = header.native.removeprefix("amqp:")
    try:
        if header.kind == "number":
            return _encode_number(header.text, native)
        if header.kind in ("boolean", "json"):
            return _encode_value(_decode_json(header.text), 1)
    except (ValueError, ArithmeticError, struct.error, msgspec.DecodeError, TooLong):
        pass
    return _encode_sized(b"x" if "bytes" in header.kind and native != "S" else b"S", header.data)


def _encode_number(text: str, native: str) -> bytes:
    """Encodes a number in its `native` type, if it still fits there. Raises ValueError or struct.error."""
    if native in ("f", "d"):
        return native.encode() + NUMBERS[ord(native)].pack(float(text))
    if text.lstrip("+-").isdecimal() and native != "D":
        try:
            return native.encode() + NUMBERS[ord(native)].pack(int(text))
        except (TypeError, KeyError, struct.error):
            return _encode_value(int(text), 1)
    number = Decimal(text)
    places = max(0, -int(number.as_tuple().exponent))
    return b"D" + struct.pack(">Bi", places, int(number.scaleb(places)))


def _encode_value(value: Any, depth: int) -> bytes:
    """Encodes a value of JSON as a field. Raises ValueError if it is nested too deeply."""
    if depth > MAX_DEPTH:
        raise ValueError("it is nested too deeply")
    if isinstance(value, dict):
        fields = (encode_short_string("a name", name) + _encode_value(item, depth + 1) for name, item in value.items())
        return _encode_sized(b"F", b"".join(fields))
    if isinstance(value, list):
        return _encode_sized(b"A", b"".join(_encode_value(item, depth + 1) for item in value))
    if value is None or isinstance(value, str):
        return b"V" if value is None else _encode_sized(b"S", value.encode())
    is_small = -(2**31) <= value < 2**31
    if isinstance(value, bool):
        kind = b"t"
    elif isinstance(value, float):
        kind = b"d"
    else:
        kind = b"I" if is_small else b"l"
    return kind + NUMBERS[kind[0]].pack(value)


def _encode_sized(kind: bytes, data: bytes) -> bytes:
    """Encodes a field that consists of its type, its length and its bytes."""
    return kind + len(data).to_bytes(4) + data
