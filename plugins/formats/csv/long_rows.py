"""Finds the rows whose extra empty cells suggest shifted values.

A delimiter in a cell without quotes shifts the cells behind it. If the last column is empty, the only sign is that the
row is longer than others. If all rows are long, each must seem to have a split number.
"""

from array import array
from collections.abc import Sequence
from itertools import chain

from esb import CsvRecord, GuessedRows, note_guess


class LongRows:
    """Watches the rows of one file that are longer than its header by empty cells."""

    def __init__(self) -> None:
        self._numbers: dict[int, array[int]] = {}  # by the number of cells
        self._last_lines: dict[int, int] = {}
        self._split_number_count = 0

    def add(self, record: CsvRecord, number: int) -> None:
        """Records such a row with its number."""
        if not self._numbers:
            _note_guess((number,), record.line, is_certain=False)
        self._numbers.setdefault(len(record.cells), array("I")).append(number)
        self._last_lines[len(record.cells)] = record.line
        self._split_number_count += record.may_have_split_number()

    def finish(self, good_count: int) -> Sequence[int]:
        """Notes a doubt at the end of a file with so many valid rows, and returns the numbers of the rows in doubt."""
        widths = sorted(self._numbers)
        counts = list(map(len, self._numbers.values()))
        are_all_split = self._split_number_count >= good_count
        if not (min(counts) < good_count or are_all_split):
            return ()
        if sum(counts) >= good_count and not are_all_split:
            widths = widths[1:]  # the sender ends each row with a delimiter
        numbers = tuple(chain.from_iterable(self._numbers[width] for width in widths))
        _note_guess(numbers, self._last_lines[widths[-1]], is_certain=True)
        return numbers


def _note_guess(numbers: Sequence[int], line: int, *, is_certain: bool) -> None:
    """Reports that the CSV rows with these numbers have extra empty cells, and are taken as right by a guess."""
    remedy = f'put quotes around the cell if line {line} has a delimiter in one, or else write short = "pad"'
    rows = GuessedRows(numbers, cure=("short", "pad"), is_misread=True)
    note_guess("a row that is too long only ends in empty cells", remedy, is_notice=is_certain, rows=rows)
