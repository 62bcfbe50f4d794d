"""The function `format` of cel-spec: `"%s has %d".format([name, count])`."""

import math
import re
from collections.abc import Iterator, Mapping
from datetime import date, timedelta
from decimal import ROUND_HALF_EVEN, ROUND_HALF_UP, Decimal, localcontext
from functools import lru_cache
from typing import Any, Final

from msgspec import Struct

from esb.errors import ExpressionError, MissingField
from esb.expressions.file_numbers import decimal_of_file
from esb.expressions.library.conversions import to_decimal, to_string, write_decimal, write_double
from esb.expressions.library.text_functions import text_too_long
from esb.expressions.operators import MAX_LENGTH, TypeMismatch
from esb.expressions.spellings import number_in
from esb.expressions.values import NUMBERS, TypeName, describe_value
from esb.message.values.value_rules import has_no_value
from esb.message.xml.element_text import element_text

_CLAUSE: Final = re.compile(r"%(?:(%)|([-+0]{0,3})(\d*)(?:\.(\d+))?(.?))", re.DOTALL)
_NEGATIVE_ZERO: Final = re.compile(r"-0(?:\.0*)?(?:e\+00)?")
_ARGUMENT_TYPES: Final = frozendict(
    d="an integer",
    f="a number",
    e="a number",
    b="an integer, true or false",
    o="an integer",
    x="an integer, a string or bytes",
    X="an integer, a string or bytes",
)
_SHORT_EXPONENT: Final = re.compile(r"e([+-])(\d)$")
_MAX_KEPT_CHARACTERS: Final = 500
"""The clauses of a longer text are not kept: it can come from a message."""


class _Clause(Struct, frozen=True):
    """A clause such as `%05d`, with the text `before` it. One without a `verb` has only that text, or a `fault`."""

    before: str
    verb: str = ""
    flags: str = ""
    width: int = 0
    precision: int = 6
    fault: str = ""


def format_text(scope: Any, value: Any, arguments: Any) -> str:
    """`"%s has %d".format([name, count])`, by the rules of CEL. Raises ExpressionError when a value does not fit."""
    return _fill(scope, value, arguments, by_value=False)


def format_values(scope: Any, value: Any, arguments: Any) -> str:
    """Implements `"%s".format([...])` for the values of a message. It rounds as `round` does, and null is
    an empty text.
    """
    return _fill(scope, value, arguments, by_value=True)


def _fill(scope: Any, value: Any, arguments: Any, *, by_value: bool) -> str:
    if not isinstance(value, str):
        raise TypeMismatch("format()", value)
    if not isinstance(arguments, (list, tuple)):
        raise TypeMismatch("format()", arguments, argument=1)
    made: list[str] = []
    remaining = iter(arguments)
    size = 0
    clauses = _kept_clauses(value) if len(value) <= _MAX_KEPT_CHARACTERS else _clauses(value)
    for clause in clauses:
        if clause.fault:
            raise ExpressionError(clause.fault, code="M259")
        text = _format_clause(scope, clause, remaining, by_value) if clause.verb else ""
        made += (clause.before, text)
        size += len(text)
        if size > MAX_LENGTH:
            raise text_too_long("format()")
    return "".join(made)


@lru_cache(1000)
def _kept_clauses(text: str) -> tuple[_Clause, ...]:
    return tuple(_clauses(text))


def _clauses(text: str) -> Iterator[_Clause]:
    place = 0
    for found in _CLAUSE.finditer(text):
        yield _read_clause(text[place : found.start()], found)
        place = found.end()
    yield _Clause(text[place:])


def _read_clause(before: str, found: re.Match[str]) -> _Clause:
    percent, flags, width, precision, verb = found.groups()
    if percent:
        return _Clause(before, "%")
    if verb not in _ARGUMENT_TYPES and verb != "s":
        return _Clause(
            before, fault=f'format() does not know "{found[0][:20]}". It knows %s %d %f %.2f %e %b %o %x %X %%'
        )
    if precision is not None and (verb not in "fe" or len(precision) > 3):
        return _Clause(
            before, fault=f'format(): "{found[0][:20]}" is not valid. Only %f and %e take a number of digits, up to 999'
        )
    if len(width) > 3:
        return _Clause(before, fault=f'format(): "{found[0][:20]}" is wider than 999. For more write padLeft()')
    return _Clause(before, verb, flags, width=int(width or 0), precision=int(precision or 6))


def _format_clause(scope: Any, clause: _Clause, remaining: Iterator[Any], by_value: bool) -> str:
    verb = clause.verb
    if verb == "%":
        return "%"
    try:
        value = element_text(next(remaining))
    except StopIteration:
        raise ExpressionError("format() has more % than values in its list", code="M258") from None
    if (verb == "s" and type(value) is str) or (verb == "d" and type(value) is int):
        text = str(value)
    elif verb == "s":
        text = "" if by_value and not isinstance(value, str) and _is_empty(value) else to_display_text(value)
    elif by_value and verb in "dfe" and _is_empty(value):
        raise MissingField(f"format(): %{verb} got a field without a value")
    else:
        text = _format_value(verb, _as_number(scope, value, verb, by_value), clause.precision, by_value)
    return (
        _with_width(text, clause.flags, clause.width, is_number=verb != "s") if clause.flags or clause.width else text
    )


def _is_empty(value: Any) -> bool:
    return type(value) is not list and has_no_value(value)


def _as_number(scope: Any, value: Any, verb: str, by_value: bool) -> Any:
    """Reads a text that is a number. For %x of CEL any text stands for its bytes."""
    if isinstance(value, str) and (by_value or verb not in "xX") and number_in(scope, value) is not None:
        value = decimal_of_file(scope, value)
    elif by_value and type(value) in (int, float) and verb in "fe" and math.isfinite(value):
        return to_decimal(value)
    is_whole = isinstance(value, Decimal) and value.adjusted() < 100 and value == value.to_integral_value()
    return int(value) if is_whole and verb not in "fe" else value


def _with_width(text: str, flags: str, width: int, *, is_number: bool) -> str:
    if is_number and "+" in flags and not text.startswith("-"):
        text = f"+{text}"
    if "-" in flags:
        return text.ljust(width)
    return text.zfill(width) if "0" in flags else text.rjust(width)


def _format_value(verb: str, value: Any, precision: int, by_value: bool) -> str:
    if verb in "xX" and isinstance(value, (str, bytes)):
        text = (value.encode() if isinstance(value, str) else value).hex()
        return text if verb == "x" else text.upper()
    if verb == "b" and type(value) is bool:
        return "1" if value else "0"
    if type(value) is not bool and isinstance(value, NUMBERS):
        if isinstance(value, float) and not math.isfinite(value) and verb in "dfe":
            return write_double(value)
        if verb in "fe":
            text = _format_fraction(value, f".{precision}{verb}", ROUND_HALF_UP if by_value else ROUND_HALF_EVEN)
            return text[1:] if _NEGATIVE_ZERO.fullmatch(text) else text
        if isinstance(value, int) or (verb == "d" and value == int(value)):
            return format(int(value), verb)
    raise ExpressionError(f"format(): %{verb} takes {_ARGUMENT_TYPES[verb]}, not {describe_value(value)}", code="M254")


def _format_fraction(value: int | float | Decimal, form: str, rounding: str) -> str:
    if not isinstance(value, Decimal) or not value:  # a decimal zero would keep its exponent
        return format(float(value), form)
    write_decimal(value)
    with localcontext(rounding=rounding):
        text = format(value, form)
    return _SHORT_EXPONENT.sub(r"e\g<1>0\2", text) if "e" in text else text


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
