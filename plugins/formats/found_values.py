"""Reads the typed cells of CSV and of workbooks whose form no option declares.

Each cell is read by itself, so a stored row has the same values as in its file.
"""

from __future__ import annotations

from typing import Any

from esb import DecodeError, FieldType, find_cell_form, note_guess


class FoundValues:
    """Reads the cells of one file that the usual form refuses. `refusal` is the `Decoded.refusal` of the cells since
    it was reset."""

    def __init__(self, *, has_decimal: bool, has_dates: bool) -> None:
        self._is_declared = {"decimal": has_decimal, "dates": has_dates}
        self._noted: set[tuple[str, str]] = set()
        self.refusal: DecodeError | None = None

    def read(self, cell: Any, kind: FieldType, column: str, line: int, problem: str) -> Any:
        """The only reading of a cell. Raises DecodeError with the `problem` that the usual form has with it."""
        form = find_cell_form(cell, kind) if isinstance(cell, str) else None
        if form is None:
            if kind == "date" and isinstance(cell, str) and not self._is_declared["dates"]:
                problem += f"; name its format, such as {_suggest_dates(cell)}"
            raise type_error(column, line, problem)
        option = form.describe()
        if kind == "date" or self._is_declared["decimal"]:  # else the problem names the mark
            problem += f"; write {option} if all files have this form"
        if self._is_declared[form.option]:
            raise type_error(column, line, problem)
        if (column, option) not in self._noted:
            self._noted.add((column, option))
            meaning = f"{column} has no declared form, and is read by its only reading"
            note_guess(meaning, f"write {option} in the read to accept only this form", is_information=True)
        self.refusal = self.refusal or type_error(column, line, f"{problem}, or add a write step to convert it")
        return form.value


def _suggest_dates(cell: str) -> str:
    return 'dates = "%d/%m/%Y" or "%m/%d/%Y"' if "/" in cell else 'dates = "%d.%m.%Y"'


def type_error(column: str, line: int, problem: str) -> DecodeError:
    return DecodeError(f"line {line}: {column} {problem}", code="M293", line=line, place=f"rows.{column}")
