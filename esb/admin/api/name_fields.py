"""Translates the names of renamed routes and targets in requests and responses. Pure.

Only a field that its TypedDict declares as a name is changed, by a mark or by being called `route` or `target`. Texts
are never searched, because users and partners word many of them: a sentence gets the written name where it is made.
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

from esb.message.part_names import Names

ROUTE_COMPONENTS: Final = frozenset(
    {"route", "source", "drift", "guess", "review", "subscription", "requests", "crash"}
)
"""The kinds of components that belong to one route, as in `drift.orders`."""


class NameMark(Struct, frozen=True):
    """An annotation for a field that contains the name of a route or target, which `show` translates after a rename.
    `show` also gets the value of the field `beside` in the same entry, if that is set.
    """

    show: Callable[..., str]
    beside: str = ""


def show_source(names: Names, source: str) -> str:
    """Translates a source such as `orders`, `orders.1` or `route.orders.1` from the stored name of its route to the
    name in the configuration.
    """
    if source.startswith("route."):
        return names.shown_part(source)
    return names.shown_part(f"route.{source}").removeprefix("route.")


def _show_group(names: Names, group: str, own_target: str | None) -> str:
    """Translates the names in the ID of a group of held items, `ROUTE/CAUSE` or `ROUTE/TARGET/CAUSE`. For a group of
    messages, `own_target` is "".
    """
    match group.split("/", 1 if own_target == "" else 2):
        case [route, target, cause]:
            return f"{names.shown('route', route)}/{names.shown('target', target)}/{cause}"
        case [route, cause]:
            return f"{names.shown('route', route)}/{cause}"
    return group


def show_scoped(names: Names, name: str, scope: str) -> str:
    """Translates the stored name of a route, target or source to its name in the configuration. The names of other
    scopes do not change.
    """
    match scope:
        case "route" | "target":
            return names.shown(scope, name)
        case "source":
            return show_source(names, name)
    return name


def _show_part(names: Names, part: str) -> str:
    kind, *rest = part.split(".", 2)
    if rest and kind in (*ROUTE_COMPONENTS, "inbox", "home"):
        rest[0] = names.shown("route", rest[0])
    elif rest and kind in ("target", "ack"):
        rest[0] = names.shown("target", rest[0])
    return ".".join([kind, *rest])


def show_subject(names: Names, subject: str) -> str:
    """Translates the name in the subject of an incident, which is a component or `login.ROUTE`."""
    kind, _, route = subject.partition(".")
    return f"login.{names.shown('route', route)}" if kind == "login" else _show_part(names, subject)


def _in_first_word(show: Callable[[Names, str], str]) -> NameMark:
    def show_first(names: Names, text: str) -> str:
        first, space, rest = text.partition(" ")
        return show(names, first) + space + rest

    return NameMark(show_first)


RouteName = Annotated[str, NameMark(lambda names, name: names.shown("route", name))]
TargetName = Annotated[str, NameMark(lambda names, name: names.shown("target", name))]
SourceName = Annotated[str, NameMark(show_source)]
GroupName = Annotated[str, NameMark(_show_group, beside="target")]
ScopedName = Annotated[str, NameMark(show_scoped, beside="scope")]
PartName = Annotated[str, NameMark(_show_part)]
"""A component, such as `target.erp` or `drift.orders`."""
SubjectName = Annotated[str, NameMark(show_subject)]
RouteAndMore = Annotated[str, _in_first_word(show_source)]
PartAndMore = Annotated[str, _in_first_word(_show_part)]
"""An identity of several words, of which only the first is a name."""

_USUAL_FIELDS: Final[Mapping[str, object]] = frozendict(
    route=RouteName,
    routes=RouteName,
    target=TargetName,
    targets=TargetName,
    component=PartName,
)


class _Shape(Struct, frozen=True):
    """Says where a type contains names of routes or targets: in the text itself (`mark`), in the fields of TypedDicts
    (`entries`), or in the keys and items of a collection.
    """

    mark: NameMark | None = None
    entries: tuple[object, ...] = ()
    key: _Shape | None = None
    item: _Shape | None = None


def _shape_of(kind: object, field: str = "") -> _Shape | None:
    """Finds where a type has names of routes or targets. None for a type that cannot have a name."""
    origin = get_origin(kind)
    inner = get_args(kind)
    if kind is str:
        return _shape_of(_USUAL_FIELDS.get(field))
    if origin in (Annotated, Required, NotRequired):
        marks = [mark for mark in inner[1:] if isinstance(mark, NameMark)]
        return _Shape(mark=marks[0]) if marks else _shape_of(inner[0], field)
    if origin in (Union, UnionType):
        entries = tuple(filter(is_typeddict, inner))
        return _Shape(entries=entries) if entries else _shape_of(inner[0], field)
    if is_typeddict(kind):
        return _Shape(entries=(kind,))
    if origin in (dict, Mapping):
        return _Shape(key=_shape_of(inner[0]), item=_shape_of(inner[1]))
    return _Shape(item=_shape_of(inner[0], field)) if inner else None


@cache
def _fields_of(kinds: tuple[object, ...]) -> Mapping[str, _Shape | None]:
    hints = [hint for kind in kinds for hint in get_type_hints(kind, include_extras=True).items()]
    return {field: _shape_of(kind, field) for field, kind in hints}


def translate_names(value: Any, kind: object, names: Names) -> Any:
    """Returns a copy of a request or response in which renamed routes and targets have their names in the
    configuration. With `names.inverse` they get their stored names.
    """
    return _translate(value, _shape_of(kind), names) if names else value


def _translate(value: Any, shape: _Shape | None, names: Names, entry: Mapping[str, object] = {}) -> Any:
    if shape is None:
        return value
    if isinstance(value, str) and shape.mark is not None:
        beside = [entry.get(shape.mark.beside)] if shape.mark.beside else []
        return shape.mark.show(names, value, *beside)
    if isinstance(value, list | tuple):
        return [_translate(item, shape.item, names) for item in value]
    if not isinstance(value, Mapping):
        return value
    fields = _fields_of(shape.entries)
    return {
        _translate(key, shape.key, names): _translate(item, fields.get(key, shape.item), names, value)
        for key, item in value.items()
    }
