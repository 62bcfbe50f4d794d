"""The rules for a name that a message lacks while it has that name in another letter case or spelling."""

from itertools import islice
from typing import Any, Final

from esb.errors import ExpressionError, MissingField
from esb.message.guesses import WORK
from esb.message.trees.absent_list import is_misspelling
from esb.message.values.value_rules import has_no_value

_MAX_COMPARED_NAMES: Final = 300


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


def find_new_spelling(owner: Any, name: str) -> str:
    """Returns the field of `owner` that has a value and a name like `name`, or "". A field that the running route names
    too is another one.
    """
    watch = WORK.get().watch
    if not isinstance(owner, dict) or watch is None:
        return ""
    for key in islice(owner, _MAX_COMPARED_NAMES):
        is_similar = isinstance(key, str) and is_misspelling(name, key)
        if is_similar and not has_no_value(owner[key]) and watch.names_only(name, key, is_removed=False):
            return str(key)
    return ""


def refuse_other_case(owner: Any, name: Any, place: str, *, is_removed: bool = False) -> None:
    """Raises ExpressionError if `owner` has the missing `name` in another letter case.

    It raises no MissingField, because that would only make a case false.
    """
    if other := find_other_case(owner, name, is_removed=is_removed):
        raise ExpressionError(f'{place} is missing. Hint: did you mean "{other}"?', code=MissingField.code, place=place)
