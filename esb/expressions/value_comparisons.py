"""Compares the values of a message by what they mean, however they are spelt: `==`, `in`, `<` and sorting."""

import re
from collections.abc import Callable, Mapping, Sequence
from datetime import date, datetime, time
from decimal import Decimal
from typing import Any, Final

from esb.expressions.no_value import has_no_text
from esb.expressions.operators import (
    ABSENT,
    ORDER_FUNCTIONS,
    Meter,
    TypeMismatch,
    UnreadableValue,
    compare,
    equal,
    find,
)
from esb.expressions.spellings import mark_of_scope, number_in, read_number, truth_in, with_mark_of_scope, zone_of_scope
from esb.expressions.tree_access import KeyAbsent, unwrap_optional
from esb.message.trees.item_scope import body_scope
from esb.message.values import readings, value_order
from esb.message.values.readings import is_number
from esb.message.values.typed_keys import is_typed_key, note_missed_key, sent_key
from esb.message.values.typed_values import DeclaredText, SchemaText, TimeText, decimal_mark_of
from esb.message.values.value_equality import are_equal, equal_among
from esb.message.values.value_rules import has_no_value, key_of, letters_of, usual_spellings
from esb.message.xml.element_text import element_text, operand_text

Comparison = Callable[[Any, Any, Any, Any], bool]
"""Takes the scope, two values, and the meter."""

_SINGLE_VALUES: Final = (str, int, float, Decimal, date)
_PLAIN_TYPES: Final = frozenset((int, bool, date, datetime))
"""Python compares two values of one of these types rightly."""
_is_plain_number: Final = re.compile(r"-?[0-9]{1,40}(\.[0-9][0-9]?)?").fullmatch
_is_plain_time: Final = re.compile(r"[\d-]{10}T[\d:]{8}(\.\d{1,6})?(Z|[+-]\d\d:\d\d)").fullmatch
_NO_PLAIN_NUMBER: Final = re.compile(r"[^\w\0]|[eE]|\d[A-Za-z]")
"""Each other spelling of a text of digits has one of these characters."""


def equal_values(scope: Any, left: Any, right: Any, meter: Meter) -> bool:
    """Implements `==` by meaning: a text equals the number, boolean or time that it spells.

    A missing or empty value equals only another such value. Raises ExpressionError for a text that only resembles the
    other value.
    """
    if type(left) is type(right):
        if type(left) in _PLAIN_TYPES or (type(left) in (str, SchemaText) and left == right):
            return bool(left == right)
        if type(left) is DeclaredText:
            return bool(left.strip() == right.strip())
        if type(left) is str and _is_plain_number(left) and _is_plain_number(right) and Decimal(left) != Decimal(right):
            return False
        if type(left) is TimeText:
            times = _times_of(left, right)
            if times:
                return times[0] == times[1]
    left, right = unwrap_optional(left), unwrap_optional(right)
    if type(left) is dict or type(right) is dict:
        text_of = element_text if isinstance(left, Mapping) and isinstance(right, Mapping) else operand_text
        left, right = text_of(left), text_of(right)
    if has_no_value(left) or has_no_value(right):
        return has_no_value(left) and has_no_value(right)
    if isinstance(left, _SINGLE_VALUES) and isinstance(right, _SINGLE_VALUES):
        if type(left) is type(right) and not isinstance(left, str):
            return bool(left == right)
        return are_equal(with_mark_of_scope(scope, left), with_mark_of_scope(scope, right), zone_of_scope(scope))
    if isinstance(left, (list, tuple)) and isinstance(right, (list, tuple)):
        meter.charge(len(left))
        return len(left) == len(right) and all(map(lambda one, two: equal_values(scope, one, two, meter), left, right))
    if isinstance(left, Mapping) and isinstance(right, Mapping):
        meter.charge(len(left))
        return all(equal_values(scope, left.get(key), right.get(key), meter) for key in {*left, *right})
    return equal(left, right, meter)


def equal_as_texts(_scope: Any, left: Any, right: Any, _meter: Meter) -> bool:
    """`string(x) == text`: letter by letter."""
    return bool(left == right) or (has_no_value(left) and has_no_value(right))


def is_among(scope: Any, item: Any, container: Any, meter: Meter) -> bool:
    """Implements `item in container` by meaning, for the items of a list or the keys of a map. A container without a
    value has no items.
    """
    if isinstance(container, (list, tuple)):
        meter.charge(len(container) >> 3)
        is_text = isinstance(item, str) and not decimal_mark_of(item)
        if is_text and (item in container or _is_certainly_not_in(item, container)):
            return item in container
        return any(True for _ in equal_among(container, lambda other: equal_values(scope, item, other, meter)))
    if isinstance(container, Mapping):
        return find(container, spelling_of_key(scope, container, operand_text(item))) is not ABSENT
    if has_no_value(container):
        return False
    raise TypeMismatch("in", item, container)


def _is_certainly_not_in(text: str, items: Sequence[Any]) -> bool:
    """Whether a list of texts certainly has no other spelling of `text`. A fast path without a Python loop."""
    word = text.strip()
    try:
        joined = "\0".join(items)
    except TypeError:
        return False
    if word.isdigit():
        return word not in items and _NO_PLAIN_NUMBER.search(joined) is None
    if not word or readings.resembles_value(word):
        return False
    return word not in joined or word not in map(str.strip, items)


def spelling_of_key(scope: Any, operand: Any, key: Any) -> Any:
    """Returns the key of the map that means the same as `key`, or `key` as an index of the list. Without such a
    spelling, it returns `key` itself.
    """
    owner = unwrap_optional(operand)
    if isinstance(owner, (list, tuple)):
        place = number_in(scope, key) if isinstance(key, str) else None
        return key if place is None else place
    if is_typed_key(key) and type(owner) is dict:
        key = sent_key(key, owner, body_scope(scope).typed_from)
    if not isinstance(owner, Mapping) or isinstance(key, (list, tuple, Mapping)) or find(owner, key) is not ABSENT:
        return key
    if isinstance(key, DeclaredText):
        name = next((name for name in owner if letters_of(name) == key.strip()), key)
        if name is key and type(key) is SchemaText and any(text in owner for text in usual_spellings(str(key))):
            note_missed_key()
        return name
    plain = key_of(key, mark_of_scope(scope))
    if plain in owner or plain != key_of(plain):  # 1.250 can be thousands
        return plain
    if (spelt := next((text for text in usual_spellings(plain) if text in owner), None)) is not None:
        return spelt
    if not isinstance(key, str):
        return key
    number = number_in(scope, key)
    is_number_text = key_of(number) == key_of(key) != ""
    return number if is_number_text and find(owner, number) is not ABSENT else key


def required_key(scope: Any, operand: Any, key: Any) -> Any:
    """Returns the key as the map or list spells it. Raises KeyAbsent if the item is missing because the key or the
    container has no value.
    """
    key = spelling_of_key(scope, operand, key)
    is_entry = isinstance(operand, Mapping) and find(operand, key) is not ABSENT
    if not is_entry and (has_no_value(key) or has_no_value(operand)):
        raise KeyAbsent(operand, key)
    return key


def ordering(operator: str, *, as_texts: bool = False, has_word: bool = False) -> Comparison:
    """The function of `<`, `<=`, `>` or `>=`. It is false when a side has no value. `has_word`: one side is a written
    word, beside which a text has only the order of its letters."""
    holds = ORDER_FUNCTIONS[operator]

    def is_in_order(scope: Any, left: Any, right: Any, _meter: Any) -> bool:
        keys = _quick_keys(left, right)
        if keys and not as_texts:
            return holds(*keys)
        left, right = operand_text(left), operand_text(right)
        if has_no_value(left) or has_no_value(right):
            return False
        if (as_texts or has_word) and isinstance(left, str) and isinstance(right, str):
            return holds(left, right) if as_texts else holds(left.strip(), right.strip())
        one, other = order_keys(scope, (left, right), operator)
        if type(one) is type(other) in (Decimal, str, time):
            return holds(one, other)
        are_inexact = is_number(one) and is_number(other) and float in (type(one), type(other))
        return holds(float(one), float(other)) if are_inexact else compare(one, other, operator)

    return is_in_order


def _quick_keys(left: Any, right: Any) -> tuple[Any, Any] | None:
    """Returns the sort keys of two values of the usual types, as a fast path of `order_keys`; None for any others."""
    if type(left) is not type(right):
        is_number_text = type(left) is str and type(right) in (int, Decimal) and _is_plain_number(left)
        return (Decimal(left), right) if is_number_text else None
    if type(left) is DeclaredText:
        one = left.strip()
        other = right.strip()
        return (one, other) if one and other else None
    if type(left) is TimeText:
        return _times_of(left, right)
    are_texts = type(left) in (str, SchemaText)
    are_plain = readings.is_word(left) and readings.is_word(right) if are_texts else type(left) in _PLAIN_TYPES
    return (left, right) if are_plain else None


def _times_of(left: str, right: str) -> tuple[datetime, datetime] | None:
    """Parses two declared times, if both have an offset and at most microseconds; else returns None."""
    try:
        are_plain = _is_plain_time(left) and _is_plain_time(right)
        return (datetime.fromisoformat(left), datetime.fromisoformat(right)) if are_plain else None
    except ValueError:  # such as 24:00:00
        return None


def order_keys(scope: Any, values: Sequence[Any], operator: str) -> Sequence[Any]:
    """Returns sort keys by which Python orders the values as `<` of expressions does. None of the values may be empty.

    Raises ExpressionError when texts have no clear order, or cannot be read as the numbers beside them.
    """
    values = [with_mark_of_scope(scope, operand_text(value)) for value in values]
    keys = value_order.order_keys(values, zone_of_scope(scope), operator)
    if keys is values and any(map(is_number, values)):
        for text in (value for value in values if isinstance(value, str)):
            if readings.read_number(text) is None:
                read_number(scope, text)  # its error names the reason, such as the decimal mark
                raise UnreadableValue(text, "is not a number")
    if keys is values and any(isinstance(value, date) for value in values):
        value_order.refuse_unreadable_days(values)
    return keys


def truth_of(value: Any) -> Any:
    """The value of a condition that is a field: the texts "true" and "false" count, and no value is false."""
    value = element_text(unwrap_optional(value))
    if has_no_text(value):
        return False
    truth = truth_in(value) if isinstance(value, str) else None
    return value if truth is None else truth
