"""The one meaning of "no value" in expressions: absent, null, nil, empty or blank."""

from collections.abc import Mapping
from typing import Any

from esb.errors import ExpressionError, MissingField
from esb.expressions.empty_values import leaves_undecided
from esb.expressions.missing_fields import check_missing
from esb.expressions.tree_access import get_item, unwrap_optional
from esb.expressions.values import NONE, Optional
from esb.message.trees.absent_list import find_similar_name
from esb.message.values.value_rules import has_no_value
from esb.message.xml.element_text import element_text, operand_text


class NoValue(MissingField):
    """An operand that must have a value has none. `argument` is its index, so that the message can name the field."""

    def __init__(self, argument: int = 0) -> None:
        super().__init__("a field has no value")
        self.argument = argument


class RequiredValue(MissingField):
    """The argument of `required`, which is written as `place`, has no value."""

    def __init__(self, place: str = "a field", text: str = "", offset: int = 0) -> None:
        super().__init__(f"{place} is required, but has no value", text=text, offset=offset, place=place)


def is_absent(error: ExpressionError) -> bool:
    """Whether an error says only that a field has no value. A name that stands beside its other spelling is a mistake,
    and so is a key that a table lacks."""
    if not isinstance(error, MissingField) or error.code != MissingField.code:
        return False
    return not find_similar_name(str(getattr(error, "field", "")), getattr(error, "owner", None))


def none_if_absent(error: ExpressionError, scope: Any, test: Any) -> None:
    """Returns None as the value of an absent field. Raises any other error. `test` is the part that expects a value."""
    if not is_absent(error):
        raise error
    if test is not None:
        check_missing(error, scope, test)


def none_if_empty(error: ExpressionError, scope: Any, allows_absent: bool) -> None:
    """Returns None as the value of an empty or optional field. Raises the error for an absent name, and any other."""
    if not is_absent(error) or leaves_undecided(error, scope, allows_absent):
        raise error


def require_compared(value: Any, place: str) -> None:
    """Raises MissingField for a compared field without a value. An empty list counts as a value."""
    if type(value) is not list and has_no_text(value):
        raise MissingField(f"{place} has no value", place=place)


def has_no_text(value: Any) -> bool:
    """Whether a value is empty where a single value is wanted.

    Unlike for `has_no_value`, `<Total currency="EUR"/>` is.
    """
    return has_no_value(operand_text(value))


def required(value: Any) -> Any:
    """`required(x)`: the value itself. Raises MissingField if it is empty, also in a field that would be null."""
    if has_no_text(unwrap_optional(value)):
        raise RequiredValue
    return value


def text_or_element(element: Any, fallback: Any) -> Any:
    """The result of `default` for an element that has only attributes: the fallback, unless that has several values,
    or only attributes too. Both are records then.
    """
    if has_no_value(fallback):
        return fallback
    return element if has_no_text(fallback) or isinstance(operand_text(fallback), (dict, list)) else fallback


def has_value_in(owner: Any, field: str) -> bool:
    """Whether a field that exists has a value."""
    return not has_no_value(unwrap_optional(get_item(owner, field)))


def only_with_value(found: Optional) -> Optional:
    """Returns the empty optional if the value of `found` is null, empty or blank, and else `found`."""
    return NONE if found.has_value and has_no_value(found.value) else found


def presence(value: Any) -> str:
    """`presence(x)` of a field that exists: "null" (also for nil), "empty", "blank" or "value"."""
    if type(value) is Optional:
        return presence(value.value) if value.has_value else "absent"
    if not has_no_value(value):
        return "value"
    text = element_text(value)
    is_nil = isinstance(text, Mapping) and text.get("@xsi:nil") in ("true", "1")
    return "null" if text is None or is_nil else "blank" if isinstance(text, str) and text else "empty"
