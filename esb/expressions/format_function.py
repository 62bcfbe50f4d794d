"""The function `format` of cel-spec: `"%s has %d".format([name, count])`."""

from __future__ import annotations

import math
import re
from collections.abc import Iterator, Mapping
from datetime import date, timedelta
from decimal import Decimal
from typing import Any, Final

from esb.errors import ExpressionError
from esb.expressions.conversions import to_string, write_decimal, write_double
from esb.expressions.operators import MAX_LENGTH, TypeMismatch
from esb.expressions.text_functions import text_too_long
from esb.expressions.values import NUMBERS, TypeName, describe_value
from esb.message.element_text import element_text

_CLAUSE: Final = re.compile(r"%(?:(%)|(?:\.(\d+))?(.?))", re.DOTALL)
_ARGUMENT_TYPES: Final = {
    "d": "a whole number", "f": "a number", "e": "a number", "b": "a whole number, true or false",
    "o": "a whole number", "x": "a whole number, a text or bytes", "X": "a whole number, a text or bytes",
}  # fmt: skip


def format_text(value: Any, arguments: Any) -> str:
    """Fills %s %d %f %.2f %e %b %o %x %X %%. Raises ExpressionError when a value does not fit."""
    if type(value) is not str:
        raise TypeMismatch("format()", value)
    if not isinstance(arguments, (list, tuple)):
        raise TypeMismatch("format()", arguments, argument=1)
    made: list[str] = []
    remaining = iter(arguments)
    place = size = 0
    for clause in _CLAUSE.finditer(value):
        made += (value[place : clause.start()], _format_clause(clause, remaining))
        place = clause.end()
        size += len(made[-1])
        if size > MAX_LENGTH:
            raise text_too_long("format()")
    return "".join([*made, value[place:]])


def _format_clause(clause: re.Match[str], remaining: Iterator[Any]) -> str:
    percent, precision, verb = clause.groups()
    if percent:
        return "%"
    if verb not in _ARGUMENT_TYPES and verb != "s":
        raise ExpressionError(f'format() knows no "{clause[0][:20]}", but %s %d %f %.2f %e %b %o %x %X %%', code="M259")
    if precision is not None and (verb not in "fe" or len(precision) > 3):
        raise ExpressionError(f'format(): "{clause[0][:20]}"; digits go with %f and %e, up to 999', code="M259")
    try:
        value = element_text(next(remaining))
    except StopIteration:
        raise ExpressionError("format() has more % than values in its list", code="M258") from None
    return to_display_text(value) if verb == "s" else _format_value(verb, value, int(precision or 6))


def _format_value(verb: str, value: Any, precision: int) -> str:
    if verb in "xX" and isinstance(value, (str, bytes)):
        text = (value.encode() if isinstance(value, str) else value).hex()
        return text if verb == "x" else text.upper()
    if verb == "b" and type(value) is bool:
        return "1" if value else "0"
    if type(value) is bool or not isinstance(value, NUMBERS):
        raise ExpressionError(
            f"format(): %{verb} takes {_ARGUMENT_TYPES[verb]}, not {describe_value(value)}", code="M254"
        )
    if isinstance(value, float) and not math.isfinite(value) and verb in "dfe":
        return write_double(value)
    if verb in "fe":
        return (
            f"{value:.{precision}{verb}}" if not isinstance(value, Decimal) else _format_decimal(value, precision, verb)
        )
    if isinstance(value, int):
        return format(int(value), verb)
    if verb == "d" and value == int(value):
        return str(int(value))
    raise ExpressionError(f"format(): %{verb} takes {_ARGUMENT_TYPES[verb]}, not {describe_value(value)}", code="M254")


def _format_decimal(value: Decimal, precision: int, verb: str) -> str:
    write_decimal(value)
    text = f"{value:.{precision}{verb}}"
    return re.sub(r"e([+-])(\d)$", r"e\g<1>0\2", text)


def to_display_text(value: Any) -> str:
    """Formats any value as %s does."""
    value = element_text(value)
    if value is None:
        return "null"
    if isinstance(value, bytes):
        return value.decode("utf-8", "replace")
    if isinstance(value, (list, tuple)):
        return f"[{', '.join(to_display_text(item) for item in value)}]"
    if isinstance(value, Mapping):
        pairs = sorted((to_display_text(key), to_display_text(item)) for key, item in value.items())
        return "{" + ", ".join(f"{key}: {item}" for key, item in pairs) + "}"
    if isinstance(value, TypeName):
        return value.name
    if isinstance(value, (str, bool, int, float, Decimal, date, timedelta)):
        return to_string(value)
    raise ExpressionError(
        f"format(): %s takes no {describe_value(value).removeprefix('an ').removeprefix('a ')}", code="M254"
    )
