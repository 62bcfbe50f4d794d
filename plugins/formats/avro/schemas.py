"""Parses Avro schemas. Checks them first, because a schema in a received file is untrusted input to the library."""

from collections.abc import Mapping
from typing import Any, Final

import fastavro
import msgspec
from esb_plugins.formats.avro.logical_types import PROMOTIONS, mark_types, read_default, with_own_readers
from fastavro.schema import fingerprint, to_parsing_canonical_form

from esb import Schema, sized_cache

MAX_SCHEMA_DEPTH: Final = 60
"""Levels that a schema may have. They also limit the data, because recursive types are refused."""

_MAX_SCHEMA_BYTES: Final = 1_000_000
_MAX_VALUES_PER_BYTE: Final = 100
"""Values that one byte of data may stand for. Without a limit a few bytes could fill the memory."""

_MIN_BYTES: Final = frozendict({"null": 0, "float": 4, "double": 8})
_NAMED_KINDS: Final = ("record", "error", "enum", "fixed")
_INNER_KEYS: Final = ("type", "items", "values")
_PRIMITIVES: Final = frozenset(("null", "boolean", "int", "long", "float", "double", "bytes", "string"))


class InvalidSchema(ValueError):
    """The schema is invalid or not supported."""


@sized_cache(64, max_bytes=32_000_000)
def parse_schema(text: bytes) -> Any:
    """Checks the size and the depth of an Avro schema, and parses it for fastavro. Raises InvalidSchema."""
    if len(text) > _MAX_SCHEMA_BYTES:
        raise InvalidSchema(f"the schema has over {_MAX_SCHEMA_BYTES} bytes")
    try:
        schema = msgspec.json.decode(text)
        _SizeChecker().min_size(schema, "", MAX_SCHEMA_DEPTH)
        return _keep_empty_namespaces(fastavro.parse_schema(schema))
    except InvalidSchema:
        raise
    except Exception as error:  # the library raises many kinds of errors for an invalid schema
        raise InvalidSchema(f"no Avro schema: {type(error).__name__}: {str(error)[:200]}") from error


class ReadingSchema(msgspec.Struct, frozen=True):
    """A parsed Avro schema that names esb's own readers, so that values are read exactly. It must not be written to a
    file.
    """

    parsed: Any
    has_branches: bool
    """A union has several branches with values."""
    text: bytes


@sized_cache(256, max_bytes=32_000_000)
def parse_reading_schema(text: bytes, wanted: bytes = b"") -> ReadingSchema:
    """Parses an Avro schema for reading exact values. `wanted` is the schema to which the records are converted. Raises
    InvalidSchema.
    """
    parse_schema(text)
    promoted = tuple(kind for kind, wider in PROMOTIONS.items() if any(f'"{one}"'.encode() in wanted for one in wider))
    named: dict[str, Any] = {}
    schema = fastavro.parse_schema(with_own_readers(msgspec.json.decode(text), promoted), named)
    has_branches = mark_types(schema, named, promoted)
    for record in named.values():
        for field in record.get("fields", ()):
            if "default" in field:
                field["default"] = read_default(field["default"], field["type"], named)
    return ReadingSchema(schema, has_branches, text)


def prepare_reading(schema: Schema) -> ReadingSchema:
    """Parses a schema of a registry for reading exact values, together with the schemas that it refers to."""
    return parse_reading_schema(with_references(schema))


def with_references(schema: Schema) -> bytes:
    """The text of a schema in which each type of a reference is defined where it is first used. Raises
    InvalidSchema."""
    if not schema.references:
        return schema.text.encode()
    try:
        types: dict[str, Any] = {}
        for other in schema.dependencies().values():
            _collect_types(msgspec.json.decode(other.text), "", types)
        return msgspec.json.encode(_define_types(msgspec.json.decode(schema.text), "", types, set()))
    except (msgspec.DecodeError, KeyError, TypeError, RecursionError) as error:
        raise InvalidSchema(f"no Avro schema: {type(error).__name__}: {str(error)[:200]}") from error


def _full_name(schema: Mapping[str, Any], namespace: str) -> str:
    name = str(schema["name"])
    return name if "." in name else f"{schema.get('namespace', namespace) or ''}.{name}".lstrip(".")


def _collect_types(schema: Any, namespace: str, types: dict[str, Any]) -> None:
    """Adds the named types of an unparsed schema, each with its namespace."""
    if isinstance(schema, dict) and schema["type"] in _NAMED_KINDS:
        name = _full_name(schema, namespace)
        types.setdefault(name, {**schema, "namespace": name.rpartition(".")[0]})
        _collect_types([field["type"] for field in schema.get("fields", ())], name.rpartition(".")[0], types)
    elif isinstance(schema, (dict, list)):
        inner_schemas = schema if isinstance(schema, list) else map(schema.get, _INNER_KEYS)
        for inner in inner_schemas:
            _collect_types(inner, namespace, types)


def _define_types(schema: Any, namespace: str, types: Mapping[str, Any], defined: set[str]) -> Any:
    """Returns the schema with the first use of each type in `types` replaced by its definition."""
    if isinstance(schema, list):
        return [_define_types(branch, namespace, types, defined) for branch in schema]
    if not isinstance(schema, dict):
        name = next((name for name in (f"{namespace}.{schema}", schema) if name in types), None)
        return schema if name is None else _define_types(types[name], namespace, types, defined)
    if schema["type"] not in _NAMED_KINDS:
        inner = {key: _define_types(schema[key], namespace, types, defined) for key in _INNER_KEYS if key in schema}
        is_reference = isinstance(schema["type"], str) and inner["type"] != schema["type"]
        return inner["type"] if is_reference else {**schema, **inner}
    if (name := _full_name(schema, namespace)) in defined:
        return name
    defined.add(name)
    if "fields" not in schema:
        return schema
    within = name.rpartition(".")[0]
    fields = [{**field, "type": _define_types(field["type"], within, types, defined)} for field in schema["fields"]]
    return {**schema, "fields": fields}


def _keep_empty_namespaces(schema: Any) -> Any:
    """Restores `"namespace": ""` in a parsed schema, and returns the schema. The library drops it, and in a written
    file the type would then have the namespace around it.
    """
    named = named_types(schema)
    if any("." in name for name in named):
        for name, one in named.items():
            if "." not in name:
                one["namespace"] = ""
    return schema


def fingerprint_of(schema: Any) -> bytes:
    """The CRC-64-AVRO fingerprint, eight bytes, that identifies the schema of a single record."""
    return bytes.fromhex(fingerprint(to_parsing_canonical_form(schema), "CRC-64-AVRO"))


def type_name(schema: Any) -> str:
    """The name of the type: `record`, `int`, `union`, or the name of a type defined before."""
    if isinstance(schema, list):
        return "union"
    return schema if isinstance(schema, str) else type_name(schema["type"])


def named_types(schema: Any) -> Mapping[str, Any]:
    """The named types of a parsed schema."""
    types: dict[str, Any] = {}
    waiting = [schema]
    for one in waiting:  # the list grows during the loop
        if isinstance(one, list):
            waiting += one
        elif isinstance(one, dict):
            if "name" in one:
                types[one["name"]] = one
            waiting += [field["type"] for field in one.get("fields", ())]
            waiting += [one[key] for key in ("items", "values") if key in one]
            if isinstance(one.get("type"), (dict, list)):
                waiting.append(one["type"])
    return types


class _SizeChecker:
    """Computes the smallest size in bytes, and the number of values in it, for each type of a schema."""

    def __init__(self) -> None:
        self._sizes: dict[str, tuple[int, int]] = {}
        self._open_types: set[str] = set()

    def min_size(self, schema: Any, namespace: str, depth: int) -> tuple[int, int]:
        """(bytes, values) of the smallest data of this type. Raises InvalidSchema for types that cannot be limited."""
        if not depth:
            raise InvalidSchema(f"the schema has over {MAX_SCHEMA_DEPTH} levels")
        if isinstance(schema, list):
            for one in schema:
                self.min_size(one, namespace, depth - 1)
            return 1, 1
        kind = schema if isinstance(schema, str) else schema["type"]
        if not isinstance(kind, str):
            return self.min_size(kind, namespace, depth - 1)
        if kind in ("record", "error", "enum", "fixed"):
            return self._min_named_size(schema, namespace, depth - 1)
        if kind in ("array", "map"):
            size, _ = self.min_size(schema["items" if kind == "array" else "values"], namespace, depth - 1)
            if not size and kind == "array":
                raise InvalidSchema("the items of an array take no bytes, so their number has no limit")
            return 1, 1
        if kind in _PRIMITIVES:
            return _MIN_BYTES.get(kind, 1), 1
        name = kind if "." in kind else f"{namespace}.{kind}".lstrip(".")
        name = name if name in self._sizes or name in self._open_types else kind
        if name in self._open_types:
            raise InvalidSchema(f"{name} holds itself, and recursive types are not supported")
        if name not in self._sizes:
            raise InvalidSchema(f"there is no type {kind}")
        return self._sizes[name]

    def _min_named_size(self, schema: Any, namespace: str, depth: int) -> tuple[int, int]:
        name, namespace = schema["name"], schema.get("namespace", namespace) or ""
        name = name if "." in name else f"{namespace}.{name}".lstrip(".")
        namespace = name.rpartition(".")[0]
        size = 1
        count = 1
        if schema["type"] == "fixed":
            size = int(schema["size"])
        elif schema["type"] != "enum":
            self._open_types.add(name)
            found = [self.min_size(field["type"], namespace, depth) for field in schema["fields"]]
            self._open_types.discard(name)
            size = sum(one for one, _ in found)
            count = 1 + sum(many for _, many in found)
        if count > _MAX_VALUES_PER_BYTE * (size + 1):
            raise InvalidSchema(f"{name} makes {count} values of {size} bytes")
        self._sizes[name] = size, count
        return size, count
