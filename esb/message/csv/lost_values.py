"""Finds the cells of a file whose values a spreadsheet, a missing quote or a missing offset has destroyed."""

import re
from collections.abc import Collection, Mapping, Sequence
from itertools import pairwise
from typing import Any, Final

from esb.message.csv.column_names import DeclaredName, SetName, UsedColumns, number_columns
from esb.message.csv.csv_reader import CsvRecord
from esb.message.guesses import GuessedRows, note_guess

is_shortened: Final = re.compile(r"\s*-?\d([.,]\d{1,10})?E\+(1[1-9]|[2-9]\d|[1-9]\d\d)\s*").fullmatch
"""A spreadsheet saves a number of 12 digits or more with an exponent, and without its last digits."""
_FORMULA_ERROR: Final = re.compile(r"#(N/A|NV|DIV/0!|REF!|BEZUG!|VALUE!|WERT!|NUM!|ZAHL!|NULL!|NAME\?|#{3,})")
is_formula_error: Final = re.compile(rf"\s*{_FORMULA_ERROR.pattern}\s*").fullmatch
_EXPONENT: Final = re.compile(r"E\+[1-9]\d")
_SHORTENED: Final = "is a long number that a spreadsheet has shortened"
_ERROR: Final = "is the error of a spreadsheet"
UNCLEAR_OFFSET: Final = "?"
"""In the result of a query, this follows a time whose offset is a guess."""
_is_unclear_time: Final = re.compile(r"\d{4}-\d\d-\d\dT[\d:.]+[+-][\d:]+\?").fullmatch
_is_split_number: Final = re.compile(r"\s*-?[\d.]*\d,\d{1,3}\s*").fullmatch


def find_faulty_cells(row: CsvRecord, *, is_too_long: bool) -> dict[int, str]:
    """Finds the cells of a row whose values were destroyed, and describes the fault of each by its index.

    In a row that `is_too_long`, a number such as `12,50` without quotes has shifted the cells from there on.
    """
    faults = {}
    if is_too_long and row.may_have_split_number():
        pairs = map(",".join, pairwise(row.cells))
        start = next((at for at, pair in enumerate(pairs) if _is_split_number(pair)), len(row.cells))
        faults = dict.fromkeys(range(start, len(row.cells)), "may be shifted by a number without quotes")
    if "E+" in row.text or "#" in row.text:
        for at, cell in enumerate(row.cells):
            if is_shortened(cell):
                faults[at] = _SHORTENED
            elif is_formula_error(cell):
                faults[at] = _ERROR
    if UNCLEAR_OFFSET in row.text:
        for at, cell in enumerate(row.cells):
            if _is_unclear_time(cell):
                faults[at] = "is a time of the hour in which the clocks change, so its offset is a guess"
    return faults


def without_mark(cell: str) -> str:
    """Returns the text of a cell without `UNCLEAR_OFFSET`."""
    return cell[:-1] if cell.endswith(UNCLEAR_OFFSET) and _is_unclear_time(cell) else cell


class LostCells:
    """Holds the rows of a message in which a column that the route uses has `#N/A` or a shortened number.

    `named` are the `Context.named_columns`, and `types` the declared types of columns.
    """

    def __init__(self, named: Collection[str], types: Mapping[str, str]) -> None:
        self._named = named
        self._types = types

    @staticmethod
    def may_be_in(text: str) -> bool:
        """Whether a text of any number of rows may have such a cell, so that its rows need `check_row`."""
        return bool(("+" in text and _EXPONENT.search(text)) or ("#" in text and _FORMULA_ERROR.search(text)))

    def check_row(self, values: Mapping[str, Any], cells: Sequence[str], number: int | None) -> None:
        """Notes a doubt for each such cell of the row with this number. A stored part has no number."""
        rows = None if number is None else GuessedRows((number,), is_misread=True, is_found_again=True)
        for (name, value), cell in zip(values.items(), cells, strict=True):
            if is_shortened(cell) and self.is_used(name) and not self._is_decimal(name):
                fault = _SHORTENED
                cure = f'If it is an amount, give {name} the type "decimal" in the read'
            elif is_formula_error(cell) and value is not None and self.is_used(name):
                fault = _ERROR
                cure = f'If it means no value, write null = "{cell}" in the read'
            else:
                continue
            meaning = f"a cell has lost its value: {name} {fault}"
            note_guess(meaning, f"correct the cell, or get the original file. {cure}", is_notice=True, rows=rows)

    def is_used(self, name: str) -> bool:
        """Whether the route may read or send this column."""
        if not isinstance(self._named, UsedColumns):
            return True
        return any(used == name and type(used) not in (SetName, DeclaredName) for used in self._named)

    def _is_decimal(self, name: str) -> bool:
        return self._types[name] == "decimal" if name in self._types else name in number_columns(self._named)
