"""Reads the arguments of functions that take a text or a count in any spelling."""

from collections.abc import Mapping
from typing import Any, Final

from esb.errors import ExpressionError
from esb.expressions.file_numbers import decimal_of_file
from esb.expressions.library.conversions import to_int, to_string
from esb.expressions.operators import TypeMismatch
from esb.expressions.values import INT_MAX, Optional, TypeName

NUMBER_OR_TEXT: Final = "string|int|uint|double|decimal"
"""The type of an argument that is a number, or a text that may be written as one."""


def text_argument(value: Any, function: str, argument: int = 0) -> str:
    """Converts an argument that is a single value to a text, as `string()` writes it.

    Null is an empty text. Raises TypeMismatch.
    """
    if isinstance(value, str):
        return value
    if isinstance(value, (bytes, list, tuple, Mapping, Optional, TypeName)):
        raise TypeMismatch(f"{function}()", value, argument=argument)
    return "" if value is None else to_string(value)


def count_argument(value: Any, function: str, least: int = 0) -> int:
    """Converts an argument to a whole number from `least` on, also from `"5"` or 5.0. Raises ExpressionError."""
    if type(value) is int and least <= value <= INT_MAX:
        return value
    number = value if type(value) is int else decimal_of_file(None, value)
    count = to_int(number)
    if count != number or count < least:
        raise ExpressionError(f"{function}() takes an integer of at least {least}, not {number}", code="M258")
    return count
