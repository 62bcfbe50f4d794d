"""Tells the foot of a table from a row that `foot` would cut off, by the numbers of that line."""

from collections.abc import Sequence
from decimal import Decimal
from typing import Final

from esb import Mark, cell_number

_MARKS: Final[tuple[Mark, ...]] = (".", ",")
_ROUNDING: Final = Decimal("0.01")


class FootLine:
    """The first line that `foot` cuts off. `above` has the last rows of its table, which has `count` rows in all."""

    def __init__(self, cells: Sequence[str], above: Sequence[Sequence[str]], count: int) -> None:
        self._cells = [cell.strip() for cell in cells]
        self._above = above
        self._count = count

    def fills_number_columns(self) -> bool:
        """Whether the table has columns of numbers, and the line has a number in each that the rows always fill."""
        if not self._above or any(self._cells[len(self._above[-1]) :]):
            return False
        columns = {at: self._column(at) for at in range(len(self._above[-1]))}
        has_number = {at: _is_number("".join(self._cells[at : at + 1])) for at in columns}
        of_numbers = [at for at, column in columns.items() if column and all(map(_is_number, column))]
        always_filled = [at for at in of_numbers if len(columns[at]) == len(self._above)]
        return any(has_number[at] for at in of_numbers) and all(has_number[at] for at in always_filled)

    def has_sum(self) -> bool:
        """Whether a cell is the sum of its column, with either decimal mark."""
        return any(self._is_sum(at, mark) for at in self._list_unnumbered() for mark in _MARKS)

    def has_count(self) -> bool:
        """Whether a cell is the number of rows, which may include the header and the foot."""
        counts = {self._count + extra for extra in (0, 1, 2)}
        return any(_read_number(self._cells[at], ".") in counts for at in self._list_unnumbered())

    def _list_unnumbered(self) -> list[int]:
        """Returns the places of the filled cells, without those that only continue a numbering of the rows."""
        return [at for at, cell in enumerate(self._cells) if cell and not _continues(self._column(at)[-2:], cell)]

    def _is_sum(self, at: int, mark: Mark) -> bool:
        total = _read_number(self._cells[at], mark)
        numbers = [_read_number(cell, mark) for cell in self._column(at)]
        known = [number for number in numbers if number is not None]
        if total is None or not any(known):
            return False
        if self._count > len(self._above):  # the first rows are unknown, and a single row is seldom so large
            return min(known) < 0 or total > sum(known)
        return abs(total - sum(known)) < _ROUNDING

    def _column(self, at: int) -> list[str]:
        return [row[at].strip() for row in self._above if at < len(row) and row[at].strip()]


def _continues(above: Sequence[str], cell: str) -> bool:
    numbers = [_read_number(text, ".") for text in (*above, cell)]
    first = numbers[0]
    return len(numbers) == 3 and first is not None and numbers[1:] == [first + 1, first + 2]


def _is_number(cell: str) -> bool:
    return any(_read_number(cell, mark) is not None for mark in _MARKS)


def _read_number(cell: str, mark: Mark) -> Decimal | None:
    return cell_number(cell, mark) if cell else None
