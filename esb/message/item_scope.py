"""The variables of an expression that is evaluated for one item of a list."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

ONE_ITEM: Final = "[]"
"""Stands for an index among the names of a path."""


class ItemScope(dict[str, Any]):
    """`item`, and all variables of the outer scope. `item_names` are the names of the path that the item comes from.

    `memo` keeps what is the same for all items, and `origins` has the paths of the named values. Both are those of the
    outer scope unless they are set."""

    __slots__ = ("_outer", "item_names", "memo", "origins")
    memo: dict[Any, Any]
    origins: Mapping[str, tuple[str, ...]]

    def __init__(self, outer: Mapping[str, Any], item: Any, item_names: tuple[str, ...] = ()) -> None:
        super().__init__(item=item)
        self._outer = outer
        self.item_names = item_names

    def __getattr__(self, name: str) -> Any:
        return getattr(self._outer, name)

    def __missing__(self, name: str) -> Any:
        return self._outer[name]

    def get(self, name: str, default: Any = None) -> Any:
        return self[name] if name in self else self._outer.get(name, default)


def full_names(scope: Any, names: tuple[str, ...]) -> tuple[str, ...]:
    """The names of a path, with those of `item` or of a named value in its place. A computed value has none."""
    if not names or names[0] == "body":
        return names
    if names[0] != "item":
        above = getattr(scope, "origins", {}).get(names[0], names[:1])
        return (*above, *names[1:]) if above else ()
    return (*(getattr(scope, "item_names", ()) or ("", ONE_ITEM)), *names[1:])
