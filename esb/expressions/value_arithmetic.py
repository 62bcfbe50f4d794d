"""Calculates with the values of a message: exactly, whether a number is written 100, 100.0, 1e2 or as a text."""

from collections.abc import Callable
from datetime import date, datetime, timedelta
from decimal import Decimal
from operator import add as add_ints
from operator import mul, sub
from typing import Any, Final

from esb.errors import ExpressionError
from esb.expressions import operators
from esb.expressions.library.conversions import to_string
from esb.expressions.no_value import NoValue
from esb.expressions.spellings import exact_number, number_in, read_number, time_in, zone_of_scope
from esb.expressions.time_arithmetic import as_bus_time, calculate_times
from esb.expressions.values import INT_MAX, INT_MIN
from esb.message.values.readings import is_number
from esb.message.values.value_rules import has_no_value

Calculation = Callable[[Any, Any, Any], Any]
"""Takes the scope and two values."""

CEL_FUNCTIONS: Final = {
    "+": operators.add,
    "-": operators.subtract,
    "*": operators.multiply,
    "/": operators.divide,
    "%": operators.modulo,
}
_OF_INTS: Final = frozendict({"+": add_ints, "-": sub, "*": mul})


def _calculation(operator: str) -> Calculation:
    """Builds the function of an arithmetic operator that reads texts as numbers or times, and calculates exactly."""
    of_ints = _OF_INTS.get(operator)
    general = CEL_FUNCTIONS[operator]

    def calculate(scope: Any, left: Any, right: Any) -> Any:
        if type(left) is not int and type(left) is not Decimal:
            left = _operand(scope, left, 0)
        if type(right) is not int and type(right) is not Decimal:
            right = _operand(scope, right, 1)
        if type(left) is int and type(right) is int:
            if of_ints is not None:
                result = of_ints(left, right)
                if INT_MIN <= result <= INT_MAX:
                    return result
            if operator != "%":
                left = Decimal(left)
        elif type(left) in operators.EXACT_TYPES and type(right) in operators.EXACT_TYPES:
            return operators.calculate_decimal(left, right, operator)
        elif operator in "+-" and isinstance(left, (date, timedelta)):
            time = calculate_times(operator, left, right, zone_of_scope(scope))
            return general(left, right) if time is None else time
        return general(left, right)

    return calculate


def _operand(scope: Any, value: Any, place: int) -> Any:
    """A number as a whole number or a decimal; a text as the number or the time that it spells."""
    if has_no_value(value):
        raise NoValue(place)
    if isinstance(value, str):
        time = time_in(scope, value) if value.lstrip()[4:5] == "-" else None
        if isinstance(time, datetime):
            return as_bus_time(time, zone_of_scope(scope))
        return time or read_number(scope, value)
    if isinstance(value, float):
        return exact_number(value)
    return int(value) if is_number(value) else value


CALCULATIONS: Final = frozendict({operator: _calculation(operator) for operator in CEL_FUNCTIONS})


def negate_value(scope: Any, value: Any) -> Any:
    """`-value`."""
    return operators.negate(value if type(value) is Decimal else _operand(scope, value, 0))


def join_texts(_scope: Any, left: Any, right: Any) -> Any:
    """Concatenates two values for a `+` beside a text. A number or a day gives its text, and null the empty text."""
    if isinstance(left, str) and isinstance(right, str):
        return operators.concatenate(left, right)
    return operators.add(as_text(left), as_text(right))


def as_text(value: Any) -> Any:
    """The text of a single value; "" for null. A list or a map stays."""
    if isinstance(value, (int, Decimal, float, date, timedelta)):
        return to_string(value)
    return "" if value is None else value


def add_fields(scope: Any, left: Any, right: Any) -> Any:
    """Implements `+` for fields of unknown type: adds or concatenates, as their values suggest. Raises ExpressionError
    for two texts that are numbers.
    """
    if isinstance(left, (list, bytes)) or isinstance(right, (list, bytes)):
        return operators.add(left, right)
    numbers = [
        number_in(scope, value) is not None for value in (left, right) if isinstance(value, str) and value.strip()
    ]
    if numbers == [True, True]:
        raise TwoMeanings
    has_time = any(isinstance(value, (datetime, timedelta)) for value in (left, right))
    if (False in numbers and not has_time) or (has_no_value(left) and has_no_value(right)):
        return join_texts(scope, left, right)
    return CALCULATIONS["+"](scope, left, right)


class TwoMeanings(ExpressionError):
    """The error for `+` of two texts that are numbers, which could be added or joined."""

    code = "M410"

    def __init__(self) -> None:
        super().__init__(
            "+ got two strings that are numbers. Write decimal(a) + decimal(b) to add them, or string(a) + string(b)"
            " to join them"
        )
