"""The rows that the reader of CSV yields."""

from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from msgspec import Struct

from esb import DecodeError


class Row(Struct, frozen=True):
    """One row: its values by column, its text and its first line. See `Part.refusal` and `Part.original`."""

    values: dict[str, Any]
    text: str
    line: int
    refusal: DecodeError | None = None
    original: str = ""


class BadRow(Struct, frozen=True):
    """An invalid row. The following rows can be read. It has `values` when only a cell's type is wrong."""

    error: DecodeError
    text: str
    line: int
    values: dict[str, Any] | None = None


Rows = Iterable[Row | BadRow]


class ValidRows(Struct, frozen=True):
    """A block of valid CSV rows, none with a value in an undeclared form (`Part.refusal`). It can be iterated once.

    A whole document needs only their `values`.
    """

    values: Iterator[dict[str, Any]]
    texts: Sequence[str]
    lines: Sequence[int]

    def __iter__(self) -> Iterator[Row]:
        return map(Row, self.values, self.texts, self.lines)


def values_of(blocks: Iterable[Rows]) -> list[dict[str, Any]]:
    """Returns the values of all rows. Raises the error of the first invalid one."""
    values: list[dict[str, Any]] = []
    for rows in blocks:
        values += rows.values if isinstance(rows, ValidRows) else map(_checked_values, rows)
    return values


def _checked_values(row: Row | BadRow) -> dict[str, Any]:
    if not isinstance(row, Row):
        raise row.error
    return row.values
