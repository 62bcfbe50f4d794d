"""Converts a value for a column of numbers. Each function raises ValueError for a number that the column would change.
Pure functions."""

import re
from array import array
from collections.abc import Sequence
from decimal import Decimal, InvalidOperation
from math import isfinite
from typing import Any, Final

from esb import spell_number

FLOAT_DIGITS: Final = 15
"""A float keeps every number of so many digits."""
FLOAT_TOLERANCE: Final = Decimal("0.005")
"""A float must give back each digit that was written, and the hundredths of an amount in any case."""
NO_NUMBER: Final = (
    "it is not a number that the column can hold. Write a number such as 1234.5, "
    "or convert the field with the option types of its read step"
)
_NUMBER: Final = re.compile(r"\s*[-+]?(?:\d+(?:\.\d*)?|\.\d+)(?:[eE][-+]?\d+)?\s*", re.ASCII)
_MONEY_SAMPLE: Final = re.compile(r"(\D*)1(\D*)234\D*567(?:(\D+)(0+))?(\D*)")


def is_number(value: Any) -> bool:
    """Whether the value is a number, or the text of one."""
    return isinstance(value, int | Decimal) or (isinstance(value, str) and _NUMBER.fullmatch(value) is not None)


class TooManyPlaces(ValueError):
    """A number has more digits after the point than the `scale` of its column."""

    def __init__(self, scale: int) -> None:
        super().__init__(f"the column keeps {scale} digits after the point, and would round it")
        self.scale = scale


def exact(value: Any, scale: int | None) -> int | Decimal:
    """Converts a value for an exact column with `scale` digits after the point. Raises ValueError if it would be
    rounded.
    """
    if isinstance(value, int) and (scale is None or scale >= 0):
        return int(value)
    if isinstance(value, Decimal) and scale:
        fraction = str(value).partition(".")[2]
        if len(fraction) <= scale and fraction.isdigit():  # it has no exponent
            return value
    try:
        number = Decimal(value if is_number(value) else "")
        whole, _, fraction = spell_number(number).partition(".")
    except InvalidOperation, ValueError:
        raise ValueError(NO_NUMBER) from None
    places = len(fraction.rstrip("0")) or len(whole.rstrip("0")) - len(whole)
    if scale is not None and places > scale and number:
        raise TooManyPlaces(scale)
    return int(number) if scale == 0 and -(2**63) <= number < 2**63 else number


def all_exact(values: Sequence[Any], scale: int | None) -> list[int | Decimal | None]:
    """Converts many values as `exact` does, and keeps each None. Numbers in their usual spelling are checked by one
    pattern.
    """
    if scale is None or scale >= 0:
        types = set(map(type, values))
        if types <= {str, Decimal}:
            fraction = "" if scale == 0 else rf"(?:\.[0-9]{{1,{min(scale or 18, 18)}}})?"
            text = ",".join(map(str, values)) + ","
            if text.count(",") == len(values) and re.fullmatch(rf"(?>-?[0-9]{{1,18}}{fraction},)*+", text):
                return list(map(int, values)) if scale == 0 else list(map(Decimal, values) if str in types else values)
    return [None if value is None else exact(value, scale) for value in values]


def exact_float(value: int | Decimal | str) -> int | float:
    """The number for a column of SQLite that is declared as exact, but keeps a whole number of 64 bits or a float."""
    if type(value) is int and -(2**63) <= value < 2**63:
        return value
    if type(value) is Decimal:
        text = str(value)
        if len(text) <= FLOAT_DIGITS and "E" not in text:
            short = float(text)
            return int(short) if short.is_integer() else short
    number = exact(value, None)
    if -(2**63) <= number < 2**63 and number == int(number):
        return int(number)
    if Decimal(repr(float(Decimal(number)))) != number:
        raise ValueError("the column keeps about 15 digits, and would round it. A TEXT column keeps all digits")
    return float(number)


def nearest_float(value: Any, scale: int | None, *, is_single: bool) -> float:
    """The number for a floating-point column of 64 bits, or of 32. With `scale` the column rounds to so many digits
    after the point."""
    is_short = type(value) is Decimal and len(str(value)) <= (6 if is_single else FLOAT_DIGITS)
    if scale is None and is_short:
        short = float(value)
        if 1e-30 < abs(short) < 1e30:
            return short
    number = Decimal(exact(value, scale))
    double = float(number)
    stored = array("f", [double])[0] if is_single else double
    if not isfinite(stored) or (number and not stored):
        raise ValueError("it is too large or too small for the column")
    if scale is not None:
        is_same = Decimal(f"{stored:.{scale}f}") == number
    else:
        shown = f"{stored:.6g}" if is_single else repr(stored)  # 1e30 is not stored exactly, but is read as it was
        places = len(f"{number:f}".partition(".")[2].rstrip("0"))
        tolerance = min(FLOAT_TOLERANCE, Decimal(5).scaleb(-places - 1))
        is_same = abs(Decimal(stored) - number) <= tolerance or Decimal(shown) == number
    if not is_same:
        raise ValueError(f"the column keeps about {7 if is_single else FLOAT_DIGITS} digits, and would round it")
    return double


def money(value: Any, sample: str) -> str:
    """The text for PostgreSQL's `money`, which is read by the locale of the server. `sample` is 1234567 as the server
    writes it. A text with the currency sign is taken if it has this form."""
    found = _MONEY_SAMPLE.fullmatch(sample)
    before, group, point, zeros, after = found.groups("") if found else ("",) * 5
    sign = (before + after).strip()
    if isinstance(value, str) and sign and sign in value:
        fraction = rf"(?:{re.escape(point)}\d{{1,{len(zeros)}}})?" if zeros else ""
        digits = rf"(?:\d+|\d{{1,3}}(?:{re.escape(group)}\d{{3}})+){fraction}"
        if re.fullmatch(rf"[-+( ]*{digits}[-) ]*", value.replace(sign, "", 1)):
            return value
    text = f"{Decimal(exact(value, len(zeros))):.{len(zeros)}f}"
    return text.replace(".", point)
