"""Handles a field that a condition or a loop lacks: refuses a wrong letter case, and tells the route's watch. It runs
only when a name is missing.
"""

from typing import Any

from esb.errors import ExpressionError, MissingField
from esb.expressions.empty_values import leaves_undecided
from esb.expressions.tree_access import KeyAbsent
from esb.message.guesses import WORK
from esb.message.trees.item_scope import body_scope
from esb.message.trees.missing_names import find_other_case, refuse_other_case


def check_missing(error: ExpressionError, scope: Any, test: Any = None) -> None:
    """Reports a missing field to the route's watch, or raises ExpressionError if the name exists in another letter
    case.

    Call it before going on without the field of `error`. `test` is a part of the expression around that field.
    """
    owner, name = _owner_and_name(error)
    refuse_other_case(owner, name, error.place)
    if isinstance(name, str) and (owner or test is not None):  # an empty parent of a list says nothing about names
        note_missing(scope, name)


def note_missing(scope: Any, name: str) -> None:
    """Tells the route's watch that a message lacks the field `name`, which may be a list with a new name."""
    if (watch := WORK.get().watch) is not None:
        watch.note_missing(body_scope(scope), name)


def choose_error(
    first: ExpressionError | None, error: ExpressionError, scope: Any, test: Any, needs_all: bool
) -> ExpressionError:
    """Returns the error to keep when several operands of a condition fail. `test` is None where a missing field has an
    outcome of its own.

    An optional field must not hide a misspelt one, nor an empty field an absent one. Otherwise a missing field stands
    for false. So it decides `&&` and `all` (`needs_all`), but not `||` and `exists`.
    """
    if find_other_case(*_owner_and_name(error)):
        return error
    if test is not None:
        check_missing(error, scope, test)
    if first is None:
        return error
    if find_other_case(*_owner_and_name(first)):
        return first
    if test is None and (leaves_undecided(first, scope) or leaves_undecided(error, scope)):
        return first if leaves_undecided(first, scope) else error
    decides = [one for one in (first, error) if isinstance(one, MissingField) == needs_all]
    return decides[0] if decides else first


def check_has(owner: Any, name: str, text: str) -> None:
    """Raises KeyAbsent if `has()` in the expression `text` is false only because of the letter case."""
    other = find_other_case(owner, name)
    if other and f".{other}" not in text:
        raise KeyAbsent(owner, name)


def refuse_misspelt(error: MissingField) -> None:
    """Raises ExpressionError if the missing name is there in another letter case."""
    refuse_other_case(*_owner_and_name(error), error.place)


def _owner_and_name(error: ExpressionError) -> tuple[Any, Any]:
    return getattr(error, "owner", None), getattr(error, "field", None)
