"""Reads the typed cells of CSV and of workbooks whose form no option declares.

Each cell is read by itself, so a stored row has the same values as in its file.
"""

import re
from array import array
from collections import defaultdict
from typing import Any, Final

from esb import DecodeError, FieldType, GuessedRows, advise_reading, find_cell_form, note_guess

_MONTH_FIRST: Final = re.compile(r"\s*(0?[1-9]|1[0-2])\.(1[3-9]|2\d|3[01])\.\d{4}")
MONTH_FIRST_SIGN: Final = rb"\d\.(?:1[3-9]|2\d|3[01])\.\d{4}"
"""Finds `_MONTH_FIRST` in the bytes of a file whose encoding extends ASCII."""
_EITHER_FIRST: Final = re.compile(r"\s*0?([1-9]|1[0-2])\.(?!0?\1\.)(0?[1-9]|1[0-2])\.\d{4}")
"""A date with points that is another day if its month comes first."""


class FoundValues:
    """Reads the number and date cells of one file whose format no option declares, if they have only one reading.

    It gets the cells that do not have the usual form. `refusal` is the `Decoded.refusal` of the cells since it was
    reset. The reader sets `row` to the number of its current row. `sign` is `MONTH_FIRST_SIGN` if the file can be
    searched for it.
    """

    def __init__(self, *, has_decimal: bool, has_dates: bool, sign: bytes = b"") -> None:
        self._is_declared = {"decimal": has_decimal, "dates": has_dates}
        self._noted: set[tuple[str, str]] = set()
        self._orders: dict[str, DayOrder] = defaultdict(lambda: DayOrder(sign))
        self.row = 0
        self.refusal: DecodeError | None = None

    def read(self, cell: Any, kind: FieldType, column: str, line: int, problem: str) -> Any:
        """Returns the value of a number or date cell that has only one possible reading, and notes the guess.

        Raises DecodeError if there is no such reading, or if an option declares the form. `problem` says why the usual
        form refuses the cell.
        """
        form = find_cell_form(cell, kind) if isinstance(cell, str) else None
        lacks_format = kind == "date" and isinstance(cell, str) and not self._is_declared["dates"]
        if lacks_format:
            self._orders[column].add(column, cell, self.row)
        if form is None:
            advice = advise_reading(str(cell), kind, column=column)
            if lacks_format and not advice:
                advice = '. Name its format, such as dates = "%d.%m.%Y"'
            raise type_error(column, line, problem + advice)
        option = form.describe()
        if kind == "date" or self._is_declared["decimal"]:  # else the problem names the mark
            problem += f". Write {option} if all files have this form"
        if self._is_declared[form.option]:
            raise type_error(column, line, problem)
        if (column, option) not in self._noted:
            self._noted.add((column, option))
            meaning = f"{column} has no declared form, and is read by its only reading"
            note_guess(meaning, f"write {option} in the read to accept only this form")
        problem += ". Without that option, esb finds the form only for a route with a write step and no shape"
        self.refusal = self.refusal or type_error(column, line, problem)
        return form.value


class DayOrder:
    """Notes a doubt about dates such as `01.02.2027`, which are read with the day first, if their column also has a
    date such as `01.15.2027`.
    """

    def __init__(self, sign: bytes) -> None:
        self._sign = sign
        self._has_month_first = False
        self._rows = array("I")

    def add(self, column: str, cell: str, row: int) -> None:
        """Records one date cell, and reports the ambiguous rows once the column has a date with the month first."""
        if _EITHER_FIRST.match(cell):
            if not (self._rows or self._has_month_first):  # only later rows can tell, so the bus must read ahead
                note_guess("a date may begin with its month", "", rows=GuessedRows((row,), sign=self._sign))
            self._rows.append(row)
        elif _MONTH_FIRST.match(cell):
            self._has_month_first = True
        if self._has_month_first and self._rows:
            rows = GuessedRows(tuple(self._rows), cure=("dates", "%m.%d.%Y"), is_misread=True, is_always_problem=True)
            meaning = f"{column} has a date that begins with its month, but others are read with the day first"
            note_guess(meaning, 'write dates = "%m.%d.%Y" in the read', is_notice=True, rows=rows)
            del self._rows[:]


def type_error(column: str, line: int, problem: str) -> DecodeError:
    return DecodeError(f"line {line}: {column} {problem}", code="M293", line=line, place=f"rows.{column}")
