"""Gives the cells of CSV their declared types and their decimal mark, by row or for a block of rows."""

from collections.abc import Iterable, Sequence
from decimal import Decimal
from typing import Any

from esb_plugins.formats.csv.header import MAX_SHOWN_CHARS
from esb_plugins.formats.csv.read_options import ReadOptions
from esb_plugins.formats.csv.unclear_points import UnclearPoints
from esb_plugins.formats.found_values import MONTH_FIRST_SIGN, FoundValues, type_error

from esb import DecodeError, cell_number, find_cell_form, note_other_mark, number_columns, with_decimal_mark


class CellValues:
    """Converts the cells of one file. `sums` has the totals of the columns that are added up."""

    def __init__(self, options: ReadOptions, *, is_split: bool) -> None:
        self._options = options
        typed_numbers = [name for name, kind in options.types.items() if kind in ("decimal", "int")]
        converted = [name for name in number_columns(options.of_route) if name not in options.types]
        watched = [*typed_numbers, *converted] if options.decimal else []
        self._other_marks = {name: (set[bool](), list[int]()) for name in watched}
        self._unmarked_columns = [] if options.mark else typed_numbers
        self._unclear_points = UnclearPoints(options, is_split=is_split)
        sign = MONTH_FIRST_SIGN if options.is_like_ascii else b""
        self._found_values = FoundValues(has_decimal=bool(options.decimal), has_dates=bool(options.dates), sign=sign)
        self.sums = dict.fromkeys(options.sums, Decimal(0))
        self.needs_rows = bool(self.sums or options.types or watched)
        """Whether `convert_row` has anything to do."""

    def convert_block(
        self, names: Sequence[str], rows: Sequence[list[str]], first_row: int
    ) -> Iterable[Sequence[Any]] | None:
        """Converts a block of rows without nulls, column by column.

        Returns None if a cell needs `convert_row`, for a sum, an error or a doubt.
        """
        if self.sums:
            return None
        if not self._options.mark and not self._options.types:
            return rows
        columns = dict(zip(names, zip(*rows, strict=True), strict=True))
        if any(self._has_other_mark(columns.get(name, ())) for name in self._other_marks):
            return None
        try:
            converted = list(map(self._convert_column, names, columns.values()))
        except ValueError:
            return None
        for name in self._unmarked_columns:
            is_added = self._unclear_points.add_block(columns[name], first_row)
            if not is_added:
                return None
        return zip(*converted, strict=True)

    def _has_other_mark(self, cells: Sequence[str]) -> bool:
        """Returns whether a cell has a point but no comma where the comma is the declared mark, or the other way
        round."""
        mark = self._options.decimal
        other_mark = "." if mark == "," else ","
        return other_mark in "".join(cells) and any(other_mark in cell and mark not in cell for cell in cells)

    def _convert_column(self, name: str, cells: Sequence[str]) -> Sequence[Any]:
        """Gives the cells of a column their declared type, and texts their decimal mark. Raises ValueError."""
        kind = self._options.types.get(name)
        values: Sequence[Any] = cells
        if kind is not None:
            typed = {cell: self._options.typed_value(cell, kind) for cell in dict.fromkeys(cells)}
            values = [typed[cell] for cell in cells]
        text = "".join(cells) if kind in (None, "text") else ""
        return with_decimal_mark(list(values), self._options.mark) if "," in text or "." in text else values

    def convert_row(self, values: dict[str, Any], line: int, number: int) -> DecodeError | None:
        """Adds a row to the column totals, and replaces its texts by the declared types. Raises DecodeError.

        Returns its `Part.refusal`: the error to raise if the row is sent unchanged, with a value in an undeclared form.
        """
        for column in self._unmarked_columns:
            cell = values[column] or ""
            if "." in cell or "," in cell:
                self._unclear_points.add(column, cell, number, line)
        self._found_values.refusal = None
        self._found_values.row = number
        if self.sums:
            self._add_to_sums(values, line)
        self._convert_types(values, line, number)
        return self._found_values.refusal

    def _add_to_sums(self, values: dict[str, Any], line: int) -> None:
        """Adds the cells of a row to the totals of their columns. Raises DecodeError for a cell that is no number."""
        for column in self.sums:
            text = values.get(column)
            try:
                number = cell_number((text or "").strip(), self._options.decimal, self._options.dialect.delimiter)
            except ValueError as error:
                raise type_error(column, line, str(error)) from None
            if number is None:
                form = find_cell_form(text or "", "decimal")
                hint = "" if form is None else f". Write {form.describe()}"
                raise type_error(column, line, f"is no number to add up: {repr(text)[:MAX_SHOWN_CHARS]}{hint}")
            self.sums[column] += number

    def _convert_types(self, values: dict[str, Any], line: int, row_number: int) -> None:
        """Converts texts to the declared types. Null stays null."""
        options = self._options
        for column, (seen, unsure) in self._other_marks.items():
            if values.get(column) and options.decimal not in values[column]:
                note_other_mark(seen, values[column], options.decimal, column, row=row_number, unsure=unsure)
        for column, kind in options.types.items():
            if values[column] is not None:
                try:
                    values[column] = options.typed_value(values[column], kind)
                except ValueError as error:
                    hint = f'. Write true = "{values[column].strip()}" if it means true' if kind == "bool" else ""
                    values[column] = self._found_values.read(
                        values[column], kind, column, line, problem=f"{error}{hint}"
                    )
