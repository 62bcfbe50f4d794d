"""The one rule for a name that a message lacks while it has that name in another letter case."""

from __future__ import annotations

from typing import Any

from esb.errors import ExpressionError, MissingField
from esb.message.guesses import WORK
from esb.message.values.value_rules import has_no_value


def find_other_case(owner: Any, name: Any, *, is_removed: bool = False) -> str:
    """Returns the field of `owner` that is `name` in another letter case and has a value, or "" if there is none.

    It also returns "" outside of a route, and if the running route names both spellings.
    """
    if not isinstance(owner, dict) or not isinstance(name, str):
        return ""
    watch = WORK.get().watch
    if watch is None:
        return ""
    wanted = name.lower()
    for key in owner:
        is_same = isinstance(key, str) and key.lower() == wanted
        if is_same and not has_no_value(owner[key]) and watch.names_only(name, key, is_removed=is_removed):
            return str(key)
    return ""


def refuse_other_case(owner: Any, name: Any, place: str, *, is_removed: bool = False) -> None:
    """Raises ExpressionError if `owner` has the missing `name` in another letter case.

    It raises no MissingField, because that would only make a case false.
    """
    if other := find_other_case(owner, name, is_removed=is_removed):
        raise ExpressionError(f'{place} is missing. Hint: did you mean "{other}"?', code=MissingField.code, place=place)
