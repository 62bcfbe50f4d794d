"""Keeps the earlier names of the plugin interface working, for plugins that call, implement or override them."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from inspect import getattr_static
from typing import Any, Final, Protocol, TypeVar, cast

from msgspec import UNSET, Struct
from msgspec.structs import force_setattr

T = TypeVar("T")
C = TypeVar("C", bound=type)

OLD_EXPORTS: Final = {"Outcome": "PlanResult", "Told": "ReplyMark", "instead": "value_for_missing"}
"""The present name for each old name of the package `esb`."""
OLD_NAMES: Final[dict[type, Mapping[str, str]]] = {}
"""For each class with renamed members: the present name by the old one."""


def renamed(**names: str) -> Callable[[C], C]:
    """Makes each old name (`old="new"`) of a class an alias. A subclass that defines one name of a pair gets both.

    A Struct keeps the old name as a field with the default UNSET, because its constructor and `replace` accept only
    fields. The value given for it is `_old`, and `__post_init__` calls `move_old_fields`."""

    def decorate(kind: Any) -> Any:
        def alias_overrides(subclass: type, /, **arguments: Any) -> None:
            super(kind, subclass).__init_subclass__(**arguments)
            for pair in names.items():
                nearest = next(vars(base) for base in subclass.__mro__ if vars(base).keys() & pair)
                for name, other in (pair, pair[::-1]):
                    if name not in nearest:
                        setattr(subclass, name, nearest[other])

        OLD_NAMES[kind] = names
        for old, new in names.items():
            if old in vars(kind):
                setattr(kind, f"_{old}", vars(kind)[old])
            setattr(kind, old, getattr_static(kind, new))
        kind.__init_subclass__ = classmethod(alias_overrides)
        return kind

    return decorate


def move_old_fields(value: Struct, kind: type) -> None:
    """Copies the arguments that a plugin has given to a Struct under their former names into the renamed fields, and
    clears the old ones.
    """
    for old, new in OLD_NAMES[kind].items():
        if (given := getattr(value, f"_{old}", UNSET)) is not UNSET:
            force_setattr(value, new, given)
            force_setattr(value, f"_{old}", UNSET)


def with_new_names(implementation: T, kind: type) -> T:
    """Makes the present names of the interface `kind` work on an implementation that has only old ones.

    Any other implementation is returned as it is.
    """
    old_names = {
        new: old
        for old, new in OLD_NAMES[kind].items()
        if not hasattr(implementation, new) and hasattr(implementation, old)
    }
    return cast("T", _RenamedView(implementation, old_names)) if old_names else implementation


class _RenamedView:
    """A proxy that finds the members of an implementation under their old names."""

    def __init__(self, implementation: object, old_names: Mapping[str, str]) -> None:
        self._implementation = implementation
        self._old_names = old_names

    def __getattr__(self, name: str) -> Any:
        return getattr(self._implementation, self._old_names.get(name, name))


class EitherName(type(Protocol)):  # type: ignore[misc]
    """The metaclass of a runtime protocol with renamed members: `isinstance` accepts either name of each."""

    def __instancecheck__(cls, instance: object) -> bool:
        names = OLD_NAMES.get(cls)
        if names is None:
            return bool(super().__instancecheck__(instance))
        members = {*cls.__annotations__, *(name for name in vars(cls) if not name.startswith("_"))} - names.keys()
        view = with_new_names(instance, cls)
        return all(hasattr(view, name) for name in members)
