"""Decides the form and the type in which pyodbc sends each value, and which rows share a request. Pure functions."""

import re
from collections.abc import Iterator, Sequence
from datetime import datetime, time
from decimal import Decimal
from typing import Any, Final

from esb_plugins.adapters.sql.database import Values, bad_value
from esb_plugins.adapters.sql.drivers.sqlite import sqlite_values
from esb_plugins.adapters.sql.literals import literal
from esb_plugins.adapters.sql.moments import ClockText, OffsetText, TimeOfDayText
from esb_plugins.adapters.sql.statements import MAX_PARAMETERS
from msgspec import Struct

MAX_BLOCK_ROWS: Final = 250
MAX_BLOCK_CHARS: Final = 500_000

InputSize = tuple[int, int, int]
"""The ODBC type of a parameter, its size, and the digits of its fraction."""

_NUL: Final = re.compile("\0")
_BEYOND_LATIN_1: Final = re.compile("[^\0-\xff]")
_NVARCHAR_MAX: Final = (-9, 0, 0)
_VARBINARY_MAX: Final = (-3, 0, 0)
_MAX_SHORT_TEXT_BYTES: Final = 4000
_MAX_SHORT_BINARY_BYTES: Final = 8000
"""Beyond these sizes pyodbc declares `ntext` and `image`. A database whose collation ends in _SC or _UTF8 refuses
`ntext`: github.com/mkleehammer/pyodbc/issues/835."""
_TIME_TYPES: Final[dict[type, InputSize]] = {
    ClockText: (93, 27, 7),  # datetime2
    TimeOfDayText: (-154, 16, 7),  # time
    OffsetText: (-155, 34, 7),  # datetimeoffset
}
"""The driver of SQL Server parses a text with such a type itself, and sends a typed value."""


class Binding(Struct, frozen=True, kw_only=True):
    """The faults and needs of one ODBC driver in sending parameters."""

    cuts_at_nul: bool = False
    is_latin: bool = False
    lacks_big_integers: bool = False
    """It lacks the type by which pyodbc binds more than 32 bits."""
    drops_fractions: bool = False
    """pyodbc sends it no fraction of a second."""
    is_sqlite: bool = False
    declares_types: bool = False
    """It needs the types of SQL Server for long values, and for the times that pyodbc cannot send whole."""

    def convert(self, values: Values) -> Values:
        """Returns the values in the types that the driver takes. Raises Rejected for one that it would change."""
        if self.cuts_at_nul:
            _refuse_strings(values, _NUL, "a NUL character, at which the driver would cut it")
        if self.is_latin:
            _refuse_strings(values, _BEYOND_LATIN_1, "a character outside of Latin-1, which the driver cannot send")
        if self.lacks_big_integers:
            values = [Decimal(value) if type(value) is int and abs(value) >= 2**31 else value for value in values]
        if self.drops_fractions:
            values = [str(value) if type(value) is datetime and value.microsecond else value for value in values]
        return sqlite_values(values) if self.is_sqlite else list(map(_whole, values))

    def input_sizes(self, converted: Values) -> list[InputSize | None]:
        """Returns the argument of `setinputsizes`, which is empty if pyodbc chooses the right type for each value."""
        sizes = list(map(_input_size, converted)) if self.declares_types else []
        return sizes if any(sizes) else []


def blocks_of(rows: Sequence[Values]) -> Iterator[Sequence[Values]]:
    """Splits rows of parameters into consecutive blocks, each of which fits into one request."""
    most_rows = min(MAX_BLOCK_ROWS, MAX_PARAMETERS // len(rows[0])) if rows else 0
    block: list[Values] = []
    chars = 0
    for row in rows:
        row_chars = sum(len(value) for value in row if isinstance(value, str | bytes))
        if block and (len(block) >= most_rows or chars + row_chars > MAX_BLOCK_CHARS):
            yield block
            block = []
            chars = 0
        block.append(row)
        chars += row_chars
    if block:
        yield block


def _input_size(value: Any) -> InputSize | None:
    if isinstance(value, str) and len(value.encode("utf-16-le", "surrogatepass")) > _MAX_SHORT_TEXT_BYTES:
        return _NVARCHAR_MAX
    if isinstance(value, bytes) and len(value) > _MAX_SHORT_BINARY_BYTES:
        return _VARBINARY_MAX
    return _TIME_TYPES.get(type(value))


def _refuse_strings(values: Values, character: re.Pattern[str], fault: str) -> None:
    """Raises Rejected if a string among the values has a character that the pattern `character` matches."""
    if refused := [value for value in values if type(value) is str and character.search(value)]:
        raise bad_value(f"a string has {fault}").with_invalid_values(*refused)


def _whole(value: Any) -> Any:
    """Spells out a time if pyodbc would send only a part of it, and converts a list to an array literal.

    pyodbc drops offsets, and the fraction of a time of day.
    """
    if isinstance(value, datetime) and value.tzinfo:
        return OffsetText(value)
    if isinstance(value, time) and (value.tzinfo or value.microsecond):
        return TimeOfDayText(value)
    return literal(value) if isinstance(value, list) else value
