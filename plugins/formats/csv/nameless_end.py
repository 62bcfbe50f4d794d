"""Finds the rows whose cells may be shifted into the nameless columns behind the last name of the header.

A spreadsheet fills all lines up to the longest one. So `nut,12,50` is as long as its header `name,price,`, and the only
sign of the shift is that the other rows leave the last column empty.
"""

import json
import re
from array import array
from collections import Counter, defaultdict
from collections.abc import Sequence
from itertools import chain
from typing import Final

from esb import CsvRecord, GuessedRows, KnownHeader, note_guess

_SPLIT_NUMBER: Final = re.compile(r".*\d,\d{1,3}(\.\d+)?")
"""The last two cells of a row, if they read like `12,50` or `1,250.50`."""


class NamelessEnd:
    """Detects CSV rows whose cells may have shifted into the nameless last columns, which the route does not read.

    It watches one file. `names` are the columns up to the last named one, and `first` has the first records below the
    header. The width of a row is its number of cells up to the last value.
    """

    def __init__(self, names: Sequence[str], first: Sequence[CsvRecord], delimiter: str) -> None:
        self._names = names
        self._delimiter = delimiter
        # Columns that all first rows fill are not watched, so that the bus reads a regular export only once.
        least_width = min((record.named_width() for record in first if not record.fault), default=0)
        self.regular_width = max(least_width, len(names))
        self._row_count = 0
        self._wide_rows: defaultdict[int, array[int]] = defaultdict(lambda: array("I"))  # their numbers, by width
        self._first_lines: dict[int, int] = {}
        self._split_counts: Counter[int] = Counter()

    def add(self, record: CsvRecord, number: int) -> bool:
        """Records a valid CSV row with its number, and returns whether its cells may be shifted.

        They may be if it has a value in one of the watched nameless columns.
        """
        self._row_count += 1
        if not "".join(record.cells[self.regular_width :]).strip():
            return False
        if not self._wide_rows:  # only the later rows can tell, so the bus must read ahead
            note_guess("a row may have shifted cells", "", rows=GuessedRows((number,)))
        width = record.named_width()
        last_cells = self._delimiter.join(record.cells[width - 2 : width])
        self._wide_rows[width].append(number)
        self._first_lines.setdefault(width, record.line)
        self._split_counts[width] += _SPLIT_NUMBER.fullmatch(last_cells) is not None
        return True

    def finish(self, totals_numbers: Sequence[int]) -> list[int]:
        """Reports, at the end of a CSV file, the rows whose cells may be shifted into its nameless last columns.

        The rows with `totals_numbers` are lines of totals. They do not count if they leave those columns empty.
        Returns the numbers of the reported rows.
        """
        narrow_totals = set(totals_numbers).difference(*self._wide_rows.values())
        widths = self._find_doubtful_widths(self._row_count - len(narrow_totals))
        if not widths:
            return []
        numbers = sorted(chain.from_iterable(self._wide_rows[width] for width in widths))
        line = min(self._first_lines[width] for width in widths)
        nameless = [""] * (max(widths) - len(self._names))
        columns = KnownHeader([*self._names, *nameless]).distinct_names()
        meaning = "a row has a value in a nameless last column that other rows leave empty, and that value is left out"
        remedy = (
            f"look at the file, in which line {line} is the first such row. "
            "If a cell has the delimiter in it, correct the row, and put quotes around that cell. "
            f"If the row is right, write columns = {json.dumps(columns, ensure_ascii=False)} in the read"
        )
        rows = GuessedRows(tuple(numbers), cure=("columns", columns[-1]), is_misread=True, is_shifted=True)
        note_guess(meaning, remedy, is_notice=True, rows=rows)
        return numbers

    def _find_doubtful_widths(self, row_count: int) -> list[int]:
        """Returns the cell counts that suggest a shifted row, because they reach beyond the file's real last column.

        A column is a real one if all rows reach it. If only most rows do, it must also have a value that is not the end
        of a number, because most prices of a list can have a decimal comma.
        """
        doubtful: list[int] = []
        reaching_count = 0
        for width in sorted(self._wide_rows, reverse=True):
            count = len(self._wide_rows[width])
            reaching_count += count
            is_usual = 2 * reaching_count > row_count and self._split_counts[width] < count
            if is_usual or reaching_count >= row_count:
                break
            doubtful.append(width)
        return doubtful
