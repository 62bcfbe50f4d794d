"""Finds a number like `1.250` that may mean thousands, because another number of its file has a decimal comma.

This concerns only a file with commas as delimiters and without the option `decimal`, where it is read as 1.25. With any
other delimiter, and in a workbook, such a number is always refused.
"""

import re
from array import array
from collections.abc import Sequence
from itertools import compress, count
from typing import Final

from esb_plugins.formats.csv.read_options import ReadOptions
from esb_plugins.formats.found_values import type_error

from esb import GuessedRows, find_cell_form, note_guess

_THREE_DECIMALS: Final = re.compile(r"\.\d{3}(?!\d)")
_UNCLEAR: Final = re.compile(r"\s*[-+\u2212]?[1-9]\d{0,2}\.\d{3}-?\s*")
_SIGN_OF_COMMA: Final = rb',\d++[^\w,.\r\n"]*+"|\.\d{3}\.\d'
"""The end of `"2,50"`, or the middle of `1.250.000`."""


class UnclearPoints:
    """Watches the number columns of one file for a number such as `1.250` beside numbers with a decimal comma.

    If the file `is_split`, each row with such a point gets a doubt. Otherwise the file is refused.
    """

    def __init__(self, options: ReadOptions, *, is_split: bool) -> None:
        self._column = ""
        self._options = options
        self._is_split = is_split
        self._has_decimal_comma = False
        self._unclear_rows = array("I")

    def add_block(self, cells: Sequence[str], first_row: int) -> bool:
        """Records the ambiguous numbers, such as `1.250`, among the cells of one CSV column in a block of rows.

        Returns False if the cells must go through `add` instead.
        """
        if not _THREE_DECIMALS.search(" ".join(cells)):
            return True
        rows = list(compress(count(first_row), map(_UNCLEAR.fullmatch, cells)))
        if not self._unclear_rows:
            return not rows
        self._unclear_rows.extend(rows)
        return True

    def add(self, column: str, cell: str, row: int, line: int) -> None:
        """Records a cell with a point or a comma.

        Once the file has shown both spellings, it notes the doubt or raises DecodeError.
        """
        if _UNCLEAR.fullmatch(cell):
            self._column = self._column or column
            self._unclear_rows.append(row)
            if len(self._unclear_rows) == 1 and self._is_split and not self._has_decimal_comma:
                self._note_doubt(GuessedRows((row,), sign=self._comma_pattern()))
        elif not self._has_decimal_comma and ("," in cell or cell.count(".") > 1):
            form = find_cell_form(cell, "decimal")
            self._has_decimal_comma = form is not None and form.setting == ","
        if not (self._has_decimal_comma and self._unclear_rows):
            return
        if not self._is_split:
            problem = 'has a number such as 1.250 in a file with a decimal comma. Write decimal = "," or "."'
            raise type_error(self._column, line, problem)
        rows = tuple(sorted(set(self._unclear_rows)))
        self._note_doubt(GuessedRows(rows, cure=("decimal", ","), is_misread=True, is_always_problem=True))
        del self._unclear_rows[:]

    def _comma_pattern(self) -> bytes:
        """Returns a pattern that finds a decimal comma in the bytes of the file, or b"" if its form allows no such
        search."""
        dialect = self._options.dialect
        return _SIGN_OF_COMMA if self._options.is_like_ascii and dialect.quote == '"' and not dialect.escape else b""

    def _note_doubt(self, rows: GuessedRows) -> None:
        meaning = f"a file has a decimal comma, but a point before three digits in {self._column} is read as a fraction"
        note_guess(meaning, 'write decimal = "," in the read', is_notice=self._has_decimal_comma, rows=rows)
