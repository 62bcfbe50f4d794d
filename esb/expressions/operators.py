"""The operators: 64-bit whole numbers with range errors, exact decimals, comparisons across number types."""

import math
from collections.abc import Callable, Iterable, Mapping
from datetime import date, datetime, timedelta
from decimal import ROUND_HALF_EVEN, Context, Decimal, DecimalException, Inexact, InvalidOperation
from decimal import Overflow as DecimalOverflow
from decimal import Underflow as DecimalUnderflow
from operator import ge, gt, le, lt
from typing import Any, Final

from esb.errors import BudgetExceeded, ExpressionError
from esb.expressions.time_arithmetic import calculate_times, negate_duration
from esb.expressions.values import (
    INT_MAX,
    INT_MIN,
    NUMBERS,
    UINT_MAX,
    DoubleLiteral,
    KeyedMap,
    Optional,
    Uint,
    describe_value,
)
from esb.message.values.typed_values import with_mark_of
from esb.message.xml.element_text import element_text, note_compared_children, operand_text
from esb.redaction import one_line

_TRAPS: Final = [InvalidOperation, DecimalOverflow, DecimalUnderflow]
EXACT_CONTEXT: Final = Context(prec=1000, rounding=ROUND_HALF_EVEN, Emin=-9999, Emax=9999, traps=[*_TRAPS, Inexact])
"""Sums, differences and products of decimals are exact. Over 1000 digits are an error."""
DIVISION_CONTEXT: Final = Context(prec=34, rounding=ROUND_HALF_EVEN, Emin=-9999, Emax=9999, traps=_TRAPS)
"""Quotients have 34 digits, like decimal128."""
EXACT_TYPES: Final = frozenset((int, Decimal))
MAX_LENGTH: Final = 50_000_000
"""Length limit of a text or a list that an expression creates."""


class TypeMismatch(ExpressionError):
    """An operator or function got values of the wrong types. `operator`, `values` and the index of the `argument` let
    the message name the fields.
    """

    code = "M254"

    def __init__(self, operator: str, *values: Any, argument: int = 0) -> None:
        shown = (
            f" {operator} ".join(map(describe_value, values))
            if len(values) > 1
            else f"{operator} {describe_value(values[0])}"
        )
        super().__init__(f"{shown}: no such operation")
        self.operator = operator
        self.values = values
        self.argument = argument


class InexactMismatch(TypeMismatch):
    """A decimal is combined with a double that is not a literal, so its exact digits are unknown."""

    code = "M256"


class UnreadableValue(ExpressionError):
    """The error for a text that cannot be parsed as a number, timestamp or pattern. Its message shows the beginning of
    the text, except for fields that hold secrets.
    """

    code = "M259"

    def __init__(self, value: str, reason: str) -> None:
        super().__init__(f'"{one_line(value)}" {reason}' if value else f"an empty string {reason}")
        self.value = value
        self.reason = reason

    def comes_from(self, part: str) -> None:
        """Notes the part of the expression that gave the value."""
        self.quotes = ((part, self.value, f'"{one_line(self.value)}"'),)


class Meter:
    """Counts the steps of one evaluation, and stops it when its budget is spent."""

    __slots__ = ("budget", "left")

    def __init__(self, budget: int) -> None:
        self.budget = budget
        self.left = budget

    def charge(self, steps: int) -> None:
        """Uses up steps. Raises BudgetExceeded when the budget is spent."""
        self.left -= steps
        if self.left < 0:
            raise BudgetExceeded(f"the expression takes over {self.budget} steps")

    def charge_size(self, value: Any) -> Any:
        """Charges steps for the size of a created value and returns the value."""
        if isinstance(value, (str, bytes)):
            self.charge(len(value) >> 6)
        elif isinstance(value, list):
            self.charge(len(value))
        return value


def checked_int(value: int) -> int:
    """Returns a whole number within 64 bit. Raises ExpressionError."""
    if INT_MIN <= value <= INT_MAX:
        return value
    raise ExpressionError("the integer is over 64 bit. Calculate with decimal(), which has no such limit", code="M255")


def checked_uint(value: int) -> Uint:
    """Returns an unsigned whole number within 64 bit. Raises ExpressionError."""
    if 0 <= value <= UINT_MAX:
        return Uint(value)
    raise ExpressionError("the unsigned integer is below 0 or over 64 bit", code="M255")


def exact_decimals(left: Any, right: Any, operator: str) -> tuple[Decimal, Decimal]:
    """Converts two numbers, of which one is a decimal, to decimals. Raises TypeMismatch."""
    if type(left) is DoubleLiteral:
        left = left.digits
    if type(right) is DoubleLiteral:
        right = right.digits
    if not isinstance(left, NUMBERS) or not isinstance(right, NUMBERS) or type(left) is bool or type(right) is bool:
        raise TypeMismatch(operator, left, right)
    if isinstance(left, float) or isinstance(right, float):
        raise InexactMismatch(operator, left, right)
    return Decimal(left), Decimal(right)


_DECIMAL_FUNCTIONS: Final[Mapping[str, Callable[[Decimal, Decimal], Decimal]]] = {
    "+": EXACT_CONTEXT.add,
    "-": EXACT_CONTEXT.subtract,
    "*": EXACT_CONTEXT.multiply,
    "/": DIVISION_CONTEXT.divide,
    "%": EXACT_CONTEXT.remainder,
}


def calculate_decimal(left: Any, right: Any, operator: str) -> Decimal:
    """Calculates with two numbers, of which one is a decimal. Raises ExpressionError."""
    if type(left) not in EXACT_TYPES or type(right) not in EXACT_TYPES:
        left, right = exact_decimals(left, right, operator)
    if not right and operator in "/%":
        raise ExpressionError("division by zero", code="M257")
    try:
        result = _DECIMAL_FUNCTIONS[operator](left, right)
        return result or result.copy_abs()  # zero has no sign
    except DecimalException:
        raise _too_many_digits(operator) from None


def sum_decimals(numbers: Iterable[Decimal]) -> Decimal | int:
    """The exact sum, which is 0 for no numbers. Raises ExpressionError."""
    total: Decimal | int = 0
    try:
        for number in numbers:
            total = EXACT_CONTEXT.add(total, number)
    except DecimalException:
        raise _too_many_digits("+") from None
    return total


def _too_many_digits(operator: str) -> ExpressionError:
    return ExpressionError(f"the decimal of {operator} has over 1000 digits", code="M255")


def add(left: Any, right: Any) -> Any:
    """`left + right`."""
    kind = type(left)
    other = type(right)
    if kind is other:
        if kind is int:
            return checked_int(left + right)
        if kind is str or kind is bytes or kind is list:
            return concatenate(left, right)
        if kind is Uint:
            return checked_uint(int(left) + int(right))
    if kind is Decimal or other is Decimal:
        return calculate_decimal(left, right, "+")
    if isinstance(left, float) and isinstance(right, float):
        return float(left) + float(right)
    if (time := calculate_times("+", left, right)) is not None:
        return time
    if (isinstance(left, list) and isinstance(right, list)) or (isinstance(left, str) and isinstance(right, str)):
        return concatenate(left, right)
    raise TypeMismatch("+", left, right)


def concatenate(left: Any, right: Any) -> Any:
    """Concatenates two texts or lists. Raises BudgetExceeded over MAX_LENGTH."""
    if len(left) + len(right) > MAX_LENGTH:
        raise BudgetExceeded(f"{describe_value(left)} would become longer than {MAX_LENGTH}")
    if type(left) is str is type(right) or not isinstance(left, str):
        return left + right
    return with_mark_of(left if hasattr(left, "mark") else right, left + right)


def subtract(left: Any, right: Any) -> Any:
    """`left - right`."""
    kind = type(left)
    other = type(right)
    if kind is other:
        if kind is int:
            return checked_int(left - right)
        if kind is Uint:
            return checked_uint(int(left) - int(right))
    if kind is Decimal or other is Decimal:
        return calculate_decimal(left, right, "-")
    if isinstance(left, float) and isinstance(right, float):
        return float(left) - float(right)
    if (time := calculate_times("-", left, right)) is not None:
        return time
    raise TypeMismatch("-", left, right)


def multiply(left: Any, right: Any) -> Any:
    """`left * right`."""
    kind = type(left)
    other = type(right)
    if kind is other:
        if kind is int:
            return checked_int(left * right)
        if kind is Uint:
            return checked_uint(int(left) * int(right))
    if kind is Decimal or other is Decimal:
        return calculate_decimal(left, right, "*")
    if isinstance(left, float) and isinstance(right, float):
        return float(left) * float(right)
    raise TypeMismatch("*", left, right)


def divide(left: Any, right: Any) -> Any:
    """`left / right`: whole numbers round towards zero, decimals have 34 digits."""
    kind = type(left)
    other = type(right)
    if kind is other and (kind is int or kind is Uint):
        if right == 0:
            raise ExpressionError("division by zero", code="M257")
        size = abs(int(left)) // abs(int(right))
        return checked_int(size if (left < 0) == (right < 0) else -size) if kind is int else checked_uint(size)
    if kind is Decimal or other is Decimal:
        return calculate_decimal(left, right, "/")
    if isinstance(left, float) and isinstance(right, float):
        return _float_divide(float(left), float(right))
    raise TypeMismatch("/", left, right)


def _float_divide(left: float, right: float) -> float:
    if right:
        return left / right
    if math.isnan(left) or left == 0 or math.isnan(right):
        return math.nan
    return math.copysign(math.inf, left) * math.copysign(1.0, right)


def modulo(left: Any, right: Any) -> Any:
    """`left % right`: the result has the sign of `left`."""
    kind = type(left)
    other = type(right)
    if kind is other and (kind is int or kind is Uint):
        if right == 0:
            raise ExpressionError("division by zero", code="M257")
        value = abs(int(left)) % abs(int(right))
        return kind(-value if left < 0 else value)
    if kind is Decimal or other is Decimal:
        return calculate_decimal(left, right, "%")
    raise TypeMismatch("%", left, right)


def negate(value: Any) -> Any:
    """`-value`."""
    kind = type(value)
    if kind is int:
        return checked_int(-value)
    if kind is float or kind is DoubleLiteral:
        return -float(value)
    if kind is Decimal:
        return value.copy_negate() if value else value.copy_abs()
    if isinstance(value, timedelta):
        return negate_duration(value)
    raise TypeMismatch("-", value)


def equal(left: Any, right: Any, meter: Meter) -> bool:
    """Compares numbers by value, whatever their types. Other values of different types are never equal (cel-spec)."""
    kind = type(left)
    other = type(right)
    if kind is dict or other is dict:
        text_of = element_text if isinstance(left, Mapping) and isinstance(right, Mapping) else operand_text
        left, right = text_of(left), text_of(right)
        kind = type(left)
        other = type(right)
        note_compared_children(*((left, right) if kind is dict else (right, left)))
    if isinstance(left, str) or isinstance(right, str):
        return bool(left == right)
    if kind is bool or other is bool:
        return left is right
    if isinstance(left, NUMBERS) and isinstance(right, NUMBERS):
        if kind is Decimal or other is Decimal:
            left, right = exact_decimals(left, right, "==")
        return bool(left == right)
    if isinstance(left, (list, tuple)) and isinstance(right, (list, tuple)):
        meter.charge(len(left))
        return len(left) == len(right) and all(equal(one, two, meter) for one, two in zip(left, right, strict=True))
    if isinstance(left, Mapping) and isinstance(right, Mapping):
        meter.charge(len(left))
        return len(left) == len(right) and all(
            _has_equal_entry(key, value, right, meter) for key, value in left.items()
        )
    if kind is Optional and other is Optional and left.has_value and right.has_value:
        return equal(left.value, right.value, meter)
    return bool(left == right)


def _has_equal_entry(key: Any, value: Any, right: Mapping[Any, Any], meter: Meter) -> bool:
    found = find(right, key)
    return found is not ABSENT and equal(value, found, meter)


def is_in(item: Any, container: Any, meter: Meter) -> bool:
    """`item in container`: an item of a list, a key of a map."""
    if isinstance(container, (list, tuple)):
        meter.charge(len(container) >> 3)
        if isinstance(item, str):
            return item in container or (dict in map(type, container) and item in map(operand_text, container))
        return any(equal(item, other, meter) for other in container)
    if isinstance(container, Mapping):
        return find(container, operand_text(item)) is not ABSENT
    raise TypeMismatch("in", item, container)


ABSENT: Final = sentinel("ABSENT")


def find(container: Mapping[Any, Any], key: Any) -> Any:
    """Returns the value of a key, or ABSENT. Equal numbers of different types are the same key; true is not 1."""
    if isinstance(key, str) or type(container) is KeyedMap:
        return container.get(key, ABSENT)
    if not isinstance(key, (bool, int, float, Decimal)) or key not in container:
        return ABSENT
    flag = type(key) is bool
    if not flag and key not in (0, 1):
        return container[key]
    return next((value for known, value in container.items() if known == key and (type(known) is bool) is flag), ABSENT)


ORDER_FUNCTIONS: Final[Mapping[str, Callable[[Any, Any], bool]]] = frozendict({"<": lt, "<=": le, ">": gt, ">=": ge})


def compare(left: Any, right: Any, operator: str) -> bool:
    """`left < right`, or another operator of order. Raises TypeMismatch."""
    kind = type(left)
    other = type(right)
    if isinstance(left, str) and isinstance(right, str):
        return ORDER_FUNCTIONS[operator](left, right)
    if isinstance(left, NUMBERS) and isinstance(right, NUMBERS) and (kind is bool) is (other is bool):
        if kind is Decimal or other is Decimal:
            left, right = exact_decimals(left, right, operator)
        elif isinstance(left, float) != isinstance(right, float):
            left, right = float(left), float(right)  # as cel-spec compares a whole number with a double
    elif (kind is not other or kind not in (bytes, date)) and not _are_times(left, right):
        raise TypeMismatch(operator, left, right)
    return ORDER_FUNCTIONS[operator](left, right)


def _are_times(left: Any, right: Any) -> bool:
    return (isinstance(left, datetime) and isinstance(right, datetime)) or (
        isinstance(left, timedelta) and isinstance(right, timedelta)
    )


FUNCTIONS: Final = (
    add,
    subtract,
    multiply,
    divide,
    modulo,
    negate,
    equal,
    is_in,
    compare,
)
"""Generated code calls these functions by name."""
