"""Compares one type in two versions of a contract: finds the rules by which the new one refuses values that the old one
accepted."""

import operator
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cache
from typing import Any, Final

from msgspec import Struct

from esb.config.contracts.schema_expander import ExpandedSchema, merge_schemas

Path = tuple[str, ...]
"""The names that lead to a field, without the indexes of lists: `("lines", "qty")`."""
SchemaReader = Callable[[Any], ExpandedSchema]
"""Expands a schema by inserting its references."""


class StricterRule(Struct, frozen=True, eq=False):
    """A stricter rule for a value, or for its field at `path`. It is not certain if it must be compared by hand."""

    message: str
    is_certain: bool = True
    path: Path = ()


class InnerSchemas(Struct, frozen=True):
    """The old and the new schema of a field or a list item, which are still to be compared. An imported element is
    seldom the root of a document.
    """

    path: Path
    old: Any
    new: Any
    is_imported: bool = False


_TEXT_FORMATS: Final = ("date", "time", "date-time")
"""Types that are texts in a certain format."""
_LIMITS: Final[Mapping[str, tuple[Callable[[Any, Any], bool], str]]] = frozendict(
    minimum=(operator.lt, "is {new} or more"),
    exclusiveMinimum=(operator.lt, "is more than {new}"),
    minLength=(operator.lt, "has {new} characters or more"),
    minItems=(operator.lt, "has {new} items or more"),
    minProperties=(operator.lt, "has {new} fields or more"),
    maximum=(operator.gt, "is {new} or less"),
    exclusiveMaximum=(operator.gt, "is less than {new}"),
    maxLength=(operator.gt, "has {new} characters at most"),
    maxItems=(operator.gt, "occurs {new} times at most"),
    maxProperties=(operator.gt, "has {new} fields at most"),
    totalDigits=(operator.gt, "has {new} digits at most"),
    fractionDigits=(operator.gt, "has {new} digits after the point at most"),
)
"""For each limit: the test whether the new value is stricter than the old one, and the message."""
OF_FIELDS: Final = ("required", "additionalProperties", "sequence", "choice", "type")
"""The keywords that `compare_fields` reads, besides the fields and the subtypes."""
_COMPARED: Final = frozenset(
    {
        *_LIMITS,
        *OF_FIELDS,
        "enum",
        "const",
        "pattern",
        "properties",
        "items",
        "multipleOf",
        "rules",
        "namespace",
        "own namespace",
        "nillable",
        "xsi types",
        "imported roots",
    }
)
"""The last line has words that only `XsdKeywords` gives."""
_ANYTHING: Final[ExpandedSchema] = {}


def compare_value(old: ExpandedSchema, new: ExpandedSchema) -> Iterator[StricterRule | InnerSchemas]:
    """Yields the rules by which the new schema is stricter in types, values, limits and patterns, and the item schemas
    that are still to be compared. Fields are left to `compare_fields`.
    """
    yield from _compare_values(old, new)
    yield from _compare_limits(old, new)
    yield from _compare_patterns(old, new)
    yield from _compare_keywords(old, new, sorted((old.keys() | new.keys()) - _COMPARED))
    if "items" in new:
        yield InnerSchemas((), old.get("items", _ANYTHING), new["items"])


def compare_fields(old: ExpandedSchema, new: ExpandedSchema) -> Iterator[StricterRule | InnerSchemas]:
    """Compares the fields of two maps. A field that the old schema does not name counts as never sent."""
    if _can_be_map(old) and _can_be_map(new):
        yield from _compare_keywords(old, new, ["choice"])
    old_fields = old.get("properties", {})
    new_fields = new.get("properties", {})
    for name in new.get("required", ()):
        if name not in old.get("required", ()):
            yield StricterRule("must be there", path=(name,))
    closed = new.get("additionalProperties") is False
    for name, schema in old_fields.items():
        if name in new_fields:
            yield InnerSchemas((name,), schema, new_fields[name], name in old.get("imported roots", ()))
        elif closed:
            yield StricterRule("is not allowed", path=(name,))
    if closed and old.get("additionalProperties") is not False and _can_be_map(old):
        yield StricterRule("may have no other fields")
    yield from _compare_order(old, new)
    if "xsi types" not in new:
        return
    for name, schema in old.get("xsi types", {}).items():
        other = new["xsi types"].get(name)
        yield StricterRule(f"cannot have the xsi:type {name}") if other is None else InnerSchemas((), schema, other)


def _compare_keywords(old: ExpandedSchema, new: ExpandedSchema, keys: Sequence[str]) -> Iterator[StricterRule]:
    for key in keys:
        if old.get(key) != new.get(key):
            yield StricterRule(f"{key} has changed, which cannot be compared", is_certain=False)


def _can_be_map(schema: ExpandedSchema) -> bool:
    return "object" in _types(schema)


def alternatives(read: SchemaReader, schema: Any) -> Sequence[ExpandedSchema]:
    """The alternatives of a schema: each item of its `anyOf` and `oneOf`, merged with the keywords beside them."""
    expanded = read(schema)
    common = {
        key: value for key, value in expanded.items() if not (key in ("anyOf", "oneOf") and isinstance(value, list))
    }
    found: list[ExpandedSchema] = [common]
    for word in ("anyOf", "oneOf"):
        if isinstance(expanded.get(word), list):
            found = [merge_schemas(one, read(part)) for one in found for part in expanded[word]]
    return found or [{"not": {}}]


_JSON_TYPES: Final = ("object", "array", "string", "number", "boolean", "null")


def _type_of(value: Any) -> str:
    kinds = {bool: "boolean", str: "string", int: "integer", list: "array", dict: "object", type(None): "null"}
    return kinds.get(type(value), "number")


def split_by_type(schemas: Sequence[ExpandedSchema]) -> Iterator[ExpandedSchema]:
    """Splits each schema that lists several types into one schema per type, since different alternatives of the new
    schema may accept them.
    """
    for schema in schemas:
        types = schema.get("type")
        yield from ([{**schema, "type": one} for one in types] if isinstance(types, list) else [schema])


def _types(schema: ExpandedSchema) -> frozenset[str]:
    """All types that a value can have. `number` includes `integer`, `string` includes dates and times."""
    values = allowed_values(schema)
    declared = schema.get("type", _JSON_TYPES if values is None else [_type_of(value) for value in values])
    types = {declared} if isinstance(declared, str) else set(declared)
    types |= {"string", "number", "boolean"} if "text" in types else set()
    types |= {"integer"} if "number" in types else set()
    return frozenset(types.union(_TEXT_FORMATS) if "string" in types else types)


def share_a_type(old: ExpandedSchema, new: ExpandedSchema) -> bool:
    return not _types(old).isdisjoint(_types(new))


def _compare_values(old: ExpandedSchema, new: ExpandedSchema) -> Iterator[StricterRule]:
    """Compares the types and the lists of allowed values."""
    old_types = _types(old)
    new_types = _types(new)
    if old_types - new_types:
        yield StricterRule(f"is {_describe_value(new)}, not {_describe_value(old)}")
        return
    allowed = allowed_values(new)
    old_allowed = allowed_values(old)
    if allowed is not None:
        missing = [str(value) for value in old_allowed or () if value not in allowed]
        if old_allowed is None:
            yield StricterRule(f"is one of {', '.join(map(str, allowed))}")
        elif missing:
            yield StricterRule(f"is no longer {', '.join(missing)}")


def allowed_values(schema: ExpandedSchema) -> Sequence[Any] | None:
    return [schema["const"]] if "const" in schema else schema.get("enum")


def _describe_limit(message: str, limit: Any) -> str:
    if limit == 1:
        message = re.sub(r"(character|item|field|digit)s", r"\1", message).replace("{new} times", "once")
    return message.format(new=limit)


def _compare_limits(old: ExpandedSchema, new: ExpandedSchema) -> Iterator[StricterRule]:
    """Compares limits. The listed values of an old schema are not checked against the new limits, so that the result is
    uncertain then."""
    is_enumerated = allowed_values(old) is not None and allowed_values(new) is None
    for key, (is_stricter, message) in _LIMITS.items():
        if key in new and (key not in old or _is_tighter(is_stricter, old[key], new[key])):
            yield StricterRule(_describe_limit(message, new[key]), is_certain=not is_enumerated)
    step = new.get("multipleOf")
    if step is not None and ("multipleOf" not in old or old["multipleOf"] % step != 0):
        yield StricterRule(f"is a multiple of {step}", is_certain=not is_enumerated)


def _is_tighter(is_stricter: Callable[[Any, Any], bool], old: Any, new: Any) -> bool:
    """Whether the new limit is stricter. Limits that cannot be compared, a date and a number, count as stricter."""
    try:
        return is_stricter(old, new)
    except TypeError:
        return True


def _compare_patterns(old: ExpandedSchema, new: ExpandedSchema) -> Iterator[StricterRule]:
    """Compares patterns, namespaces and rules, which are either the same or different, never stricter."""
    yield from (StricterRule(f"matches {pattern}") for pattern in _patterns(new) if pattern not in _patterns(old))
    if old.get("nillable") and new.get("nillable") is False:
        yield StricterRule("cannot be nil")
    if "own namespace" in old:
        name = new.get("own namespace", old["own namespace"])
        if old["own namespace"] != name:
            yield _other_namespace(old["own namespace"], name)
    if old.get("namespace") != new.get("namespace"):
        yield StricterRule(f"is in the namespace {new.get('namespace') or 'of no name'}")
    for name, rule in new.get("rules", {}).items():
        if old.get("rules", {}).get(name) != rule:
            yield StricterRule(f"has the rule: {name}")


def _patterns(schema: ExpandedSchema) -> tuple[Any, ...]:
    """Returns the patterns of a schema. A type of XML Schema has the patterns of its base types too."""
    patterns = schema.get("pattern", ())
    return patterns if isinstance(patterns, tuple) else (patterns,)


@cache
def _other_namespace(old: str | None, new: str | None) -> StricterRule:
    """Returns the rule that an element is in another namespace now. It is cached, so that it is one change for all
    fields. It is not certain, because an included file may inherit its namespace.
    """
    return StricterRule(
        f"is in the namespace {'of the root' if new is None else new or 'of no name'}", is_certain=False
    )


def _compare_order(old: ExpandedSchema, new: ExpandedSchema) -> Iterator[StricterRule]:
    """Compares the order of XML elements."""
    before = [name for name in old.get("sequence", ()) if name in new.get("sequence", ())]
    after = [name for name in new.get("sequence", ()) if name in before]
    if before != after:
        yield StricterRule(f"has its fields in another order: {', '.join(after)}")


_TYPE_NAMES: Final = {
    "string": "a string",
    "number": "a number",
    "integer": "an integer",
    "boolean": "true or false",
    "object": "a map",
    "array": "a list",
    "null": "null",
    "date": "a date",
    "time": "a time of day",
    "date-time": "a time",
}


def _describe_value(schema: ExpandedSchema) -> str:
    value = schema.get("properties", {}).get("#text") if "sequence" in schema else None
    if value:
        return f"{_describe_types(_types(value))} with attributes"
    return _describe_types(_types(schema))


def _describe_types(types: frozenset[str]) -> str:
    """The types in words, without the types that a wider type includes."""
    if types >= set(_JSON_TYPES) or "text" in types:
        return "a string" if "text" in types else "anything"
    named = types - {"integer"} if "number" in types else types
    named = named.difference(_TEXT_FORMATS) if "string" in named else named
    words = [text for name, text in _TYPE_NAMES.items() if name in named] + sorted(named - _TYPE_NAMES.keys())
    return " or ".join(words) or "nothing"
