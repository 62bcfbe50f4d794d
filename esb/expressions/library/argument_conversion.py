"""Calls a function again with arguments of the types that it declares, after it has refused those of a message."""

from collections.abc import Callable, Sequence
from datetime import date, timedelta
from decimal import Decimal
from typing import Any

from esb.errors import BudgetExceeded, ExpressionError, MissingField
from esb.expressions.library.conversions import to_string
from esb.expressions.library.functions import Function
from esb.expressions.no_value import NoValue
from esb.expressions.operators import TypeMismatch, UnreadableValue
from esb.expressions.spellings import exact_number, number_in, time_in, truth_in
from esb.expressions.values import INT_MAX, NUMERIC, type_name
from esb.message.values.readings import is_number
from esb.message.values.value_rules import has_no_value
from esb.message.xml.element_text import operand_text


def call_converted(
    scope: Any, error: ExpressionError, function: Function, before: Sequence[Any], arguments: Sequence[Any]
) -> Any:
    """Calls a function again after `error`, with its arguments converted to the types that it declares.

    `before` are the scope and the meter, if the function takes them. Raises NoValue when the function fails for a field
    without a value, and else its error.
    """
    if isinstance(error, (BudgetExceeded, MissingField)):
        raise error
    typed = zip(arguments, map(function.accepted_types, range(len(arguments))), strict=True)
    converted = [value if _is_sound(value, types, error) else _convert(scope, value, types) for value, types in typed]
    if any(new is not old for new, old in zip(converted, arguments, strict=True)):
        call: Callable[..., Any] = function.call_in_scope or function.call
        try:
            return call(*before, *converted)
        except ExpressionError as second:
            error = second
    place = error.argument if isinstance(error, TypeMismatch) else 0
    if error.code in (TypeMismatch.code, UnreadableValue.code) and place < len(arguments):
        value = arguments[place]
        if type(value) is not list and has_no_value(operand_text(value)):
            raise NoValue(place)
    raise error


def _is_sound(value: Any, accepted: frozenset[str], error: ExpressionError) -> bool:
    """Whether an argument needs no conversion: it is a string that the function takes, and the error is not about it.

    `007` must not become 7.
    """
    if not isinstance(value, str) or "string" not in accepted:
        return False
    refused = error.values if isinstance(error, TypeMismatch) else (getattr(error, "value", None),)
    return value not in refused and value.strip() not in refused


def _convert(scope: Any, value: Any, accepted: frozenset[str]) -> Any:
    if "dyn" in accepted:
        return value
    if type(value) is list and "list" in accepted and accepted & NUMERIC:
        return [_convert(scope, operand_text(item), accepted) for item in value]
    if has_no_value(value) and type_name(value) not in accepted:
        return "" if "string" in accepted else [] if "list" in accepted else {} if "map" in accepted else value
    if isinstance(value, str):
        return _from_text(scope, value, accepted)
    if is_number(value) and "decimal" not in accepted and "int" in accepted and _is_whole(value):
        return value if type(value) is int else int(value)
    is_single = isinstance(value, (int, Decimal, float, date, timedelta))
    return to_string(value) if is_single and "string" in accepted and type_name(value) not in accepted else value


def _from_text(scope: Any, text: str, accepted: frozenset[str]) -> Any:
    """Converts a string argument to a number, a boolean or a time, if the function accepts that type.

    A fraction stays a text for a function that takes texts: `int("2.5")` is refused, and not cut off.
    """
    number = number_in(scope, text) if accepted & NUMERIC else None
    if number is not None:
        return int(number) if _is_whole(number) else text.strip() if "string" in accepted else number
    truth = truth_in(text) if "bool" in accepted else None
    if truth is not None:
        return truth
    moment = time_in(scope, text) if "timestamp" in accepted and "string" not in accepted else None
    if moment is not None:
        return moment
    return text if accepted & NUMERIC and hasattr(text, "mark") else text.strip()  # strip() would drop the mark


def _is_whole(number: int | float | Decimal) -> bool:
    exact = exact_number(number)
    return not isinstance(exact, float) and -INT_MAX <= exact <= INT_MAX and exact == int(exact)
