"""Finds the cells of a table whose values a spreadsheet, a missing quote or a missing offset has destroyed. Pure."""

import re
from itertools import pairwise
from typing import Final

from esb.message.csv.csv_reader import CsvRecord

is_shortened: Final = re.compile(r"\s*-?\d([.,]\d{1,10})?E\+(1[1-9]|[2-9]\d|[1-9]\d\d)\s*").fullmatch
"""A spreadsheet saves a number of 12 digits or more with an exponent, and without its last digits."""
is_formula_error: Final = re.compile(
    r"\s*#(N/A|NV|DIV/0!|REF!|BEZUG!|VALUE!|WERT!|NUM!|ZAHL!|NULL!|NAME\?|#{3,})\s*"
).fullmatch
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
                faults[at] = "is a long number that a spreadsheet has shortened"
            elif is_formula_error(cell):
                faults[at] = "is the error of a spreadsheet"
    if UNCLEAR_OFFSET in row.text:
        for at, cell in enumerate(row.cells):
            if _is_unclear_time(cell):
                faults[at] = "is a time of the hour in which the clocks change, so its offset is a guess"
    return faults


def without_mark(cell: str) -> str:
    """Returns the text of a cell without `UNCLEAR_OFFSET`."""
    return cell[:-1] if cell.endswith(UNCLEAR_OFFSET) and _is_unclear_time(cell) else cell
