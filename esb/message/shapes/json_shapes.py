"""Reads shapes from JSON Schema. Field lists, Avro, Protobuf and OpenAPI are converted to JSON Schema before."""

from collections.abc import Callable, Mapping
from functools import cache
from math import inf
from typing import Any, Final
from urllib.parse import urljoin

from msgspec.structs import replace

from esb.message.shapes.shape import UNKNOWN_SHAPE, Shape, ShapeField, ValueType, both, either
from esb.message.trees.json_pointer import resolve_pointer

FOLDER_URI: Final = "file:///"
"""Stands for the folder of the schema, in the addresses of other files."""
_TYPES: Final[Mapping[str, ValueType]] = {
    "string": "text",
    "integer": "int",
    "number": "decimal",
    "boolean": "boolean",
    "date": "date",
    "date-time": "timestamp",  # formats, and the types of a field list
}
_LIMITS: Final = frozenset(
    {
        "minimum",
        "maximum",
        "exclusiveMinimum",
        "exclusiveMaximum",
        "multipleOf",
        "minLength",
        "maxLength",
        "pattern",
        "type",
        "format",
        "minItems",
        "maxItems",
    }
)
_MORE_NAMES: Final = frozenset({"patternProperties", "if", "dependentSchemas", "dependencies", "$dynamicRef"})
_MAX_NESTED_PARTS: Final = 60


def json_shape(schema: Any, name: str = "", read: Callable[[str], Any] = lambda uri: None) -> Shape:
    """Returns the shape of a body that a JSON Schema describes.

    `name` is the schema's file, and `read` gives the schema at another address.
    """
    return _JsonShapes(FOLDER_URI + name, schema, read).shape_of(schema, FOLDER_URI + name)


class _JsonShapes:
    """Builds and caches the shapes of one JSON Schema and of the documents that it refers to."""

    def __init__(self, uri: str, schema: Any, read: Callable[[str], Any]) -> None:
        self._documents = {uri: schema}
        self._read = read
        self._shapes: dict[int, Shape] = {}
        self._is_old_draft = isinstance(schema, Mapping) and "/draft-0" in str(schema.get("$schema"))

    def shape_of(self, schema: Any, base: str, above: tuple[int, ...] = ()) -> Shape:
        """Returns the shape of a schema or subschema, whose references are relative to the address `base`.

        `above` has the ids of the schemas that this one is a part of, without a field between them.
        """
        key = id(schema)
        if not isinstance(schema, Mapping) or key in above or len(above) > _MAX_NESTED_PARTS:
            return UNKNOWN_SHAPE
        return self._shapes.get(key) or self._shapes.setdefault(key, self._build(schema, base, (*above, key)))

    def _build(self, schema: Mapping[str, Any], base: str, above: tuple[int, ...]) -> Shape:
        own_id = schema.get("$id")
        if isinstance(own_id, str) and not own_id.startswith("#"):
            base = urljoin(base, own_id).partition("#")[0]
            self._documents.setdefault(base, schema)
        parts = [self.shape_of(part, base, above) for part in schema.get("allOf", ())]
        reference = schema.get("$ref")
        if isinstance(reference, str):
            parts.append(self.shape_of(*self._resolve(reference, base), above))
            if self._is_old_draft:  # it ignores the keywords beside a reference
                return parts[-1]
        if "prefixItems" not in schema and isinstance(schema.get("items"), Mapping):
            parts.append(self.shape_of(schema["items"], base, above))
        choices = [schema[word] for word in ("anyOf", "oneOf") if word in schema]
        parts += [self._choice(branches, base, above) for branches in choices]
        if "else" in schema and "then" not in schema:
            parts.append(self._choice([schema.get("if"), schema["else"]], base, above))
        shape = both([self._own_shape(schema, base), *parts])
        if schema.get("unevaluatedProperties") is False and self._has_only_names(schema, base, 0):
            return replace(shape, closed=True)
        return shape

    def _choice(self, branches: list[Any], base: str, above: tuple[int, ...]) -> Shape:
        others = [branch for branch in branches if not isinstance(branch, Mapping) or branch.get("type") != "null"]
        shape = either(self.shape_of(branch, base, above) for branch in others)
        return shape if len(others) == len(branches) or shape is UNKNOWN_SHAPE else replace(shape, nullable=True)

    def _own_shape(self, schema: Mapping[str, Any], base: str) -> Shape:
        written = schema.get("type", ())
        kinds = {written} if isinstance(written, str) else set(written)
        listed = [schema["const"]] if "const" in schema else schema.get("enum", ())
        limits = {key: value for key, value in schema.items() if key in _LIMITS}
        if not (kinds or listed or limits or schema.keys() & {"properties", "required", "items"}):
            return UNKNOWN_SHAPE
        is_single = bool(kinds) and kinds.isdisjoint(("object", "array"))
        return Shape(
            type=_value_type(kinds - {"null"}, schema.get("format")),
            codes=tuple(code for code in listed if code is not None),
            limits=limits,
            description=_description(schema),
            closed=(is_single and "properties" not in schema)
            or (schema.get("additionalProperties") is False and "patternProperties" not in schema),
            nullable="null" in kinds if kinds else not listed or None in listed,
            is_list="array" in kinds or "items" in schema,
            fields=cache(lambda: self._fields(schema, base)) if schema.keys() & {"properties", "required"} else dict,
        )

    def _fields(self, schema: Mapping[str, Any], base: str) -> Mapping[str, ShapeField]:
        properties = schema.get("properties", {})
        required = schema.get("required")
        required = required if isinstance(required, list) else []
        names = dict.fromkeys([*properties, *required])
        return {name: self._field(name, properties.get(name), base, name in required) for name in names}

    def _field(self, name: str, schema: Any, base: str, is_required: bool) -> ShapeField:
        shape = self.shape_of(schema, base)
        most = shape.limits.get("maxItems", inf) if shape.is_list else 1
        return ShapeField(
            name, lambda: shape, int(is_required), most, description=_description(schema) or shape.description
        )

    def _has_only_names(self, schema: Any, base: str, depth: int) -> bool:
        """Whether a JSON Schema and its subschemas describe only the fields in their `properties`, and none by patterns
        or the like.
        """
        if not isinstance(schema, Mapping) or depth > _MAX_NESTED_PARTS or not _MORE_NAMES.isdisjoint(schema):
            return False
        if schema.get("additionalProperties", False) is not False or schema.get("unevaluatedProperties"):
            return False
        parts = [(part, base) for word in ("allOf", "anyOf", "oneOf") for part in schema.get(word, ())]
        parts += [self._resolve(schema["$ref"], base)] if "$ref" in schema else []
        return all(self._has_only_names(part, uri, depth + 1) for part, uri in parts)

    def _resolve(self, reference: str, base: str) -> tuple[Any, str]:
        """The schema of a reference, None when it is not found, and the address of its document."""
        address, _, pointer = reference.partition("#")
        uri = urljoin(base, address) if address else base
        try:
            schema = self._documents.get(uri) or self._documents.setdefault(uri, self._read(uri))
            own_id = schema.get("$id")
            if isinstance(own_id, str) and pointer:
                uri = urljoin(uri, own_id).partition("#")[0]
                self._documents.setdefault(uri, schema)
            schema = resolve_pointer(schema, pointer)
        except ValueError, OSError, LookupError, TypeError, AttributeError:
            return None, uri
        return schema if pointer[:1] in ("", "/") else None, uri


def _value_type(kinds: set[str], form: Any) -> ValueType:
    if kinds == {"string"} and form in ("date", "date-time"):
        return _TYPES[form]
    return "decimal" if kinds == {"integer", "number"} else _TYPES.get(min(kinds), "") if len(kinds) == 1 else ""


def _description(schema: Any) -> str:
    return str(schema.get("description") or schema.get("title") or "") if isinstance(schema, Mapping) else ""
