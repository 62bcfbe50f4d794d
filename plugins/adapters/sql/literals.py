"""Writes values in PostgreSQL's text form, and takes its arrays, ranges and records apart. Pure functions."""

import re
from collections.abc import Callable, Iterable, Sequence
from datetime import date
from decimal import Decimal
from types import NoneType
from typing import Any, Final

_QUOTED: Final = r'"(?:[^"\\]|\\.)*"'
_FIELD: Final = re.compile(rf'((?:{_QUOTED}|[^,"\\]|\\.)*),', re.DOTALL)
_ESCAPE: Final = re.compile(r'\\(.)|"((?:[^"\\]|\\.|"")*)"', re.DOTALL)
_ESCAPE_IN_QUOTES: Final = re.compile(r'\\(.)|"(")', re.DOTALL)
_ELEMENT: Final = re.compile(rf'(?:{_QUOTED}|[^{{}},"\\]|\\.)+|["\\]', re.DOTALL)
_RANGE: Final = re.compile(rf'[\[(](?:{_QUOTED}|[^\[\]()"\\]|\\.)*[\])]|[^\s,{{}}]+', re.DOTALL)
_MALFORMED: Final = "a quote or a backslash in it has no end"


def literals(column: Sequence[Any]) -> Iterable[str | None]:
    """Converts each value of a column to PostgreSQL's text form, with a fast path for values of one simple type."""
    types = set(map(type, column))
    if types <= {str, NoneType}:
        return column
    if types == {date}:
        return map({day: str(day) for day in set(column)}.get, column)
    if types <= {int, Decimal}:
        texts = list(map(str, column))
        if "E" not in "".join(texts):
            return texts
    return map(literal, column)


def literal(value: Any) -> str | None:
    """Returns a value in PostgreSQL's text form, or None for NULL. A list becomes an array."""
    if value is None or type(value) is str:
        return value
    if type(value) is int:
        return str(value)
    if type(value) is Decimal:  # the most frequent types come before the match, whose class patterns are slow
        return text if "E" not in (text := str(value)) else f"{value:f}"
    match value:
        case bool():
            return "true" if value else "false"
        case bytes():
            return f"\\x{value.hex()}"
        case list():
            return "{" + ",".join(str(literal(item)) if type(item) is list else _element(item) for item in value) + "}"
    return str(value)


def join_fields(values: Iterable[Any]) -> str:
    """Joins values into the text between the brackets of a record or range literal."""
    return ",".join("" if value is None else _element(value) for value in values)


def split_fields(text: str) -> list[str | None]:
    """Splits the text between the brackets of a record or range literal into its values. Raises ValueError if
    malformed.
    """
    text, begin, fields = text + ",", 0, list[str | None]()
    while begin < len(text):
        if (field := _FIELD.match(text, begin)) is None:
            raise ValueError(_MALFORMED)
        fields.append(_unquoted(field[1]) if field[1] else None)
        begin = field.end()
    return fields


def map_elements(array: str, convert: Callable[[str], Any]) -> str:
    """The text of an array with each element converted. Raises ValueError."""

    def replace(element: re.Match[str]) -> str:
        text = element[0].strip()
        if text in ('"', "\\"):
            raise ValueError(_MALFORMED)
        return text if text.upper() in ("", "NULL") else _element(convert(_unquoted(text)))

    return _ELEMENT.sub(replace, array)


def map_ranges(multirange: str, convert: Callable[[str], str]) -> str:
    """The text of a multirange with each range converted."""
    return _RANGE.sub(lambda found: convert(found[0]), multirange)


def _element(value: Any) -> str:
    text = literal(value)
    return "NULL" if text is None else '"' + text.replace("\\", "\\\\").replace('"', '\\"') + '"'


def _unquoted(text: str) -> str:
    return _ESCAPE.sub(lambda found: found[1] or _ESCAPE_IN_QUOTES.sub(r"\1\2", found[2]), text)
