"""Keeps the types of headers for `pass_headers`: converts from and to the fields of a table (AMQP 0-9-1, 4.2.5.5)."""

import struct
from collections.abc import Iterator
from contextlib import suppress
from decimal import Decimal
from typing import Any, Final

import msgspec
from esb_plugins.adapters.amqp.properties import MAX_SHORT_BYTES, encode_short_string
from esb_plugins.adapters.amqp.property_parser import MAX_DEPTH, NUMBERS, list_types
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
_NUMBER_LETTERS: Final = frozenset("bBsuIilLfdT")
_TYPES: Final = {
    **{kind: HeaderType("number", f"amqp:{chr(kind)}") for kind in b"bBsuIilLfdTD"},
    ord("V"): HeaderType("json"),
    ord("t"): HeaderType("boolean"),
}
_WHOLE_FIELD: Final = "amqp:field"
"""The native type of a table or a list that JSON cannot spell exactly. Its bytes are the encoded field."""
_UNFIT: Final = (ValueError, TypeError, ArithmeticError, struct.error, msgspec.DecodeError)
_decode_json = msgspec.json.Decoder().decode


def type_of(field: bytes, text: str, *, is_header: bool) -> HeaderType:
    """Returns the type of a received AMQP header field, with which a target can send the same value again.

    With `is_header` the message has the value as a header with this `text`. Otherwise the type carries the value
    itself.
    """
    if field[0] in b"FA":
        return _type_of_nested(field, text, is_header=is_header)
    if (known_type := _TYPES.get(field[0])) is not None:
        return known_type if is_header else HeaderType(known_type.kind, known_type.native, text)
    native = f"amqp:{chr(field[0])}"
    data = field[5:]
    is_exact = is_header and PassedHeader("", text, "escaped bytes").data == data
    return HeaderType("escaped bytes", native) if is_exact else as_bytes(data, native)


def _type_of_nested(field: bytes, text: str, *, is_header: bool) -> HeaderType:
    """Returns the type of a table or a list. JSON has no times, bytes or sizes of numbers, so the native type has the
    letter of each value."""
    with suppress(ValueError):
        native = f"amqp:{list_types(field)}"
        if encode_field(PassedHeader("", text, "json", native)) == field:
            return HeaderType("json", native, None if is_header else text)
    return as_bytes(field, _WHOLE_FIELD)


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
    with suppress(*_UNFIT):
        if header.kind == "number":
            return _encode_number(header.text, native)
        if header.kind in ("boolean", "json"):
            return _encode_json(_decode_json(header.text), native)
        if header.native == _WHOLE_FIELD:
            list_types(header.data)  # a step may have changed it, and a malformed field ends the connection
            return header.data
    is_binary = "bytes" in header.kind and native != "S" and header.native != _WHOLE_FIELD
    return _encode_sized(b"x" if is_binary else b"S", header.data)


def _encode_json(value: Any, letters: str) -> bytes:
    """Encodes a value of JSON in the types of `list_types`, or in its own types if a step has changed its shape."""
    with suppress(*_UNFIT):
        remaining = iter(letters)
        field = _encode_typed(value, remaining, 1)
        if next(remaining, None) is None:
            return field
    return _encode_value(value, 1)


def _encode_typed(value: Any, letters: Iterator[str], depth: int) -> bytes:
    """Encodes a value of JSON in the type of the next letter. Raises one of _UNFIT if it does not have that type."""
    letter = next(letters, "")
    match letter, value:
        case "F", dict() if depth < MAX_DEPTH:
            fields = (
                encode_short_string("a name", name) + _encode_typed(item, letters, depth + 1)
                for name, item in value.items()
            )
            return _encode_sized(b"F", b"".join(fields))
        case "A", list() if depth < MAX_DEPTH:
            return _encode_sized(b"A", b"".join(_encode_typed(item, letters, depth + 1) for item in value))
        case "S" | "x", str():
            return _encode_sized(letter.encode(), PassedHeader("", value, "escaped bytes").data)
        case "D", str():
            return _encode_number(value, "D")
        case ("t", bool()) | ("V", None):
            return _encode_value(value, depth)
        case _, int() | float() if letter in _NUMBER_LETTERS and not isinstance(value, bool):
            return letter.encode() + NUMBERS[ord(letter)].pack(value)
    raise ValueError(f"the value does not have the type {letter}")


def _encode_number(text: str, native: str) -> bytes:
    """Encodes a number in its `native` type, if it still fits there. Raises ValueError or struct.error."""
    if native in ("f", "d"):
        return native.encode() + NUMBERS[ord(native)].pack(float(text))
    if text.lstrip("+-").isdecimal() and native != "D":
        try:
            return native.encode() + NUMBERS[ord(native)].pack(int(text))
        except TypeError, KeyError, struct.error:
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
