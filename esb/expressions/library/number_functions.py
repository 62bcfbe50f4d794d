"""The math extension of cel-go, also for decimals and texts, and `formatNumber`."""

import math
import re
from collections.abc import Callable
from decimal import ROUND_CEILING, ROUND_DOWN, ROUND_FLOOR, ROUND_HALF_UP, Decimal
from typing import Any, Final

from msgspec import Struct

from esb.errors import ExpressionError
from esb.expressions.file_numbers import decimal_of_file
from esb.expressions.library.argument_values import NUMBER_OR_TEXT, text_argument
from esb.expressions.library.conversions import round_half_up, to_decimal
from esb.expressions.library.functions import Function
from esb.expressions.operators import EXACT_CONTEXT, TypeMismatch, UnreadableValue, checked_int
from esb.expressions.values import NUMBERS
from esb.message.caches import sized_cache

_PATTERN: Final = re.compile(
    r"(?P<prefix>[^#0-9.,;][^#0-9;]*?(?<![.,])|)(?P<whole>#[#0,]*|0*)(?:\.(?P<fraction>0+#*|#+))?"
    r"(?P<suffix>[^#0-9.,;][^#0-9;]*|)"
)
_WHOLE_PART: Final = re.compile(r"[#0]{1,3}(?:,[#0]{3})+|[#0]*")
_MAX_PATTERN_CHARS: Final = 100


def _number(scope: Any, value: Any, function: str) -> Any:
    """A number as it is, or the decimal of a text."""
    if isinstance(value, str):
        return decimal_of_file(scope, value)
    if type(value) is bool or not isinstance(value, NUMBERS):
        raise TypeMismatch(f"{function}()", value)
    return value


def absolute(scope: Any, value: Any) -> Any:
    """`math.abs(x)`."""
    number = _number(scope, value, "math.abs")
    if isinstance(number, Decimal):
        return number.copy_abs()  # abs() would round to 28 digits
    return checked_int(abs(number)) if type(number) is int else type(number)(abs(number))


def sign(scope: Any, value: Any) -> Any:
    """`math.sign(x)`: -1, 0 or 1, in the type of the number."""
    number = _number(scope, value, "math.sign")
    if isinstance(number, float) and math.isnan(number):
        return number
    return type(number)((number > 0) - (number < 0))


def _rounding(name: str, rounding: str) -> Function:
    """A function that rounds to a whole number and keeps the type."""

    def rounded(scope: Any, value: Any) -> Any:
        number = _number(scope, value, name)
        if isinstance(number, int):
            return number
        whole = Decimal(number).to_integral_value(rounding) or Decimal(0)  # without the minus of -0
        return float(whole) if isinstance(number, float) else whole

    return Function(name, rounded, (NUMBER_OR_TEXT,), wants_scope=True)


def _double_test(name: str, test: Callable[[float], bool]) -> Function:
    """A test for the special values of doubles. Any other number is finite."""

    def holds(scope: Any, value: Any) -> bool:
        number = _number(scope, value, name)
        return test(number if isinstance(number, float) else 0.0)

    return Function(name, holds, (NUMBER_OR_TEXT,), "bool", wants_scope=True)


# -- formatNumber


class NumberPattern(Struct, frozen=True):
    """A pattern such as `#,##0.00`. `positive` and `negative` are the texts before and behind the digits."""

    whole_digits: int
    has_groups: bool
    least_places: int
    most_places: int
    positive: tuple[str, str]
    negative: tuple[str, str]


@sized_cache(1000)
def parse_pattern(text: str) -> NumberPattern:
    """Reads a pattern. A second one behind a semicolon gives the signs of a negative number. Raises ExpressionError."""
    first, semicolon, second = text.partition(";")
    found = _match_pattern(first, text)
    prefix, whole, fraction, suffix = (part or "" for part in found.groups())
    negative = (f"-{prefix.removeprefix('+')}", suffix)
    if semicolon:
        other = _match_pattern(second, text)
        if (other["prefix"], other["suffix"]) != (prefix, suffix):
            negative = (other["prefix"], other["suffix"])
    return NumberPattern(whole.count("0"), "," in whole, fraction.count("0"), len(fraction), (prefix, suffix), negative)


def _match_pattern(part: str, text: str) -> re.Match[str]:
    found = _PATTERN.fullmatch(part) if len(text) <= _MAX_PATTERN_CHARS else None
    whole = "" if found is None else found["whole"]
    is_in_order = _WHOLE_PART.fullmatch(whole) and "0#" not in whole.replace(",", "")
    if found is None or not is_in_order or not (whole or found["fraction"]):
        hint = 'Write it like "#,##0.00" or "000000", and for a decimal comma add the argument ","'
        raise UnreadableValue(text, f"is no pattern of a number. {hint}")
    return found


def format_number(scope: Any, value: Any, pattern: Any, mark: Any = ".", separator: Any = None) -> str:
    """`formatNumber(x, "#,##0.00", ",")`: rounds as `round` does. `separator` stands between the thousands."""
    return _number_formatter(pattern, mark, separator)(scope, value)


def _number_formatter(pattern: Any, mark: Any = ".", separator: Any = None) -> Callable[[Any, Any], str]:
    """Returns `format_number` with these arguments bound ahead of time, as a function of the scope and the value.

    Raises ExpressionError.
    """
    form = parse_pattern(text_argument(pattern, "formatNumber", 1))
    _check_mark(mark)
    between = {".": ",", ",": "."}[mark] if separator is None else text_argument(separator, "formatNumber", 3)
    if between == mark or len(between) > 1:
        raise ExpressionError(
            "formatNumber() separates thousands by one character, which must differ from the decimal mark", code="M258"
        )
    is_percent = "%" in "".join(form.positive)
    digits = _python_format(form)

    def write(scope: Any, value: Any) -> str:
        number = value if type(value) is Decimal else to_decimal(_number(scope, value, "formatNumber"))
        if is_percent:
            number = number.scaleb(2, EXACT_CONTEXT)
        rounded = round_half_up(number, form.most_places)
        whole, _, fraction = format(rounded.copy_abs(), digits).partition(".")
        if form.least_places < form.most_places:
            fraction = fraction.rstrip("0").ljust(form.least_places, "0")
        prefix, suffix = form.negative if rounded < 0 else form.positive
        return f"{prefix}{whole.replace(',', between)}{mark if fraction else ''}{fraction}{suffix}"

    return write


def _python_format(form: NumberPattern) -> str:
    """The format for the digits of a rounded number. Its width counts the separators and the fraction too."""
    width = max(form.whole_digits, 1)
    if form.has_groups:
        width += (width - 1) // 3
    if form.most_places:
        width += 1 + form.most_places
    return f"0{width},f" if form.has_groups else f"0{width}f"


def _check_mark(mark: Any) -> None:
    if mark not in (".", ","):
        raise ExpressionError('the decimal mark of formatNumber() is "," or "."', code="M259")


FUNCTIONS: Final = (
    Function("math.abs", absolute, (NUMBER_OR_TEXT,), wants_scope=True),
    Function("math.sign", sign, (NUMBER_OR_TEXT,), wants_scope=True),
    _rounding("math.trunc", ROUND_DOWN),
    _rounding("math.round", ROUND_HALF_UP),
    _rounding("math.floor", ROUND_FLOOR),
    _rounding("math.ceil", ROUND_CEILING),
    _double_test("math.isNaN", math.isnan),
    _double_test("math.isInf", math.isinf),
    _double_test("math.isFinite", math.isfinite),
    Function(
        "formatNumber",
        format_number,
        (NUMBER_OR_TEXT, "string", "string", "string"),
        "string",
        2,
        exact_literals=True,
        wants_scope=True,
        prepare=_number_formatter,
        literal_checks={1: parse_pattern, 2: _check_mark},
    ),
)
