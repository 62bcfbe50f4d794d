"""The single values in a component's options or in a map, each with its path."""

from collections.abc import Iterable, Iterator
from functools import cache
from typing import Any, Final, get_args

import msgspec
from msgspec import Struct

from esb.plugin.option_types import DateFormat, Expression, Secret, Template

_CONTAINERS: Final = (dict, list, tuple, Struct)


def leaves(
    value: Any, path: tuple[str | int, ...] = (), *, all_fields: bool = False
) -> Iterator[tuple[tuple[str | int, ...], Any]]:
    """Every single value of a section or list, with its path of keys. Without `all_fields`, only those fields of a
    Struct are visited that may hold an expression, a template or a secret."""
    if not isinstance(value, _CONTAINERS):
        if path:
            yield path, value
        return
    for key, item in _list_items(value, all_fields=all_fields):
        if isinstance(item, _CONTAINERS):
            yield from leaves(item, (*path, key), all_fields=all_fields)
        else:  # a generator for each single value would double the time
            yield (*path, key), item


def _list_items(container: Any, *, all_fields: bool) -> Iterable[tuple[str | int, Any]]:
    if isinstance(container, dict):
        return container.items()
    if not isinstance(container, Struct):
        return enumerate(container)
    if all_fields:
        return zip(container.__struct_encode_fields__, msgspec.structs.astuple(container), strict=True)
    return [(key, getattr(container, name)) for name, key in _text_fields(type(container))]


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
