"""Walks the bytes of a message, to find the values that the library drops or cuts off without an error."""

from contextlib import suppress
from typing import Any, Final

from google.protobuf.descriptor import FieldDescriptor as Field

from esb import DecodeError

MAX_DEPTH: Final = 100
"""Levels of messages. The libraries of readers refuse more."""
_VARINT, _FIXED_64, _SIZED, _GROUP, _GROUP_END, _FIXED_32 = range(6)
_WIRE_TYPES: Final = {
    **dict.fromkeys((Field.TYPE_DOUBLE, Field.TYPE_FIXED64, Field.TYPE_SFIXED64), _FIXED_64),
    **dict.fromkeys((Field.TYPE_FLOAT, Field.TYPE_FIXED32, Field.TYPE_SFIXED32), _FIXED_32),
    **dict.fromkeys((Field.TYPE_STRING, Field.TYPE_BYTES, Field.TYPE_MESSAGE), _SIZED),
    Field.TYPE_GROUP: _GROUP,
}
_UNSIGNED_LIMITS: Final = frozendict({Field.TYPE_BOOL: 2, Field.TYPE_UINT32: 2**32, Field.TYPE_SINT32: 2**32})


def read_varint(data: bytes, at: int, end: int) -> tuple[int, int]:
    """Reads the varint at `at`, and returns its value and the offset behind it. Raises DecodeError."""
    value = 0
    for count, byte in enumerate(data[at : min(at + 10, end)]):
        value |= (byte & 127) << 7 * count
        if byte < 128:
            return value, at + count + 1
    raise DecodeError(f"it ends in the middle of a number (byte {at})", offset=at)


class _TooDeep(Exception):
    """The message has more levels than the library reads."""


def check_depth(message_type: Any, data: bytes, start: int) -> None:
    """Raises DecodeError if too deep nesting is the reason why the library has refused these bytes."""
    try:
        with suppress(DecodeError):
            LossFinder(data, is_strict=False, allows_repeats=True).check(message_type, start, len(data), "body")
    except _TooDeep:
        raise DecodeError(f"the message has over {MAX_DEPTH} levels", code="M214", offset=start) from None


class LossFinder:
    """Finds the values in a message's bytes that the Protobuf library has silently dropped or cut off.

    Without `is_strict`, a field that the schema lacks may be dropped. With `allows_repeats`, a single field may come
    again, although the library keeps only its last value.
    """

    def __init__(self, data: bytes, *, is_strict: bool, allows_repeats: bool = False) -> None:
        self._allows_repeats = allows_repeats
        self._depth = 0
        self._data = data
        self._is_strict = is_strict

    def check(self, message_type: Any, at: int, end: int, place: str) -> int:
        """Checks the fields up to `end`, or to the end of their group. Returns the offset behind them. `message_type`
        is None within an unknown group. Raises DecodeError."""
        if self._depth > MAX_DEPTH:
            raise _TooDeep
        self._depth += 1
        seen: set[Any] = set()
        while at < end:
            start = at
            tag, at = read_varint(self._data, at, end)
            number = tag >> 3
            wire_type = tag & 7
            if wire_type == _GROUP_END:
                break
            field = None if message_type is None else message_type.fields_by_number.get(number)
            if field is None and self._is_strict:
                text = (
                    f"{message_type.full_name} has no field {number} (byte {start}). "
                    "The sender has another type of message, or a newer schema"
                )
                raise DecodeError(
                    f'{text}. To drop such fields, write unknown = "ignore"', code="M923", offset=start, place=place
                )
            at = self._check_value(field, wire_type, at, end, place if field is None else f"{place}.{field.name}")
            if field is not None and not field.is_repeated:
                single = field.containing_oneof or field
                if single in seen and not self._allows_repeats:
                    text = f"{single.name} comes twice (byte {start}). The body seems to hold two messages"
                    raise DecodeError(text, offset=start, place=place)
                seen.add(single)
        self._depth -= 1
        return at

    def _check_value(self, field: Any, wire_type: int, at: int, end: int, place: str) -> int:
        declared = wire_type if field is None else _WIRE_TYPES.get(field.type, _VARINT)
        is_packed = declared not in (wire_type, _GROUP) and wire_type == _SIZED and field.is_repeated
        if declared != wire_type and not is_packed:
            text = f"field {field.number} has another type than in the schema (byte {at})"
            raise DecodeError(text, code="M923", offset=at, place=place)
        if wire_type == _VARINT:
            return self._check_number(field, at, end, place)
        if wire_type == _GROUP:
            return self.check(field and field.message_type, at, end, place)
        if wire_type != _SIZED:
            return at + (8 if wire_type == _FIXED_64 else 4)
        size, at = read_varint(self._data, at, end)
        end = at + size
        if field is not None and field.type == Field.TYPE_MESSAGE:
            self.check(field.message_type, at, end, place)
        while is_packed and declared == _VARINT and at < end:
            at = self._check_number(field, at, end, place)
        return end

    def _check_number(self, field: Any, at: int, end: int, place: str) -> int:
        value, after = read_varint(self._data, at, end)
        if field is None:
            return after
        if field.type in (Field.TYPE_INT32, Field.TYPE_ENUM):
            value = value - 2**64 if value >= 2**63 else value
            fits = -(2**31) <= value < 2**31
        else:
            fits = value < _UNSIGNED_LIMITS.get(field.type, 2**64)
        if not fits:
            raise DecodeError(f"the number is too large for its field (byte {at})", code="M923", offset=at, place=place)
        if field.enum_type is not None and field.enum_type.is_closed and value not in field.enum_type.values_by_number:
            raise DecodeError(f"{field.enum_type.full_name} has no value {value}", code="M923", offset=at, place=place)
        return after
