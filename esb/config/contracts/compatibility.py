"""Compares two versions of a contract: finds the fields for which the new one refuses values that the old
one accepted."""

from __future__ import annotations

import operator
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Final

from msgspec import Struct

from esb.config.contracts.contract import field_path
from esb.config.contracts.schema_expander import ExpandedSchema, merge_schemas

Path = tuple[str, ...]
"""The names that lead to a field, without the indexes of lists: `("lines", "qty")`."""
SchemaReader = Callable[[Any], ExpandedSchema]
"""Expands a schema by inserting its references."""


class Incompatibility(Struct, frozen=True):
    """A rule that a formerly valid message may break. `is_certain` is False when the schemas must be
    compared by hand."""

    place: str
    message: str
    is_certain: bool = True


_TEXT_FORMATS: Final = ("date", "time", "date-time")
"""Types that are texts in a certain format."""
_LIMITS: Final[Mapping[str, tuple[Callable[[Any, Any], bool], str]]] = {
    "minimum": (operator.lt, "is {new} or more"),
    "exclusiveMinimum": (operator.lt, "is more than {new}"),
    "minLength": (operator.lt, "has {new} characters or more"),
    "minItems": (operator.lt, "has {new} items or more"),
    "minProperties": (operator.lt, "has {new} fields or more"),
    "maximum": (operator.gt, "is {new} or less"),
    "exclusiveMaximum": (operator.gt, "is less than {new}"),
    "maxLength": (operator.gt, "has {new} characters at most"),
    "maxItems": (operator.gt, "occurs {new} times at most"),
    "maxProperties": (operator.gt, "has {new} fields at most"),
    "totalDigits": (operator.gt, "has {new} digits at most"),
    "fractionDigits": (operator.gt, "has {new} digits after the point at most"),
}
"""For each limit: the test whether the new value is stricter than the old one, and the message."""
_COMPARED: Final = frozenset(
    {*_LIMITS, "type", "enum", "const", "pattern", "required", "properties", "additionalProperties", "items",
     "multipleOf", "rules", "sequence", "namespace"}
)  # fmt: skip
_MAX_DEPTH: Final = 30


class SchemaComparison:
    """Compares two schemas. `before` and `after` expand the schemas of the old and the new version."""

    def __init__(self, before: SchemaReader, after: SchemaReader) -> None:
        self._before = before
        self._after = after

    def find_restrictions(self, old: Any, new: Any, place: Path = (), depth: int = 0) -> Iterator[Incompatibility]:
        """Each rule of the new schema that refuses values that the old one accepts."""
        if depth > _MAX_DEPTH or old == new == {}:
            return
        old_alternatives, new_alternatives = _alternatives(self._before, old), _alternatives(self._after, new)
        for alternative in old_alternatives if len(new_alternatives) == 1 else _split_by_type(old_alternatives):
            results = [list(self._compare_single(alternative, other, place, depth)) for other in new_alternatives]
            yield from min(results, key=len)

    def _compare_single(
        self, old: ExpandedSchema, new: ExpandedSchema, place: Path, depth: int
    ) -> Iterator[Incompatibility]:
        yield from _compare_values(old, new, place)
        yield from _compare_limits(old, new, place)
        yield from _compare_patterns(old, new, place)
        for key in sorted((old.keys() | new.keys()) - _COMPARED):
            if old.get(key) != new.get(key):
                yield _incompatibility(place, f"{key} has changed, which cannot be compared", certain=False)
        yield from self._compare_fields(old, new, place, depth)
        if "items" in new:
            yield from self.find_restrictions(old.get("items", {}), new["items"], place, depth + 1)

    def _compare_fields(
        self, old: ExpandedSchema, new: ExpandedSchema, place: Path, depth: int
    ) -> Iterator[Incompatibility]:
        """Compares the fields of two maps. A field that the old schema does not name counts as never sent."""
        old_fields, new_fields = old.get("properties", {}), new.get("properties", {})
        for name in new.get("required", ()):
            if name not in old.get("required", ()):
                yield _incompatibility((*place, name), "must be there")
        closed = new.get("additionalProperties") is False
        for name, schema in old_fields.items():
            if name in new_fields:
                yield from self.find_restrictions(schema, new_fields[name], (*place, name), depth + 1)
            elif closed:
                yield _incompatibility((*place, name), "is not allowed")
        if closed and old.get("additionalProperties") is not False and _can_be_map(old):
            yield _incompatibility(place, "may have no other fields")
        yield from _compare_order(old, new, place)


def _incompatibility(place: Path, message: str, *, certain: bool = True) -> Incompatibility:
    return Incompatibility(field_path(place), message, certain)


def _can_be_map(schema: ExpandedSchema) -> bool:
    return "object" in _types(schema)


def _alternatives(read: SchemaReader, schema: Any) -> Sequence[ExpandedSchema]:
    """The alternatives of a schema: each item of its `anyOf` and `oneOf`, merged with the keywords beside them."""
    expanded = read(schema)
    common = {
        key: value for key, value in expanded.items() if not (key in ("anyOf", "oneOf") and isinstance(value, list))
    }
    alternatives: list[ExpandedSchema] = [common]
    for word in ("anyOf", "oneOf"):
        if isinstance(expanded.get(word), list):
            alternatives = [merge_schemas(one, read(part)) for one in alternatives for part in expanded[word]]
    return alternatives


_JSON_TYPES: Final = ("object", "array", "string", "number", "boolean", "null")


def _type_of(value: Any) -> str:
    kinds = {bool: "boolean", str: "string", int: "integer", list: "array", dict: "object", type(None): "null"}
    return kinds.get(type(value), "number")


def _split_by_type(schemas: Sequence[ExpandedSchema]) -> Iterator[ExpandedSchema]:
    """One schema for each type, since different alternatives of the new schema may accept them."""
    for schema in schemas:
        types = schema.get("type")
        yield from ([{**schema, "type": one} for one in types] if isinstance(types, list) else [schema])


def _types(schema: ExpandedSchema) -> frozenset[str]:
    """All types that a value can have. `number` includes `integer`, `string` includes dates and times."""
    values = _allowed_values(schema)
    declared = schema.get("type", _JSON_TYPES if values is None else [_type_of(value) for value in values])
    types = {declared} if isinstance(declared, str) else set(declared)
    types |= {"string", "number", "boolean"} if "text" in types else set()
    types |= {"integer"} if "number" in types else set()
    return frozenset(types.union(_TEXT_FORMATS) if "string" in types else types)


def _compare_values(old: ExpandedSchema, new: ExpandedSchema, place: Path) -> Iterator[Incompatibility]:
    """Compares the types and the lists of allowed values."""
    old_types, new_types = _types(old), _types(new)
    if old_types - new_types:
        yield _incompatibility(place, f"is {_describe_types(new_types)}, not {_describe_types(old_types)}")
        return
    allowed, old_allowed = _allowed_values(new), _allowed_values(old)
    if allowed is not None:
        missing = [str(value) for value in old_allowed or () if value not in allowed]
        if old_allowed is None:
            yield _incompatibility(place, f"is one of {', '.join(map(str, allowed))}")
        elif missing:
            yield _incompatibility(place, f"is no longer {', '.join(missing)}")


def _allowed_values(schema: ExpandedSchema) -> Sequence[Any] | None:
    return [schema["const"]] if "const" in schema else schema.get("enum")


def _compare_limits(old: ExpandedSchema, new: ExpandedSchema, place: Path) -> Iterator[Incompatibility]:
    """Compares limits. The listed values of an old schema are not checked against the new limits, so that the result is
    uncertain then."""
    is_enumerated = _allowed_values(old) is not None and _allowed_values(new) is None
    for key, (is_stricter, message) in _LIMITS.items():
        if key in new and (key not in old or _is_tighter(is_stricter, old[key], new[key])):
            yield _incompatibility(place, message.format(new=new[key]), certain=not is_enumerated)
    step = new.get("multipleOf")
    if step is not None and ("multipleOf" not in old or old["multipleOf"] % step != 0):
        yield _incompatibility(place, f"is a multiple of {step}", certain=not is_enumerated)


def _is_tighter(is_stricter: Callable[[Any, Any], bool], old: Any, new: Any) -> bool:
    """Whether the new limit is stricter. Limits that cannot be compared, a date and a number, count as stricter."""
    try:
        return is_stricter(old, new)
    except TypeError:
        return True


def _compare_patterns(old: ExpandedSchema, new: ExpandedSchema, place: Path) -> Iterator[Incompatibility]:
    """Compares patterns, namespaces and rules, which are either the same or different, never stricter."""
    if "pattern" in new and old.get("pattern") != new["pattern"]:
        yield _incompatibility(place, f"matches {new['pattern']}")
    if old.get("namespace") != new.get("namespace"):
        yield _incompatibility(place, f"is in the namespace {new.get('namespace') or 'of no name'}")
    for name, rule in new.get("rules", {}).items():
        if old.get("rules", {}).get(name) != rule:
            yield _incompatibility(place, f"has the rule: {name}")


def _compare_order(old: ExpandedSchema, new: ExpandedSchema, place: Path) -> Iterator[Incompatibility]:
    """Compares the order of XML elements."""
    before = [name for name in old.get("sequence", ()) if name in new.get("sequence", ())]
    after = [name for name in new.get("sequence", ()) if name in before]
    if before != after:
        yield _incompatibility(place, f"has its fields in another order: {', '.join(after)}")


_TYPE_NAMES: Final = {
    "string": "a text",
    "number": "a number",
    "integer": "a whole number",
    "boolean": "true or false",
    "object": "a map",
    "array": "a list",
    "null": "null",
    "date": "a date",
    "time": "a time of day",
    "date-time": "a time",
}


def _describe_types(types: frozenset[str]) -> str:
    """The types in words, without the types that a wider type includes."""
    if types >= set(_JSON_TYPES) or "text" in types:
        return "a text" if "text" in types else "anything"
    named = types - {"integer"} if "number" in types else types
    named = named.difference(_TEXT_FORMATS) if "string" in named else named
    words = [text for name, text in _TYPE_NAMES.items() if name in named] + sorted(named - _TYPE_NAMES.keys())
    return " or ".join(words) or "nothing"
