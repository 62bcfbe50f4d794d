"""Lists the fields of the JSON that a Python type is written as."""

import sys
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from datetime import date
from enum import Enum
from functools import cache
from pathlib import PurePath
from types import NoneType, UnionType
from typing import (
    Annotated,
    Any,
    Literal,
    NotRequired,
    Required,
    Union,
    get_args,
    get_origin,
    get_type_hints,
    is_typeddict,
)

import msgspec

_WORDS = (
    (NoneType, "null"),
    (bool, "boolean"),
    (int, "integer"),
    (float, "number"),
    ((str, bytes, PurePath, date, Enum), "string"),
    (Mapping, "object"),
    (Collection, "list"),
)
"""The first row that fits a class gives its name in JSON."""


class Absent:
    """The type of a field that is left out."""


@cache
def find_names(module_name: str) -> dict[str, Any]:
    """The names of a module, with those that it imports late."""
    module = sys.modules[module_name]
    return {name: getattr(module, name) for name in list(vars(module))}


@cache
def read_hints(owner: Any) -> dict[str, Any]:
    """The annotations of a class or function."""
    return get_type_hints(owner, include_extras=True)


def list_variants(kind: Any) -> list[Any]:
    """The members of a union, without their marks. Any other type is its own single variant."""
    origin, inner = get_origin(kind), get_args(kind)
    if origin in (Annotated, Required):
        return list_variants(inner[0])
    if origin is NotRequired:
        return [*list_variants(inner[0]), Absent]
    if origin in (Union, UnionType):
        return [variant for member in inner for variant in list_variants(member)]
    if origin is Literal:
        return [type(value) for value in inner]
    return [kind]


def join_types(kinds: Iterable[Any]) -> Any:
    """The union of these types."""
    return Union[tuple(kinds)]  # noqa: UP007  # `|` takes no sequence


def has_fields(kind: Any) -> bool:
    return is_typeddict(kind) or hasattr(kind, "__struct_fields__")


def read_fields(kind: Any) -> dict[str, Any]:
    """The types of the fields of a TypedDict or a Struct, by their names in JSON."""
    hints = read_hints(kind)
    if is_typeddict(kind):
        optional = {name for name in kind.__optional_keys__ if get_origin(hints[name]) is not Required}
        return {name: join_types([hint, Absent]) if name in optional else hint for name, hint in hints.items()}
    names = zip(kind.__struct_fields__, kind.__struct_encode_fields__, strict=True)
    fields = {written: hints[name] for name, written in names}
    if kind.__struct_config__.omit_defaults:
        for field in msgspec.structs.fields(kind):
            if not field.required:
                fields[field.encode_name] = join_types([hints[field.name], Absent])
    return fields


def merge_fields(objects: Sequence[Any]) -> dict[str, Any]:
    """The fields of a value that has one of these types."""
    fields = [read_fields(kind) for kind in objects]
    return {name: join_types(own.get(name, Absent) for own in fields) for name in sorted(set().union(*fields))}


def name_in_json(kind: Any) -> str:
    if kind is Absent:
        return "absent"
    if kind in (Any, object):
        return "any"
    if has_fields(kind):
        return "object"
    for classes, word in _WORDS:
        if issubclass(get_origin(kind) or kind, classes):
            return word
    raise TypeError(f"{kind} has no known form in JSON")


def list_items(kind: Any) -> list[Any]:
    """The types of the items of a list or a tuple."""
    return [item for item in get_args(kind) if item is not ...]


def list_json_fields(kind: Any, path: str = "", around: tuple[Any, ...] = ()) -> Iterator[tuple[str, str]]:
    """The path and the types of each value, such as `.routes[].name` and `string or null`. `.*` stands for the keys of a
    mapping. A type that contains itself is listed once."""
    variants = list_variants(kind)
    yield path or ".", " or ".join(sorted(set(map(name_in_json, variants)), key=_rank_word))
    variants = [variant for variant in variants if variant not in around]
    objects = [variant for variant in variants if has_fields(variant)]
    around = (*around, *objects)
    for name, field in merge_fields(objects).items():
        yield from list_json_fields(field, f"{path}.{name}", around)
    generic = [variant for variant in variants if get_origin(variant)]
    items = [item for variant in generic if name_in_json(variant) == "list" for item in list_items(variant)]
    if items:
        yield from list_json_fields(join_types(items), f"{path or '.'}[]", around)
    values = [get_args(variant)[1] for variant in generic if name_in_json(variant) == "object"]
    if values:
        yield from list_json_fields(join_types(values), f"{path}.*", around)


def _rank_word(word: str) -> tuple[bool, bool, str]:
    return word == "absent", word == "null", word
