"""Reports numbers and dates that may be misread in a file whose semicolons were found and not declared.

`decimal = "."` and dates with the month first describe files with commas. A file with semicolons may come from a
country in which `1,250` is a fraction, and `03/04/2027` is in April. Tabs and bars say nothing about the country. A
stored row is checked again whenever it is read, so its doubt ends once the options are corrected.
"""

import re
from collections.abc import Sequence
from typing import Any, Final

from esb_plugins.formats.csv.read_options import ReadOptions

from esb import note_doubted_comma, note_guess, with_doubted_comma

_COMMA_AND_THREE_DIGITS: Final = re.compile(r",\d{3}(?!\d)")
_MONTH_FIRST: Final = re.compile(r"%-?m\W%-?d")
_TWO_MONTHS: Final = re.compile(r"(?<!\d)0?([1-9]|1[0-2])\W(?!0?\1\W)0?([1-9]|1[0-2])\W\d")
"""The beginning of a date with two different numbers, each of which can be the month."""


class DoubtedSpellings:
    """Checks the cells of one file for numbers and dates that can be read in two ways."""

    def __init__(self, options: ReadOptions) -> None:
        self._options = options
        has_found_semicolons = options.has_found_delimiter and options.dialect.delimiter == ";"
        self._doubts_commas = has_found_semicolons and options.decimal != ","
        self._doubts_dates = has_found_semicolons and any(map(_MONTH_FIRST.match, options.dates))

    def may_be_in(self, text: str) -> bool:
        """Returns whether this CSV text may have an ambiguous number or date, so that its rows need `check_row`."""
        if self._doubts_commas and _COMMA_AND_THREE_DIGITS.search(text):
            return True
        return self._doubts_dates and _TWO_MONTHS.search(text) is not None

    def check_row(self, values: dict[str, Any], cells: Sequence[str]) -> None:
        """Reports the ambiguous numbers and dates of a CSV row, such as `1,250` and `03/04/2027`.

        A text that only an expression can misread is marked in `values` instead.
        """
        for column, cell in zip(values, cells, strict=True):
            is_text = self._options.types.get(column) == "text"
            if self._doubts_dates and not is_text:
                self._check_date(cell)
            if not self._doubts_commas or "," not in cell:
                continue
            if self._options.decimal and not is_text:
                note_doubted_comma(cell)
            else:
                values[column] = with_doubted_comma(values[column])

    def check_head_or_foot(self, cells: Sequence[str]) -> None:
        """Reports ambiguous numbers such as `1,250` in a line above the header or below the rows.

        All rows can use such a line, so the report concerns the whole file.
        """
        if self._doubts_commas and self._options.decimal:
            for cell in cells:
                note_doubted_comma(cell, "head or foot")

    def _check_date(self, cell: str) -> None:
        """Notes a doubt if the cell is a valid date whose day and month could be swapped."""
        if not _TWO_MONTHS.match(cell.strip()):
            return
        try:
            self._options.typed_value(cell, "date")
        except ValueError:
            return
        meaning = "a date of a file with a found delimiter is read with the month first, but can begin with the day"
        remedy = "name the delimiter in the read, and the dates that such files have"
        note_guess(meaning, remedy, is_notice=True)
