"""The fields of a JSON Schema as rows of a table. Pure functions."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from itertools import chain, islice
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import replace

MAX_FIELDS: Final = 500
_LIMITS: Final = ("enum", "const", "format", "pattern", "minimum", "maximum", "minLength", "maxLength", "minItems")


class Field(Struct, frozen=True):
    """One field, with its path from the body."""

    path: str
    type: str
    is_required: bool
    rules: str
    about: str


def list_fields(schema: Any, schemas: Mapping[str, Any]) -> list[Field]:
    """The first fields of a schema. `schemas` are its referenced schemas, by name."""
    return list(islice(_fields_below(schema, "", {"components": {"schemas": schemas}}, frozenset()), MAX_FIELDS))


def _fields_below(schema: Any, path: str, root: Mapping[str, Any], seen: frozenset[str]) -> Iterator[Field]:
    schema, seen = _resolve(schema, root, seen)
    for name, inner in schema.get("properties", {}).items():
        found, place = _resolve(inner, root, seen)[0], f"{path}.{name}".removeprefix(".")
        rules = "; ".join(f"{key} {_join(found[key], ', ')}" for key in _LIMITS if key in found)
        is_required = name in schema.get("required", ())
        yield Field(place, _join(found.get("type", ""), " or "), is_required, rules, found.get("description", ""))
        yield from _fields_below(inner, place, root, seen)
    if "items" in schema:
        yield from _fields_below(schema["items"], f"{path}[]", root, seen)
    for inner in schema.get("allOf", ()):
        yield from _fields_below(inner, path, root, seen)
    forms = (*schema.get("anyOf", ()), *schema.get("oneOf", ()))
    yield from _merge_forms([list(islice(_fields_below(inner, path, root, seen), MAX_FIELDS)) for inner in forms])


def _merge_forms(forms: list[list[Field]]) -> Iterator[Field]:
    """The fields of alternatives, each once. It is required when all alternatives with fields require it."""
    by_path: dict[str, list[Field]] = {}
    for field in chain(*forms):
        by_path.setdefault(field.path.replace("[]", ""), []).append(field)
    for same in by_path.values():
        yield replace(same[0], is_required=sum(field.is_required for field in same) >= sum(map(bool, forms)))


def _resolve(schema: Any, root: Mapping[str, Any], seen: frozenset[str]) -> tuple[Mapping[str, Any], frozenset[str]]:
    """The schema with its references resolved. A schema that contains itself is followed once."""
    if not isinstance(schema, Mapping):
        return {}, seen
    reference = schema.get("$ref")
    if not isinstance(reference, str) or reference in seen:
        return schema, seen
    found: Any = root
    for key in reference.split("/")[1:]:
        found = found.get(key) if isinstance(found, Mapping) else None
    inner, seen = _resolve(found, root, seen | {reference})
    return {**inner, **schema}, seen


def _join(value: Any, separator: str) -> str:
    return separator.join(map(str, value)) if isinstance(value, list) else str(value)
