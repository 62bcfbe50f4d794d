"""Scopes: the variables of an expression over a body, or over one item of a list."""

from collections.abc import Mapping
from datetime import UTC, tzinfo
from typing import Any, Final

from esb.message.caches import sized_cache
from esb.message.trees.tree_types import TreeTypes
from esb.message.values.typed_keys import TypedFrom

ONE_ITEM: Final = "[]"
"""Stands for an index among the names of a path."""


class BodyScope(dict[str, Any]):
    """The variables of an expression, with properties that say how the body was read.

    This class has the defaults for plain variables that belong to no message. `MessageScope` describes the properties.
    """

    __slots__ = ()

    @property
    def format(self) -> str:
        return ""

    @property
    def types(self) -> TreeTypes | None:
        return None

    @property
    def typed_from(self) -> TypedFrom:
        return ""

    @property
    def zone(self) -> tzinfo:
        return UTC

    @property
    def decimal_mark(self) -> str:
        return ""

    @property
    def key_mark(self) -> str:
        return self.decimal_mark

    def refuses_thousands(self) -> bool:
        return False


class FileScope(BodyScope):
    """A scope without variables, which only passes a file's decimal mark to the functions that parse numbers."""

    __slots__ = ("_decimal_mark",)

    def __init__(self, decimal_mark: str) -> None:
        self._decimal_mark = decimal_mark

    @property
    def decimal_mark(self) -> str:
        return self._decimal_mark


class InnerScope(dict[str, Any]):
    """Adds variables to the scope `base`, and has its attributes. `outermost` is the result of `body_scope`."""

    __slots__ = ("base", "outermost")
    outermost: BodyScope
    base: Mapping[str, Any]

    def __getattr__(self, name: str) -> Any:
        return getattr(self.base, name)


_PLAIN: Final = BodyScope()


def body_scope(scope: object) -> BodyScope:
    """Returns the outermost scope of an expression's variables, which knows how the body was read.

    Plugins may evaluate an expression with any mapping, which gets the defaults.
    """
    if isinstance(scope, BodyScope):
        return scope
    return scope.outermost if isinstance(scope, InnerScope) else _PLAIN


class ItemScope(InnerScope):
    """The variables of an expression over one item of a list: `item`, and all variables of the outer scope.

    `item_names` are the names of the path that the item comes from. `memo` keeps what is the same for all items, and
    `paths` has the paths of the named values. Both are those of the outer scope unless they are set.
    """

    __slots__ = ("item_names", "memo", "paths")
    memo: dict[Any, Any]
    paths: Mapping[str, tuple[str, ...]]

    def __init__(self, outer: Mapping[str, Any], item: Any, item_names: tuple[str, ...] = ()) -> None:
        self["item"] = item
        self.base = outer
        self.outermost = body_scope(outer)
        self.item_names = item_names

    def __missing__(self, name: str) -> Any:
        return self.base[name]

    def get(self, name: str, default: Any = None) -> Any:
        return self[name] if name in self else self.base.get(name, default)


def full_names(scope: Any, names: tuple[str, ...]) -> tuple[str, ...]:
    """Expands a path that begins with `item` or with a named value into the full path that it stands for.

    The result is empty for a computed value.
    """
    if not names or names[0] == "body":
        return names
    if names[0] != "item":
        above = getattr(scope, "paths", {}).get(names[0], names[:1])
        return (*above, *names[1:]) if above else ()
    return (*(getattr(scope, "item_names", ()) or ("", ONE_ITEM)), *names[1:])


@sized_cache(1024)
def without_indexes(names: tuple[str, ...]) -> tuple[str, ...]:
    """Returns the field names of a path, without the marker `ONE_ITEM` that stands for an index into a list."""
    return tuple(name for name in names if name != ONE_ITEM)


def declared_field(scope: Any, names: tuple[str, ...]) -> TreeTypes | None:
    """Returns the types that the read step declares for the body's field at a path in an expression; None when it
    declares none.
    """
    if (types := body_scope(scope).types) is None:
        return None
    keys = [name for name in full_names(scope, names) if name != ONE_ITEM]
    return types.at(keys[1:]) if keys[:1] == ["body"] else None
