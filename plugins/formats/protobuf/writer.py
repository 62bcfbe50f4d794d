"""Writes a tree as a message. A value that its field cannot hold exactly is refused."""

import re
from collections.abc import Mapping
from datetime import date, datetime, time, timedelta, tzinfo
from decimal import Decimal
from typing import Any, Final, NoReturn

from esb_plugins.formats.binary_numbers import shortest_single, to_single
from esb_plugins.formats.protobuf import connect_messages, scalars
from esb_plugins.formats.protobuf.wire import MAX_DEPTH
from esb_plugins.formats.value_forms import ValueForms
from google.protobuf import message_factory
from google.protobuf.descriptor import FieldDescriptor as Field
from msgspec import Struct

from esb import EncodeError, spell_moment

_RANGES: Final = {
    Field.CPPTYPE_INT32: (-(2**31), 2**31),
    Field.CPPTYPE_INT64: (-(2**63), 2**63),
    Field.CPPTYPE_UINT32: (0, 2**32),
    Field.CPPTYPE_UINT64: (0, 2**64),
}
_SURROGATE: Final = re.compile(r"[\ud800-\udfff]")
_WHOLE_NUMBER: Final = re.compile(r"0|-?[1-9][0-9]{0,19}")


class Writing(Struct, frozen=True):
    """The settings with which a step writes Protobuf. A day that is written as a timestamp begins in `zone`."""

    zone: tzinfo
    forms: ValueForms


def write_message(message_type: Any, tree: Any, writing: Writing) -> bytes:
    """Encodes a tree as a Protobuf message.

    The same tree gives the same bytes. Raises EncodeError with the field path.
    """
    message = message_factory.GetMessageClass(message_type)()
    _fill(message, tree, "body", MAX_DEPTH, writing)
    if not message.IsInitialized():
        place = f"body.{message.FindInitializationErrors()[0]}"
        raise EncodeError("the field is missing, and the schema requires it", code="M228", place=place)
    record: bytes = message.SerializeToString(deterministic=True)
    return record


def _fill(message: Any, value: Any, place: str, depth: int, writing: Writing) -> None:
    """Sets the fields of a message from a value of the tree. Well-known types take a single value."""
    if depth <= 0:
        raise EncodeError(f"over {MAX_DEPTH} levels of messages", place=place)
    message.SetInParent()
    message_type = message.DESCRIPTOR
    name = message_type.full_name
    if name in (scalars.TIMESTAMP, scalars.DURATION):
        _fill_time(message, datetime.combine(value, time(), writing.zone) if type(value) is date else value, place)
    elif name == scalars.VALUE:
        _fill_any_value(message, value, place, depth, writing)
    elif name in scalars.WRAPPERS or name in (scalars.STRUCT, scalars.LIST):
        _set(message, message_type.fields[0], value, place, depth, writing)
    elif type(value) is date and set(message_type.fields_by_name) == {"year", "month", "day"}:  # google.type.Date
        _fill_fields(message, {"year": value.year, "month": value.month, "day": value.day}, place, depth, writing)
    elif isinstance(value, Mapping):
        _fill_fields(message, value, place, depth, writing)
    elif (to_fields := connect_messages.writer_of(message_type)) is not None:
        try:
            fields = to_fields(value)
        except ValueError, TypeError:
            _refuse(f"a value of {name}", value, place)
        _fill_fields(message, fields, place, depth, writing)
    else:
        _refuse(f"the message {name}", value, place)


def _fill_fields(message: Any, tree: Mapping[Any, Any], place: str, depth: int, writing: Writing) -> None:
    fields = message.DESCRIPTOR.fields_by_name
    for key, value in tree.items():
        field = fields.get(key) if isinstance(key, str) and key.isidentifier() else None
        if field is None:
            written = next((one.name for one in fields.values() if one.json_name == key), None)
            hint = f". In the schema its name is {written}" if written else ""
            raise EncodeError(f"the schema has no field {key!r:.40}{hint}", code="M228", place=place)
        here = f"{place}.{key}"
        if value is None and field.has_presence:
            continue
        if value is None:
            text = "null would be read as 0 or as empty. Leave the field out, or declare it optional"
            raise EncodeError(text, code="M389", place=here)
        if field.containing_oneof is not None:
            other = message.WhichOneof(field.containing_oneof.name)
            if other:
                text = f"only one field of {field.containing_oneof.name} may have a value, and {other} has one"
                raise EncodeError(text, code="M389", place=here)
        _set(message, field, value, here, depth, writing)


def _set(message: Any, field: Any, value: Any, place: str, depth: int, writing: Writing) -> None:
    inner = field.message_type
    if inner is not None and inner.GetOptions().map_entry:
        _fill_map(getattr(message, field.name), inner, value, place, depth - 1, writing)
    elif field.is_repeated:
        if not isinstance(value, (list, tuple)):
            _refuse("a list", value, place)
        items = getattr(message, field.name)
        for index, item in enumerate(value):
            if inner is None:
                items.append(_to_scalar(field, item, f"{place}[{index}]", writing))
            else:
                _fill(items.add(), item, f"{place}[{index}]", depth - 1, writing)
    elif inner is None:
        setattr(message, field.name, _to_scalar(field, value, place, writing))
    else:
        _fill(getattr(message, field.name), value, place, depth - 1, writing)


def _fill_map(entries: Any, entry_type: Any, tree: Any, place: str, depth: int, writing: Writing) -> None:
    if not isinstance(tree, Mapping):
        _refuse("a map", tree, place)
    key_field = entry_type.fields_by_name["key"]
    value_field = entry_type.fields_by_name["value"]
    for name, value in tree.items():
        here = f"{place}.{name}"
        key = name
        if key_field.type != Field.TYPE_STRING and isinstance(name, str):
            key = int(name) if _WHOLE_NUMBER.fullmatch(name) else {"true": True, "false": False}.get(name, name)
        key = _to_scalar(key_field, key, here, writing)
        if key in entries:
            raise EncodeError("the map has this key twice", code="M389", place=here)
        if value_field.message_type is None:
            entries[key] = _to_scalar(value_field, value, here, writing)
        else:
            _fill(entries[key], value, here, depth - 1, writing)


def _fill_time(message: Any, value: Any, place: str) -> None:
    is_moment = message.DESCRIPTOR.full_name == scalars.TIMESTAMP
    try:
        message.seconds, message.nanos = (scalars.read_timestamp if is_moment else scalars.read_duration)(value)
    except ValueError, OverflowError:
        _refuse("a time with its offset" if is_moment else 'a duration such as "1.5s"', value, place)


def _fill_any_value(message: Any, value: Any, place: str, depth: int, writing: Writing) -> None:
    if value is None:
        message.null_value = 0
        return
    kinds = ((bool, "bool"), ((int, float, Decimal), "number"), (Mapping, "struct"), ((list, tuple), "list"))
    kind = next((name for types, name in kinds if isinstance(value, types)), "string")
    _set(message, message.DESCRIPTOR.fields_by_name[f"{kind}_value"], value, place, depth, writing)


def _to_scalar(field: Any, value: Any, place: str, writing: Writing) -> Any:
    kind = field.cpp_type
    if kind in _RANGES:
        return _to_whole(value, *_RANGES[kind], place)
    if kind in (Field.CPPTYPE_DOUBLE, Field.CPPTYPE_FLOAT):
        return _to_float(value, place, is_single=kind == Field.CPPTYPE_FLOAT)
    if kind == Field.CPPTYPE_ENUM:
        return _to_enum(field.enum_type, value, place)
    if kind == Field.CPPTYPE_BOOL:
        return value if isinstance(value, bool) else _refuse("true or false", value, place)
    if field.type == Field.TYPE_BYTES:
        value = writing.forms.to_bytes(value, place)
        return value if isinstance(value, bytes) else _refuse("bytes", value, place)
    text = spell_moment(value) if isinstance(value, (date, timedelta)) else value
    if not isinstance(text, str):
        _refuse("a string", value, place)
    return (
        text
        if text.isascii() or not _SURROGATE.search(text)
        else _refuse("a string of complete characters", text, place)
    )


def _is_number(value: Any) -> bool:
    return isinstance(value, (int, float, Decimal)) and not isinstance(value, bool) and Decimal(value).is_finite()


def _to_whole(value: Any, lowest: int, limit: int, place: str) -> int:
    if not (type(value) is int or _is_number(value)) or not lowest <= value < limit or value != int(value):
        _refuse(f"an integer from {lowest} to {limit - 1}", value, place)
    return int(value)


def _to_float(value: Any, place: str, *, is_single: bool) -> float:
    if not _is_number(value):
        _refuse("a number", value, place)
    number = float(Decimal(value)) or 0.0  # zero has no sign
    stored = to_single(number) if is_single else number
    shown = shortest_single(stored) if is_single else number
    if value not in (stored, shown, Decimal(repr(stored)), Decimal(repr(shown))):
        raise EncodeError(
            f"a {'float' if is_single else 'double'} cannot hold this number exactly. "
            "Round it, or give the field another type",
            code="M226",
            place=place,
        )
    return number


def _to_enum(enum: Any, value: Any, place: str) -> int:
    """Returns the number of an enum's value, given by name or by number. Only an open enum takes a number that it does
    not declare. Raises EncodeError.
    """
    if isinstance(value, str) and value.isidentifier() and value in enum.values_by_name:
        return int(enum.values_by_name[value].number)
    if type(value) is int and -(2**31) <= value < 2**31 and (not enum.is_closed or value in enum.values_by_number):
        return value
    return _refuse(f"one of {', '.join(list(enum.values_by_name)[:20])}", value, place)


def _refuse(wanted: str, value: Any, place: str) -> NoReturn:
    given = "this string" if isinstance(value, str) else "this number" if _is_number(value) else type(value).__name__
    raise EncodeError(f"{wanted} belongs here, not {'null' if value is None else given}", code="M389", place=place)
