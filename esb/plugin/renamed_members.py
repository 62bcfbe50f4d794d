"""Refuses an object of a plugin that has a member under its former name, which the bus would never look at."""

import inspect
from annotationlib import Format
from collections.abc import Callable, Collection, Mapping
from functools import partial
from typing import Any, Final

from esb.errors import OptionError
from esb.plugin.renames import RENAMED_MEMBERS


class RenamedMember(OptionError):
    """An object of a plugin has a member of the interface under its former name."""


def _is_method(argument_count: int, value: Any) -> bool:
    """Returns whether the value can be called with so many arguments."""
    try:
        inspect.signature(value, annotation_format=Format.STRING).bind(*[None] * argument_count)
    except TypeError:
        return False
    except ValueError:  # a built-in function without a signature
        return True
    return True


def _is_names(value: Any) -> bool:
    return isinstance(value, Collection) and all(isinstance(item, str) for item in value)


_SHAPES: Final[Mapping[str, Callable[[Any], bool]]] = {
    "receiving_members": _is_names,
    "stores_bodies": lambda value: isinstance(value, int),
    "explain_result": partial(_is_method, 1),
    "fields_read": partial(_is_method, 0),
}
"""The test whether a value fits an optional member. Any other renamed member is a method."""


def refuse_renamed_members(implementation: object, interface: str) -> None:
    """Raises RenamedMember if an object, or a class, has a member of this interface only under its former name.

    A value that does not fit the member, such as a counter named `reads`, is the plugin's own and is accepted.
    """
    kind = implementation if isinstance(implementation, type) else type(implementation)
    for former, present in RENAMED_MEMBERS[interface].items():
        fits = _SHAPES.get(present, callable)
        if fits(_read_member(implementation, former)) and not _prefers(implementation, kind, present, former):
            text = f"{kind.__name__}.{former} is never used: esb knows this member as {present}"
            hint = f"rename it to {present}. If it has another purpose, give it any other name"
            raise RenamedMember("", text, hint, code="E135")


def _read_member(implementation: object, name: str) -> object:
    """Returns the member, or None if it is absent or a property that fails."""
    try:
        return getattr(implementation, name, None)
    except Exception:
        return None


def _prefers(implementation: object, kind: type, present: str, former: str) -> bool:
    """Returns whether the present name is defined, and no subclass tries to override it by the former one."""
    for owner in (implementation, *kind.__mro__):
        names = getattr(owner, "__dict__", {})
        if present in names or former in names:
            return present in names
    return hasattr(implementation, present)
