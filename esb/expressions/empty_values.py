"""Tells an empty value, which a case can compare, from an absent name, which may have been renamed.

An absent name that is known to be optional leaves nothing undecided. An empty value equals no other value.
In `<` and `>` it leaves a case undecided only if 0 would give another result.
"""

from collections.abc import Callable, Mapping
from typing import Any

from esb.errors import ExpressionError, MissingField
from esb.message.guesses import WORK, without_guesses
from esb.message.trees.item_scope import body_scope
from esb.message.trees.missing_names import find_new_spelling
from esb.message.trees.tree_rules import TREE_RULES
from esb.message.values.value_rules import has_no_value
from esb.message.xml.element_text import TEXT_KEY, operand_text


class EmptyInOrder(MissingField):
    """The error for an empty value that has made `<` or `>` false, where 0 in its place might not."""

    def __init__(self, place: str) -> None:
        super().__init__(f"{place} has no value", place=place)


def leaves_undecided(error: Exception, scope: Any, allows_absent: bool = False) -> bool:
    """Whether an error leaves a condition undecided: it is about an absent name, or about an empty value that matters.
    See `is_optional` for `allows_absent`.
    """
    if isinstance(error, EmptyInOrder):
        return True
    return _is_absent_name(error, scope) and not is_optional(error, scope, allows_absent)


def is_optional(error: Exception, scope: Any, allows_absent: bool) -> bool:
    """Whether an error is about an absent name that a contract calls optional, or about any in a condition that
    `allows_absent` names. The variables of a source or a route are optional too, since no sender can rename them.
    Beside a similar name it is never optional.
    """
    if not _is_absent_name(error, scope):
        return False
    name = str(getattr(error, "field", ""))
    watch = WORK.get().watch
    is_own = getattr(error, "place", "") in (f"source.{name}", f"local.{name}")
    is_expected = allows_absent or is_own or (watch is not None and watch.is_optional(name))
    return is_expected and not find_new_spelling(getattr(error, "owner", None), name)


def _is_absent_name(error: Exception, scope: Any) -> bool:
    """Whether an error says that an object lacks a name. A field of null is only empty. So is an absent segment or
    field of a format such as HL7, whose senders leave out what has no value.
    """
    name = getattr(error, "field", None)
    if not isinstance(name, str) or name == TEXT_KEY:
        return False
    if TREE_RULES[body_scope(scope).format].numbered and (name.isdigit() or name.isupper()):
        return False
    return not is_empty_parent(getattr(error, "owner", None))


def is_empty_parent(owner: Any) -> bool:
    """Whether a value is null, nil or empty, so that all its fields are empty. An object without fields lacks them."""
    return has_no_value(owner) and (bool(owner) or not isinstance(owner, Mapping))


def zero_if_empty(value: Any) -> Any:
    """Returns 0 for an empty value, and any other value as it is."""
    return 0 if has_no_value(operand_text(value)) else value


def holds_for_zero(test: Callable[..., bool], holds: Callable[[Any, Any], bool], scope: Any, *sides: Any) -> bool:
    """Whether the `test` of `<` or `>` is true with 0 for each empty side.

    Beside a value that is no number, such as a date, the empty side is the lower one. `holds` is the plain operator.
    """
    try:
        return without_guesses(test, scope, *map(zero_if_empty, sides), None)
    except ExpressionError:
        left, right = (not has_no_value(operand_text(side)) for side in sides)
        return holds(left, right)
