"""Reads MessagePack into a plain tree without loss. Keys must be unique texts. Errors name the byte and the field."""

import struct
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from io import BytesIO
from math import isfinite
from typing import Any, Final, Protocol

from esb import DecodeError, spell_moment

MAX_VALUE_BYTES: Final = 64_000_000
"""Bytes that a text, or an item of a stream, may have."""

_MAX_INT64: Final = 2**63 - 1
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_CONSTANTS: Final[frozendict[int, Any]] = frozendict({0xC0: None, 0xC2: False, 0xC3: True})
_NUMBER_FORMATS: Final = (
    ("bytes", "BHI"),
    ("extension", "BHI"),
    ("number", "fdBHIQbhiq"),
    ("fixed", "BBBBB"),
    ("text", "BHI"),
    ("list", "HI"),
    ("map", "HI"),
)
"""The kinds of values that the tags from 0xC4 on begin. A letter is the `struct` format of the number after one tag."""

_FORMAT_OF_TAG: Final = {
    0xC4 + place: (kind, struct.Struct(f">{form}"))
    for place, (kind, form) in enumerate((kind, form) for kind, forms in _NUMBER_FORMATS for form in forms)
}


class Readable(Protocol):
    """A file, as far as `ValueStream` needs it."""

    def read(self, size: int, /) -> bytes: ...


class Fault(Exception):
    """An invalid value. `keys` are the keys and indexes that lead to it, the innermost first."""

    def __init__(self, code: str, message: str) -> None:
        super().__init__(message)
        self.code = code
        self.keys: list[str] = []


class ValueStream:
    """Reads the values of a stream one after another. `offset` is the number of bytes read."""

    def __init__(self, file: Readable, offset: int = 0) -> None:
        self._file = file
        self._ahead = b""
        self._recorded: list[bytes] | None = None
        self.offset = offset

    def read_bytes(self, size: int) -> bytes:
        """Reads exactly `size` bytes. Raises Fault when there are fewer."""
        if size > MAX_VALUE_BYTES:
            raise Fault("M215", f"a value has over {MAX_VALUE_BYTES // 1_000_000} MB")
        data = self._file.read(size)
        if self._ahead and size:
            data, self._ahead = self._ahead + data[: size - 1], data[size - 1 :]
        self.offset += len(data)
        if self._recorded is not None:
            self._recorded.append(data)
        if len(data) < size:
            raise Fault("M210", "not MessagePack: it ends in the middle of a value")
        return data

    def is_at_end(self) -> bool:
        """Whether the stream has ended. Reads one byte ahead."""
        self._ahead = self._ahead or self._file.read(1)
        return not self._ahead

    def read_head(self) -> tuple[str, Any]:
        """Reads the beginning of the next value, and returns its kind and length. For a number, a boolean or null it
        returns "value" and the value itself.
        """
        tag = self.read_bytes(1)[0]
        if tag < 0x80 or tag >= 0xE0:
            return "value", tag if tag < 0x80 else tag - 256
        if tag < 0xC0:
            return ("text", tag & 31) if tag >= 0xA0 else ("list", tag & 15) if tag >= 0x90 else ("map", tag & 15)
        if tag in _CONSTANTS:
            return "value", _CONSTANTS[tag]
        if tag == 0xC1:
            raise Fault("M210", "not MessagePack: the byte 0xC1 begins nothing")
        kind, form = _FORMAT_OF_TAG[tag]
        if kind == "fixed":
            return "extension", 1 << (tag - 0xD4)
        value = form.unpack(self.read_bytes(form.size))[0]
        return ("value", value) if kind == "number" else (kind, value)

    def read_raw(self) -> bytes:
        """Reads the next value with everything in it, and returns its bytes without decoding them."""
        self._recorded = []
        start = self.offset
        pending = 1
        while pending:
            kind, value = self.read_head()
            pending -= 1
            if kind in ("list", "map"):
                pending += value * (2 if kind == "map" else 1)
            elif kind != "value":
                self.read_bytes(value + (kind == "extension"))
            if self.offset - start > MAX_VALUE_BYTES:
                raise Fault("M215", f"an item has over {MAX_VALUE_BYTES // 1_000_000} MB")
        raw, self._recorded = b"".join(self._recorded), None
        return raw


class Reader:
    """Reads whole MessagePack documents. Raises only DecodeError, for any bytes."""

    def __init__(self, depth: int) -> None:
        self._depth = depth

    def read(self, body: bytes, offset: int = 0) -> Any:
        """The tree of one document. `offset` is its position in the whole input, for errors."""
        stream = ValueStream(BytesIO(body), offset)

        def whole() -> Any:
            tree = self._read_value(stream, self._depth)
            if not stream.is_at_end():
                raise Fault("M210", "there are bytes behind the document. For several documents, write many = true")
            return tree

        return with_location(stream, whole)

    def read_all(self, body: bytes) -> Iterator[Any]:
        """Yields the trees of documents that follow each other."""
        stream = ValueStream(BytesIO(body))
        while not stream.is_at_end():
            yield with_location(stream, lambda: self._read_value(stream, self._depth))

    def _read_value(self, stream: ValueStream, depth: int) -> Any:
        kind, value = stream.read_head()
        match kind:
            case "value":
                return _exact_number(value) if type(value) is not bool and value is not None else value
            case "text":
                return _decode_text(stream.read_bytes(value))
            case "bytes":
                return stream.read_bytes(value)
            case "extension":
                return _read_timestamp(stream.read_bytes(1)[0], stream.read_bytes(value))
        if not depth:
            raise Fault("M214", f"nested deeper than {self._depth} levels (option depth)")
        return self._read_list(stream, value, depth - 1) if kind == "list" else self._read_map(stream, value, depth - 1)

    def _read_list(self, stream: ValueStream, count: int, depth: int) -> list[Any]:
        items: list[Any] = []
        try:
            for _ in range(count):
                # on a fault, the length of `items` is its index
                items.append(self._read_value(stream, depth))  # noqa: PERF401
        except Fault as fault:
            fault.keys.append(f"[{len(items)}]")
            raise
        return items

    def _read_map(self, stream: ValueStream, count: int, depth: int) -> dict[str, Any]:
        fields: dict[str, Any] = {}
        for _ in range(count):
            key = read_key(stream)
            if key in fields:
                raise Fault("M211", f'the key "{key[:40]}" occurs twice')
            try:
                fields[key] = self._read_value(stream, depth)
            except Fault as fault:
                fault.keys.append(f".{key}")
                raise
        return fields


def with_location(stream: ValueStream, read: Callable[[], Any]) -> Any:
    """Calls `read`, and converts a Fault into a DecodeError with the byte and the field path."""
    try:
        return read()
    except Fault as fault:
        place = f"body{''.join(reversed(fault.keys))}" if fault.keys else ""
        message = f"{fault} (byte {stream.offset})"
        raise DecodeError(message, code=fault.code, offset=stream.offset, place=place) from None


def read_key(stream: ValueStream) -> str:
    """The next key of a map. Raises Fault when it is not a text."""
    kind, value = stream.read_head()
    if kind != "text":
        shown = f"{value!r:.40}" if kind == "value" else kind
        raise Fault("M224", f"a key is not a string: {shown}")
    return _decode_text(stream.read_bytes(value))


def _decode_text(data: bytes) -> str:
    try:
        return data.decode()
    except UnicodeDecodeError:
        raise Fault("M213", "a string is not UTF-8") from None


def _exact_number(value: int | float) -> int | Decimal:
    """Converts a fraction to a Decimal with its shortest digits, and a whole number over 63 bits to a Decimal."""
    if isinstance(value, int):
        return value if value <= _MAX_INT64 else Decimal(value)
    if not isfinite(value):
        raise Fault("M212", f"{value} is no number")
    return Decimal(repr(value))


def _read_timestamp(kind: int, data: bytes) -> str:
    """Converts a timestamp extension to the text that JSON would have. Raises Fault for other extensions."""
    if kind != 0xFF or len(data) not in (4, 8, 12):
        raise Fault(
            "M210",
            f"an extension of type {kind - 256 if kind > 127 else kind} cannot be read, "
            "because only timestamps are supported",
        )
    if len(data) == 12:
        nanoseconds, seconds = struct.unpack(">Iq", data)
    else:
        both = int.from_bytes(data, "big")
        nanoseconds, seconds = (both >> 34, both & (2**34 - 1)) if len(data) == 8 else (0, both)
    if nanoseconds >= 10**9:
        raise Fault("M210", "a timestamp has more than a second in its fraction")
    try:
        moment = spell_moment(_EPOCH + timedelta(seconds=seconds))
    except OverflowError:
        raise Fault("M210", "a timestamp is outside of the years 1 to 9999") from None
    return f"{moment[:-1]}.{nanoseconds:09}".rstrip("0") + "Z" if nanoseconds else moment
