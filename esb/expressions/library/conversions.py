"""Conversions between types: int(), uint(), double(), decimal(), string(), bytes(), bool(), duration()."""

import re
from collections.abc import Callable
from datetime import date, datetime, timedelta
from decimal import ROUND_HALF_EVEN, ROUND_HALF_UP, Decimal, DecimalException
from typing import Any, Final

from esb.errors import ExpressionError
from esb.expressions.cures import find_amount_call, with_call
from esb.expressions.library.time_functions import NS_PER_SECOND, read_duration, write_duration, write_timestamp
from esb.expressions.operators import (
    EXACT_CONTEXT,
    TypeMismatch,
    UnreadableValue,
    checked_int,
    checked_uint,
)
from esb.expressions.time_arithmetic import checked_duration
from esb.expressions.values import INT_MAX, INT_MIN, DoubleLiteral, Uint, timestamp_ns
from esb.message.guesses import note_guess
from esb.message.values.typed_values import DeclaredText, declared_text

_INTEGER: Final = re.compile(r"[+-]?\d{1,40}", re.ASCII)
_DOUBLE: Final = re.compile(
    r"[+-]?(?:(?:\d+(?:\.\d*)?|\.\d+)(?:[eE][+-]?\d+)?|NaN|nan|Inf(?:inity)?|inf(?:inity)?)", re.ASCII
)
_DECIMAL: Final = re.compile(r"[ \t\r\n]*[+-]?(?:\d+(?:\.\d*)?|\.\d+)(?:[eE][+-]?\d{1,4})?[ \t\r\n]*", re.ASCII)
_WITH_COMMA: Final = re.compile(r"[+-]?\d[\d.]{0,40},\d[\d.,]{0,40}", re.ASCII)
_MAX_DIGITS: Final = 1000
_LAST_PLACES: Final = tuple(Decimal(1).scaleb(-places) for places in range(101))
_TRUE: Final = frozenset(("true", "True", "TRUE", "t", "1"))
_FALSE: Final = frozenset(("false", "False", "FALSE", "f", "0"))


def to_int(value: Any) -> int:
    """`int(x)`: rounds towards zero. Raises ExpressionError outside 64 bit."""
    kind = type(value)
    if isinstance(value, str):
        if value.isdecimal() and value.isascii() and len(value) < 19:
            return int(value)
        if _INTEGER.fullmatch(value) is None:
            raise _not_an_integer(value)
        return checked_int(int(value))
    if kind is int:
        return checked_int(value)
    if kind is Uint:
        return checked_int(int(value))
    if isinstance(value, float):
        if not INT_MIN < value < INT_MAX:
            raise ExpressionError("the double is over 64 bit, which is too large for an integer", code="M255")
        return _truncate(value)
    if kind is Decimal:
        return checked_int(_truncate(value))
    if isinstance(value, datetime):
        return timestamp_ns(value) // NS_PER_SECOND
    raise TypeMismatch("int()", value)


def _truncate(value: Decimal | float) -> int:
    """Cuts the fraction off a number for `int()`, and holds the message if it had one.

    The same value is refused as a text, so the format of a message must not decide in silence.
    """
    if isinstance(value, Decimal) and value.adjusted() > 30:
        raise ExpressionError("the decimal is over 64 bit, which is too large for an integer", code="M255")
    if (whole := int(value)) != value:
        remedy = "write decimal(x) to keep it, round(x) to round it, or int(math.trunc(x)) to cut it"
        note_guess("int() cuts the fraction off a number", remedy, is_notice=True)
    return whole


def to_uint(value: Any) -> Uint:
    """`uint(x)`."""
    kind = type(value)
    if kind is Uint:
        return Uint(value)
    if kind is int:
        return checked_uint(value)
    if isinstance(value, float):
        if not 0 <= value < 2.0**64:
            raise ExpressionError("the double is below 0 or over 64 bit", code="M255")
        return Uint(_truncate(value))
    if kind is Decimal:
        return checked_uint(_truncate(value))
    if isinstance(value, str):
        if _INTEGER.fullmatch(value) is None:
            raise _not_an_integer(value)
        return checked_uint(int(value))
    raise TypeMismatch("uint()", value)


def to_double(value: Any) -> float:
    """`double(x)`."""
    if isinstance(value, str):
        if _DOUBLE.fullmatch(value) is None:
            raise _not_a_number(value)
        return float(value)
    if type(value) is not bool and isinstance(value, (int, float, Decimal)):
        return float(value)
    raise TypeMismatch("double()", value)


def to_decimal(value: Any) -> Decimal:
    """`decimal(x)`, exact: takes the digits of a text or a double as they are written."""
    kind = type(value)
    if isinstance(value, str):
        return read_decimal(value)
    if kind is Decimal:
        return Decimal(value or value.copy_abs())
    if kind is int or kind is Uint:
        return Decimal(value)
    if isinstance(value, float):
        made = value.digits if isinstance(value, DoubleLiteral) else Decimal(repr(value))
        if not made.is_finite():
            raise ExpressionError(f"{value} is not a decimal number", code="M259")
        return made or made.copy_abs()
    raise TypeMismatch("decimal()", value)


def _not_an_integer(text: str) -> UnreadableValue:
    if _DECIMAL.fullmatch(text):
        return UnreadableValue(text, "is not an integer. Write decimal(x) to read it")
    return _not_a_number(text, "is not an integer")


def _not_a_number(text: str, reason: str = "is not a number") -> UnreadableValue:
    """The error for a string that is no number. It says how to read one with a comma or a currency."""
    if _WITH_COMMA.fullmatch(text) is None:
        return UnreadableValue(text, with_call(reason, find_amount_call(text)))
    advice = 'Write decimal(x, ",") for a decimal comma, or decimal(x, ".") for commas between thousands'
    return UnreadableValue(text, f"{reason}. {advice}")


def read_decimal(text: str) -> Decimal:
    """Reads all digits of a text, with spaces around them. Raises ExpressionError."""
    try:
        made = Decimal(text)
    except DecimalException:
        raise _not_a_number(text) from None
    if not made.is_finite() or "_" in text or not text.isascii() or len(text) > _MAX_DIGITS:
        raise UnreadableValue(text, "is not a number")
    return made or made.copy_abs()


def write_decimal(value: Decimal) -> str:
    """Writes all digits, without an exponent. Raises ExpressionError for over 1000 digits."""
    if not -_MAX_DIGITS < value.adjusted() < _MAX_DIGITS:
        raise ExpressionError("the decimal has over 1000 digits", code="M255")
    return f"{value:zf}"


def write_double(value: float) -> str:
    """Writes the shortest digits that read as the same double, as JavaScript does."""
    text = repr(float(value) or 0.0)
    if text in ("nan", "inf", "-inf"):
        return {"nan": "NaN", "inf": "Infinity", "-inf": "-Infinity"}[text]
    return text.removesuffix(".0")


def to_string(value: Any) -> str:
    """The text of a value, in the form of JSON and RFC 3339."""
    kind = type(value)
    if isinstance(value, str):
        return str(value)
    if kind is bool:
        return "true" if value else "false"
    if isinstance(value, int):
        return str(int(value))
    if kind is Decimal:
        return write_decimal(value)
    if isinstance(value, float):
        return write_double(value)
    if isinstance(value, datetime):
        return write_timestamp(value)
    if kind is date:
        return str(value)
    if isinstance(value, timedelta):
        return write_duration(value)
    if kind is bytes:
        try:
            return str(value, "utf-8")
        except UnicodeDecodeError:
            raise ExpressionError("the bytes are not UTF-8", code="M259") from None
    raise TypeMismatch("string()", value)


def declare_text(value: Any) -> str:
    """`string(x)`: a text that is compared by its letters, wherever it is copied to."""
    if type(value) is str or type(value) is int:
        return DeclaredText(value)
    return declared_text(value) if isinstance(value, str) else DeclaredText(to_string(value))


def to_bytes(value: Any) -> bytes:
    """`bytes(x)`: a text as UTF-8."""
    if type(value) is bytes:
        return value
    if isinstance(value, str):
        return value.encode("utf-8", "surrogatepass")
    raise TypeMismatch("bytes()", value)


def to_bool(value: Any) -> bool:
    """`bool(x)`."""
    if type(value) is bool:
        return value
    if isinstance(value, str):
        if value in _TRUE:
            return True
        if value in _FALSE:
            return False
        raise UnreadableValue(value, "is neither true nor false")
    raise TypeMismatch("bool()", value)


def to_duration(value: Any) -> timedelta:
    """`duration(x)`: `1h30m`, or whole seconds."""
    if isinstance(value, timedelta):
        return value
    if type(value) is int:
        return checked_duration(value * NS_PER_SECOND)
    if isinstance(value, str):
        return read_duration(value)
    raise TypeMismatch("duration()", value)


def _rounding_function(rounding: str) -> Callable[..., Decimal]:
    def rounded(value: Any, places: Any = 0) -> Decimal:
        if type(places) is not int or not 0 <= places <= 100:
            raise ExpressionError("places must be an integer from 0 to 100", code="M254")
        try:
            number = value if type(value) is Decimal else to_decimal(value)
            made = number.quantize(_LAST_PLACES[places], rounding, _ROUNDING_CONTEXT)
            return made or made.copy_abs()
        except DecimalException:
            raise ExpressionError("the decimal has over 1000 digits", code="M255") from None

    return rounded


_ROUNDING_CONTEXT: Final = EXACT_CONTEXT.copy()
_ROUNDING_CONTEXT.traps = {
    **EXACT_CONTEXT.traps,
    **dict.fromkeys([name for name in EXACT_CONTEXT.traps if name.__name__ == "Inexact"], False),
}
round_half_up: Final = _rounding_function(ROUND_HALF_UP)
round_half_even: Final = _rounding_function(ROUND_HALF_EVEN)
