"""Withholds the fields of a response that may have values of messages, from a user without the right to payloads. Pure.

A TypedDict declares such a field by a mark. Its text is never searched for values, because plugins and partners word
many reasons: the whole text is replaced by one that is made of other fields.
"""

from collections.abc import Callable, Mapping
from functools import cache
from types import UnionType
from typing import (
    Annotated,
    Any,
    Final,
    NotRequired,
    Required,
    Union,
    get_args,
    get_origin,
    get_type_hints,
    is_typeddict,
)

from msgspec import Struct

NO_RIGHT: Final = "(not shown: this needs the right to see payloads)"

Entry = Mapping[str, Any]


class PayloadMark(Struct, frozen=True):
    """An annotation for a field that may have values of messages. `substitute` gets the content of the field and the
    entry that has it, and returns what a user without the right sees. An empty field stays empty.
    """

    substitute: Callable[[Any, Entry], object]


Reason = Annotated[str, PayloadMark(lambda _, entry: entry.get("trouble") or NO_RIGHT)]
"""A text about a message. The field `trouble` of the same entry takes its place, which says it without values."""


class _Shape(Struct, frozen=True):
    """Says where a type has marks: on itself, in the fields of TypedDicts (`entries`), or in its items."""

    mark: PayloadMark | None = None
    entries: tuple[object, ...] = ()
    item: _Shape | None = None


def _shape_of(kind: object) -> _Shape | None:
    origin = get_origin(kind)
    inner = get_args(kind)
    if origin in (Annotated, Required, NotRequired):
        marks = [mark for mark in inner[1:] if isinstance(mark, PayloadMark)]
        return _Shape(mark=marks[0]) if marks else _shape_of(inner[0])
    if origin in (Union, UnionType):
        entries = tuple(filter(is_typeddict, inner))
        return _Shape(entries=entries) if entries else _shape_of(inner[0])
    if is_typeddict(kind):
        return _Shape(entries=(kind,))
    item = _shape_of(inner[-1]) if inner else None
    return None if item is None else _Shape(item=item)


@cache
def _fields_of(entries: tuple[object, ...]) -> Mapping[str, _Shape]:
    hints = [hint for entry in entries for hint in get_type_hints(entry, include_extras=True).items()]
    return {field: shape for field, kind in hints if (shape := _shape_of(kind))}


def withhold_payloads(response: Any, kind: object) -> Any:
    """Returns a copy of a response of this type, with a substitute in each marked field."""
    return _withhold(response, _shape_of(kind), {})


def _withhold(value: Any, shape: _Shape | None, entry: Entry) -> Any:
    if shape is None or not value:
        return value
    if shape.mark is not None:
        return shape.mark.substitute(value, entry)
    if isinstance(value, list | tuple):
        return [_withhold(item, shape.item, entry) for item in value]
    fields = _fields_of(shape.entries)
    return {field: _withhold(item, fields.get(field, shape.item), value) for field, item in value.items()}
