"""The single values in a component's options or in a map, each with its path."""

from __future__ import annotations

from collections.abc import Iterator
from functools import cache
from typing import Any, get_args

import msgspec
from msgspec import Struct

from esb.plugin.option_types import DateFormat, Expression, Secret, Template


def leaves(
    value: Any, path: tuple[str | int, ...] = (), *, all_fields: bool = False
) -> Iterator[tuple[tuple[str | int, ...], Any]]:
    """Every single value of a section or list, with its path of keys. Without `all_fields`, only those fields of a
    Struct are visited that may hold an expression, a template or a secret."""
    if isinstance(value, Struct):
        names = zip(value.__struct_fields__, value.__struct_encode_fields__, strict=True)
        fields = names if all_fields else _text_fields(type(value))
        for name, encoded in fields:
            yield from leaves(getattr(value, name), (*path, encoded), all_fields=all_fields)
    elif isinstance(value, dict):
        for key, item in value.items():
            yield from leaves(item, (*path, key), all_fields=all_fields)
    elif isinstance(value, (list, tuple)):
        for index, item in enumerate(value):
            yield from leaves(item, (*path, index), all_fields=all_fields)
    elif path:
        yield path, value


@cache
def _text_fields(kind: type[Struct]) -> tuple[tuple[str, str], ...]:
    """The name and key of each field that may hold an expression, a template or a secret."""
    return tuple(
        (field.name, field.encode_name) for field in msgspec.structs.fields(kind) if _may_hold_text(field.type, (kind,))
    )


def _may_hold_text(kind: Any, seen: tuple[type[Struct], ...]) -> bool:
    """Whether a value of this type may hold an expression, a template or a secret. `seen` are the Structs around it,
    since a Struct may contain itself."""
    if kind is Any or (isinstance(kind, type) and issubclass(kind, (Expression, Template, Secret, DateFormat))):
        return True
    if isinstance(kind, type) and issubclass(kind, Struct):
        inner = () if kind in seen else msgspec.structs.fields(kind)
        return any(_may_hold_text(field.type, (*seen, kind)) for field in inner)
    return any(_may_hold_text(part, seen) for part in get_args(kind))
