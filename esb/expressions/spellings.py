"""Reads the value that a text of a message spells: a number, true or false, a day or a time."""

import re
from datetime import date, datetime, tzinfo
from decimal import Decimal
from typing import Any, Final

from esb.expressions.file_numbers import cell_number, decimal_of_file
from esb.expressions.library.conversions import to_decimal
from esb.expressions.operators import UnreadableValue
from esb.message.trees.item_scope import body_scope
from esb.message.values.days import as_day_or_time, moment_in
from esb.message.values.typed_values import decimal_mark_of, with_decimal_mark

_MAY_BE_NUMBER: Final = re.compile(r"\s*[-+\u2212]?[.,]?\d[\d.,' eE+-]{0,60}\s*")
_TRUTHS: Final = {"true": True, "false": False}


def read_number(scope: Any, text: str) -> int | Decimal:
    """The number of a text, by the decimal mark of its file. Raises ExpressionError."""
    if text.isdecimal() and text.isascii() and len(text) < 19:
        return int(text)
    has_comma = "," in text and decimal_mark_of(text) != "." and mark_of_scope(scope) == ","
    return decimal_of_file(scope, text, "," if has_comma else None)


def number_in(scope: Any, text: str) -> int | Decimal | None:
    """The number of a text; None for any other text, and when its decimal mark is unclear."""
    if _MAY_BE_NUMBER.fullmatch(text) is None or text.count("-") > 1 + ("e-" in text.lower()):
        return None
    try:
        return read_number(scope, text)
    except UnreadableValue:
        return None


def numbers_in(texts: set[str], mark: str) -> dict[str, Decimal]:
    """The texts that are numbers with this decimal mark, or else with the other one, and their values."""
    numbers: dict[str, Decimal] = {}
    for text in filter(_MAY_BE_NUMBER.fullmatch, texts):
        has_comma = (decimal_mark_of(text) or mark) == ","
        number = cell_number(text.strip(), "," if has_comma else ".")
        if number is None:
            number = cell_number(text.strip(), "." if has_comma else ",")
        if number is not None:
            numbers[text] = number
    return numbers


def exact_number(number: int | float | Decimal) -> int | float | Decimal:
    """A double as the decimal of its shortest digits. Infinity and NaN stay doubles."""
    return to_decimal(number) if isinstance(number, float) and number - number == 0 else number


def truth_in(text: str) -> bool | None:
    """Parses the words "true" and "false" in any letter case. Returns None for any other text."""
    return _TRUTHS.get(text.strip().lower()) if len(text) < 50 else None


def time_in(scope: Any, text: str) -> date | None:
    """The day or the timestamp of a text in ISO 8601; else None. A time without an offset is in the bus's zone."""
    found = as_day_or_time(text)
    return moment_of(scope, found) if isinstance(found, datetime) else found


def moment_of(scope: Any, value: date) -> datetime:
    """A timestamp, or the start of a day in the bus's zone."""
    return moment_in(value, zone_of_scope(scope))


def zone_of_scope(scope: Any) -> tzinfo:
    """The time zone of the bus. Plain variables, which are no message, have UTC."""
    return body_scope(scope).zone


def with_mark_of_scope(scope: Any, value: Any) -> Any:
    """Tags an ambiguous number text such as `1,250` or `1.250` with the decimal mark of the file that was read.

    Other values are returned as they are. Beside a decimal comma `1.250` is tagged as unclear, because it can be a
    computed text or a variable.
    """
    if type(value) is not str:
        return value
    separator = value[-4:-3]
    if separator not in (",", "."):
        return value
    if separator == ",":
        return with_decimal_mark(value, mark_of_scope(scope))
    return with_decimal_mark(value, "?") if body_scope(scope).decimal_mark in (",", "?") else value


def mark_of_scope(scope: Any) -> str:
    """The decimal mark of the file that was read, also after a map; "" for other messages."""
    return body_scope(scope).key_mark
