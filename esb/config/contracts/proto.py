"""Protobuf schemas as contracts: conversion to JSON Schema, and comparison by the numbers of the fields. The contract
is the first message of its file."""

from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, Final

from esb.config.contracts.schema_files import SchemaFolder
from esb.message.proto_compiler import compile_proto
from esb.message.schemas import SchemaFiles
from esb.plugin.extras import install_hint

_INT32, _INT64, _UINT32, _UINT64 = (
    {"type": "integer", "minimum": lowest, "maximum": limit - 1}
    for lowest, limit in ((-(2**31), 2**31), (-(2**63), 2**63), (0, 2**32), (0, 2**64))
)
_NUMBER = {"type": "number"}
_TEXT = {"type": "string"}
_SCALARS: Final[Mapping[int, tuple[str, Mapping[str, Any]]]] = {
    1: ("double", _NUMBER), 2: ("float", _NUMBER), 3: ("int64", _INT64), 4: ("uint64", _UINT64), 5: ("int32", _INT32),
    6: ("fixed64", _UINT64), 7: ("fixed32", _UINT32), 8: ("bool", {"type": "boolean"}), 9: ("string", _TEXT),
    12: ("bytes", _TEXT), 13: ("uint32", _UINT32), 15: ("sfixed32", _INT32), 16: ("sfixed64", _INT64),
    17: ("sint32", _INT32), 18: ("sint64", _INT64),
}  # fmt: skip
"""The name and the JSON Schema of each type, by its number in `descriptor.proto`."""
_WELL_KNOWN: Final[Mapping[str, Mapping[str, Any]]] = frozendict(
    Timestamp={"type": "string", "format": "date-time"},
    Duration=_TEXT,
    Struct={"type": "object"},
    ListValue={"type": "array"},
    Value={},
)
_SINGLE_VALUES: Final[Mapping[str, Mapping[str, Any]]] = {
    "confluent.type.Decimal": _NUMBER,
    "VariableScaleDecimal": _NUMBER,
    "google.type.Date": _TEXT,
    "google.type.TimeOfDay": _TEXT,
}
"""Messages that the option `connect_types` reads as one value."""
_WIDENINGS: Final = frozenset(
    {("int32", "int64"), ("uint32", "uint64"), ("uint32", "int64"), ("sint32", "sint64"), ("string", "bytes")}
)
"""The types of a writer and a reader that differ, and keep every value."""

ReadProblem = tuple[tuple[str, ...], str]
"""The path of a field, and why it cannot be read."""


class ProtoSchema:
    """A compiled `.proto` file. `files` are that file and its imports. Raises ValueError when it is invalid."""

    def __init__(self, file: Path) -> None:
        reader = SchemaFiles(SchemaFolder(file).find)
        try:
            compiled = compile_proto(reader.read(file.name, "PROTOBUF"))
        except ImportError as error:
            raise ValueError(f"its libraries are missing. Hint: {install_hint('protobuf')}") from error
        self.files = [file, *reader.files[1:]]
        self.root = next(iter(compiled.message_types_by_name.values()), None)
        if self.root is None:
            raise ValueError("it has no message")

    def to_json_schema(self) -> dict[str, Any]:
        """The same schema as JSON Schema, for the trees of the codec `protobuf`. A message allows no other fields."""
        definitions: dict[str, Any] = {}
        return {**_message_schema(self.root, definitions), "$defs": definitions}


def _message_schema(message: Any, definitions: dict[str, Any]) -> dict[str, Any]:
    well_known = message.file.package == "google.protobuf"
    if well_known and message.name in _WELL_KNOWN:
        return dict(_WELL_KNOWN[message.name])
    if well_known and message.file.name.endswith("wrappers.proto"):
        return _value_schema(message.fields[0], definitions)
    if message.full_name not in definitions:
        definitions[message.full_name] = schema = {"type": "object", "additionalProperties": False}
        schema["properties"] = {field.name: _field_schema(field, definitions) for field in message.fields}
        schema["required"] = [field.name for field in message.fields if field.is_required]
        if exclusions := [rule for oneof in message.oneofs for rule in _exclusions(oneof)]:
            schema["allOf"] = exclusions
    reference = {"$ref": f"#/$defs/{message.full_name}"}
    single = _SINGLE_VALUES.get(message.full_name) or _SINGLE_VALUES.get(message.name)
    return {"if": single, "else": reference} if single else reference


def _exclusions(oneof: Any) -> Iterator[dict[str, Any]]:
    """Yields JSON Schema rules that allow only one member of a `oneof`: if one has a value, the later ones must be
    null.
    """
    names = [field.name for field in oneof.fields]
    for at, name in enumerate(names[:-1], 1):
        has_value = {"required": [name], "properties": {name: {"not": {"type": "null"}}}}
        yield {"if": has_value, "then": {"properties": {other: {"type": "null"} for other in names[at:]}}}


def _field_schema(field: Any, definitions: dict[str, Any]) -> dict[str, Any]:
    if field.message_type is not None and field.message_type.GetOptions().map_entry:
        values = _value_schema(field.message_type.fields_by_name["value"], definitions)
        return {"type": "object", "additionalProperties": values}
    schema = _value_schema(field, definitions)
    if field.is_repeated:
        return {"type": "array", "items": schema}
    if not field.has_presence or field.is_required or not schema:
        return schema
    if "type" in schema:
        return {**schema, "type": [schema["type"], "null"]}
    return {"enum": [*schema["enum"], None]} if "enum" in schema else {"if": {"type": "null"}, "else": schema}


def _value_schema(field: Any, definitions: dict[str, Any]) -> dict[str, Any]:
    if field.message_type is not None:
        return _message_schema(field.message_type, definitions)
    if field.enum_type is not None:
        return {"enum": [value.name for value in field.enum_type.values]}
    return dict(_SCALARS[field.type][1])


def find_read_problems(
    writer: Any, reader: Any, path: tuple[str, ...] = (), seen: set[tuple[str, str]] | None = None
) -> Iterator[ReadProblem]:
    """The fields of a writer's message that a reader's message gets wrong. Fields may be added and removed."""
    seen = set() if seen is None else seen
    if (writer.full_name, reader.full_name) in seen:
        return
    seen.add((writer.full_name, reader.full_name))
    for field in reader.fields:
        here = (*path, field.name)
        written = writer.fields_by_number.get(field.number)
        namesake = writer.fields_by_name.get(field.name)
        if namesake is not None and namesake.number != field.number:
            yield here, f"has the number {field.number}, not {namesake.number}"
        elif field.is_required and (written is None or not written.is_required):
            yield here, "must be there"
        elif written is not None:
            yield from _compare_fields(written, field, here, seen)


def _compare_fields(old: Any, new: Any, path: tuple[str, ...], seen: set[tuple[str, str]]) -> Iterator[ReadProblem]:
    before = _type_name(old)
    after = _type_name(new)
    if old.name != new.name:
        yield path, f"has the number {new.number} of the field {old.name}"
    elif old.is_repeated != new.is_repeated:
        yield path, "is a list, not one value" if new.is_repeated else "is one value, not a list"
    elif before != after and (before, after) not in _WIDENINGS:
        yield path, f"is {after}, not {before}"
    elif new.message_type is not None:
        yield from find_read_problems(old.message_type, new.message_type, path, seen)
    elif new.enum_type is not None:
        values = {(value.number, value.name) for value in new.enum_type.values}
        if missing := [value.name for value in old.enum_type.values if (value.number, value.name) not in values]:
            yield path, f"is no longer {', '.join(missing)}"


def _type_name(field: Any) -> str:
    if field.message_type is not None and field.message_type.file.package == "google.protobuf":
        return str(field.message_type.name)
    return _SCALARS[field.type][0] if field.type in _SCALARS else "an enum" if field.enum_type else "a message"
