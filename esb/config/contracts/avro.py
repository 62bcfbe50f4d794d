"""Avro schemas: parsing, conversion to JSON Schema, and comparison by Avro's rules of schema resolution."""

import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from msgspec import Struct

_NAME: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
_PRIMITIVE: Final[Mapping[str, Mapping[str, Any]]] = frozendict(
    null={"type": "null"},
    boolean={"type": "boolean"},
    int={"type": "integer", "minimum": -(2**31), "maximum": 2**31 - 1},
    long={"type": "integer", "minimum": -(2**63), "maximum": 2**63 - 1},
    float={"type": "number"},
    double={"type": "number"},
    bytes={"type": "string"},
    string={"type": "string"},
)
_PROMOTIONS: Final[Mapping[str, frozenset[str]]] = frozendict(
    int=frozenset({"long", "float", "double"}),
    long=frozenset({"float", "double"}),
    float=frozenset({"double"}),
    string=frozenset({"bytes"}),
    bytes=frozenset({"string"}),
)
"""For each type of the writer, the other types that a reader can read it as."""
_MAX_DEPTH: Final = 30
_CONNECT_PACKAGES: Final = ("io.debezium.", "org.apache.kafka.connect.data.")


class AvroField(Struct, frozen=True):
    """A field of a record. `names` are its own name and its aliases. `default`: whether it has a default value, which a
    reader uses when the writer has no such field."""

    names: tuple[str, ...]
    type: AvroType
    default: bool = False


class AvroType(Struct, frozen=True):
    """One type. `kind` is a primitive, `record enum fixed array map union`, or `named` for a reference to another type.
    `parts` are the types within an array, a map or a union. `logical` marks a logical type, whose values can be numbers
    or texts."""

    kind: str
    name: str = ""
    aliases: tuple[str, ...] = ()
    fields: tuple[AvroField, ...] = ()
    symbols: tuple[str, ...] = ()
    parts: tuple[AvroType, ...] = ()
    size: int = 0
    default: bool = False
    logical: bool = False
    connect_name: str = ""
    """The type of Kafka Connect or Debezium that it stands for."""


class AvroSchema:
    """A parsed schema. Raises ValueError when it is invalid."""

    def __init__(self, given: Any) -> None:
        self.types: dict[str, AvroType] = {}
        self._declared_names: set[str] = set()
        self._alternatives: set[str] = set()
        """The records that are one of several in a union. Their trees may have their name as `@type`."""
        self.root = self._parse(given, "")

    def _parse(self, schema: Any, namespace: str) -> AvroType:
        if isinstance(schema, list):
            parts = tuple(self._parse(part, namespace) for part in schema)
            records = [part.name for part in parts if self.types.get(part.name, part).kind == "record"]
            self._alternatives.update(records if len(records) > 1 else ())
            return AvroType("union", parts=parts)
        if isinstance(schema, str):
            return self._resolve_name(schema, namespace)
        if not isinstance(schema, dict) or "type" not in schema:
            raise ValueError(f"{str(schema)[:60]} has no type")
        kind = schema["type"]
        match kind:
            case "record" | "error" | "enum" | "fixed":
                return self._parse_named("record" if kind == "error" else kind, schema, namespace)
            case "array" | "map":
                inner = schema.get("items" if kind == "array" else "values")
                return AvroType(kind, parts=(self._parse(inner, namespace),))
            case str() if kind in _PRIMITIVE:
                return AvroType(kind, logical="logicalType" in schema, connect_name=str(schema.get("connect.name", "")))
        return self._parse(kind, namespace)

    def _resolve_name(self, name: str, namespace: str) -> AvroType:
        """The type for a name: a primitive, or a type that was declared before."""
        if name in _PRIMITIVE:
            return AvroType(name)
        full_names = (name,) if "." in name or not namespace else (f"{namespace}.{name}", name)
        for full in full_names:
            if full in self._declared_names:
                return AvroType("named", full)
        raise ValueError(f'there is no type "{name}"')

    def _parse_named(self, kind: str, schema: Mapping[str, Any], namespace: str) -> AvroType:
        name = schema.get("name")
        if not isinstance(name, str) or not all(_NAME.fullmatch(part) for part in name.split(".")):
            raise ValueError(f"{name!r} is not the name of a type")
        namespace = name.rpartition(".")[0] if "." in name else str(schema.get("namespace", namespace))
        full = name if "." in name or not namespace else f"{namespace}.{name}"
        self._declared_names.add(full)
        self.types[full] = type_ = AvroType(
            kind,
            full,
            tuple(schema.get("aliases", ())),
            self._parse_fields(schema, namespace) if kind == "record" else (),
            _parse_symbols(schema) if kind == "enum" else (),
            size=_parse_size(schema) if kind == "fixed" else 0,
            default="default" in schema,
            logical="logicalType" in schema,
            connect_name=str(schema.get("connect.name", "")),
        )
        return type_

    def _parse_fields(self, schema: Mapping[str, Any], namespace: str) -> tuple[AvroField, ...]:
        fields = schema.get("fields")
        if not isinstance(fields, list) or not all(isinstance(field, dict) and "name" in field for field in fields):
            raise ValueError(f'the fields of "{schema.get("name")}" are not a list of fields')
        for field in fields:
            if "type" not in field:
                raise ValueError(f'field "{field["name"]}" has no type')
        return tuple(
            AvroField(
                (field["name"], *field.get("aliases", ())), self._parse(field["type"], namespace), "default" in field
            )
            for field in fields
        )

    def resolve(self, type_: AvroType) -> AvroType:
        """The type that a reference stands for; any other type itself."""
        return self.types[type_.name] if type_.kind == "named" else type_

    def to_json_schema(self) -> dict[str, Any]:
        """The same schema as JSON Schema, for data from a writer. A record allows no other fields."""
        definitions = {name: _type_schema(type_, self._alternatives) for name, type_ in self.types.items()}
        root = _type_schema(self.root, self._alternatives)
        return {**root, "$defs": definitions} if definitions else root


def _parse_symbols(schema: Mapping[str, Any]) -> tuple[str, ...]:
    symbols = schema.get("symbols")
    if not isinstance(symbols, list) or not all(isinstance(one, str) and _NAME.fullmatch(one) for one in symbols):
        raise ValueError(f'the symbols of "{schema["name"]}" are not a list of names')
    return tuple(symbols)


def _parse_size(schema: Mapping[str, Any]) -> int:
    if type(schema.get("size")) is not int:
        raise ValueError(f'"{schema["name"]}" has no size')
    return int(schema["size"])


def _type_schema(type_: AvroType, alternatives: set[str]) -> dict[str, Any]:
    """Converts one Avro type to JSON Schema. `alternatives` are the records that may name themselves in `@type`."""
    if type_.connect_name in ("io.debezium.data.Json", "io.debezium.data.VariableScaleDecimal"):
        return {"type": ["object", "number", *(["array", "string", "boolean"] if type_.kind == "string" else [])]}
    is_connect_value = type_.kind != "string" and type_.connect_name.startswith(_CONNECT_PACKAGES)
    if type_.logical or (is_connect_value and type_.kind in _PRIMITIVE):
        return {"type": ["number", "string", *(["object"] if type_.size == 12 else [])]}  # 12 bytes: a duration
    match type_.kind:
        case "named":
            return {"$ref": f"#/$defs/{type_.name}"}
        case "record":
            names = sorted({type_.name, type_.name.rpartition(".")[2]})
            own = {"@type": {"enum": names}} if type_.name in alternatives else {}
            return {
                "type": "object",
                "properties": own | {field.names[0]: _type_schema(field.type, alternatives) for field in type_.fields},
                "required": [field.names[0] for field in type_.fields if not field.default],
                "additionalProperties": False,
            }
        case "enum":
            return {"enum": list(type_.symbols)}
        case "fixed":
            return {"type": "string"}
        case "array":
            return {"type": "array", "items": _type_schema(type_.parts[0], alternatives)}
        case "map":
            return {"type": "object", "additionalProperties": _type_schema(type_.parts[0], alternatives)}
        case "union":
            return {"anyOf": [_type_schema(part, alternatives) for part in type_.parts]}
    return dict(_PRIMITIVE[type_.kind])


ReadProblem = tuple[tuple[str, ...], str]
"""The path of a field, and why it cannot be read."""


class SchemaResolution:
    """Checks whether data of a writer's schema can be read with a reader's schema, by the Avro specification."""

    def __init__(self, writer: AvroSchema, reader: AvroSchema) -> None:
        self._writer = writer
        self._reader = reader

    def find_problems(self) -> list[ReadProblem]:
        """All fields that cannot be read."""
        return list(self._compare(self._writer.root, self._reader.root, (), 0))

    def _compare(self, written: AvroType, read: AvroType, path: tuple[str, ...], depth: int) -> Iterator[ReadProblem]:
        written, read = self._writer.resolve(written), self._reader.resolve(read)
        if depth > _MAX_DEPTH:
            return
        if written.kind == "union":
            for part in written.parts:
                yield from self._compare(part, read, path, depth + 1)
        elif read.kind == "union":
            tried = [list(self._compare(written, part, path, depth + 1)) for part in read.parts]
            if all(tried):
                yield path, f"is {_describe_union(self._reader, read.parts)}, not {_describe_type(written)}"
        elif written.kind == read.kind and (not read.name or _is_same_name(written, read)):
            yield from self._compare_parts(written, read, path, depth)
        elif written.kind == read.kind or read.kind not in _PROMOTIONS.get(written.kind, ()):
            yield path, f"is {_describe_type(read)}, not {_describe_type(written)}"

    def _compare_parts(self, old: AvroType, new: AvroType, path: tuple[str, ...], depth: int) -> Iterator[ReadProblem]:
        """Compares two types of the same kind."""
        if old.size != new.size:
            yield path, f"has {new.size} bytes, not {old.size}"
        missing = [symbol for symbol in old.symbols if symbol not in new.symbols]
        if missing and not new.default:
            yield path, f"is no longer {', '.join(missing)}"
        for one, other in zip(old.parts, new.parts, strict=True):
            yield from self._compare(one, other, path, depth + 1)
        written = {field.names[0]: field for field in old.fields}
        for field in new.fields:
            writer_field = next((written[name] for name in field.names if name in written), None)
            field_path = (*path, field.names[0])
            if writer_field is not None:
                yield from self._compare(writer_field.type, field.type, field_path, depth + 1)
            elif not field.default:
                yield field_path, "must be there, and has no default"


def _is_same_name(old: AvroType, new: AvroType) -> bool:
    """Whether the names are equal without their namespaces, or an alias of the reader's type fits."""
    names = {name.rpartition(".")[2] for name in (new.name, *new.aliases)}
    return old.name.rpartition(".")[2] in names


def _describe_type(type_: AvroType) -> str:
    return f"{type_.kind} {type_.name}" if type_.name else type_.kind


def _describe_union(schema: AvroSchema, parts: Sequence[AvroType]) -> str:
    return " or ".join(_describe_type(schema.resolve(part)) for part in parts)
