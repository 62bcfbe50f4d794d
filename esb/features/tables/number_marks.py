"""Converts the numbers of an upload from its author's decimal mark to the table's decimal mark. Pure."""

import re
from collections.abc import Callable, Iterator, Sequence
from decimal import Decimal
from typing import Final

from esb.config.sections.tables.csv_file import CsvFile
from esb.config.tables.csv_cells import Mark, cell_number
from esb.errors import DecodeError
from esb.features.tables.table import Cells, Table

UNCLEAR_NUMBER: Final = re.compile(r"(?<![\w.,])[1-9][0-9]{0,2}[.,][0-9]{3}(?![\w.,])")
"""1.250 has thousands in some countries, and a fraction in others."""
_COMPARED: Final = re.compile(r"[<>]=?\s*(\S+)")
_MARKS: Final[tuple[Mark, ...]] = (",", ".")


def number_columns(table: Table) -> tuple[set[int], set[int]]:
    """Returns the indexes of the table's number columns, and those of its condition columns."""
    conditions = {name for use in table.uses for name in use.options.get("when", ())}
    types = [item for use in table.uses for item in use.options.get("types", {}).items()]
    numbers = {name for name, kind in types if kind in ("int", "decimal")} - conditions
    places = {name: at for use in table.uses for at, name in enumerate(table.columns_of(use))}
    return {places[name] for name in numbers if name in places}, {places[name] for name in conditions if name in places}


def with_marks_of_table(table: Table, upload: CsvFile, rows: list[Cells]) -> list[Cells]:
    """Rewrites the numbers of uploaded rows with the table's decimal mark.

    Raises DecodeError for an ambiguous number such as 1.250.
    """
    numbers, conditions = number_columns(table)
    own: Mark = table.file.decimal_mark or "."
    if upload.is_workbook:
        return _changed(rows, numbers, lambda text: _clear(table, text) if upload.is_number_cell(text) else text)
    mark = _mark_of_upload(table, upload, list(_numbers_in(rows, numbers, conditions)))
    if mark == own:
        return rows
    if upload.delimiter == table.file.delimiter and _repeats_unclear(table, rows, numbers):
        mark = ""  # one slip of the hand must not change the value of the cells that came with the download
    unconverted_columns = conditions if mark else (*numbers, *conditions)
    for at in unconverted_columns:
        known = {cells[at] for _, cells in table.rows}
        for number, cells in enumerate(rows, 1):
            if cells[at] in known:
                continue
            found = UNCLEAR_NUMBER.search(cells[at])
            if found:
                place = f"row {number}, {table.columns[at]}"
                advice = f"Write it without a mark for thousands, and a fraction as 1{own}25 or 1{own}2500"
                message = (
                    f"{place}: {found[0]} is not clear, since the file may have another decimal mark than the table"
                )
                raise DecodeError(f"{message}. {advice}", code="M210")
    return _changed(rows, numbers, lambda text: _convert(table, text, mark)) if mark else rows


def _repeats_unclear(table: Table, rows: Sequence[Cells], columns: set[int]) -> bool:
    """Whether an upload repeats a cell of the table that has an ambiguous number such as 1.250."""
    repeated = ({cells[at] for _, cells in table.rows} & {cells[at] for cells in rows} for at in columns)
    return any(UNCLEAR_NUMBER.search(text) for texts in repeated for text in texts)


def _numbers_in(rows: Sequence[Cells], numbers: set[int], conditions: set[int]) -> Iterator[str]:
    yield from {cells[at].strip() for cells in rows for at in numbers}
    yield from {found for cells in rows for at in conditions for found in _COMPARED.findall(cells[at])}


def _mark_of_upload(table: Table, upload: CsvFile, texts: Sequence[str]) -> Mark:
    """Returns the decimal mark that an upload's numbers prove, or that its delimiter suggests, or else ""."""
    marked = [text for text in texts if "," in text or "." in text]
    fitting = ([mark for mark in _MARKS if cell_number(text, mark) is not None] for text in marked)
    if proven := {marks[0] for marks in fitting if len(marks) == 1}:
        return proven.pop() if len(proven) == 1 else ""
    if upload.delimiter == table.file.delimiter and not table.file.is_workbook:
        return table.file.decimal_mark or "."
    return "." if upload.delimiter == "," else ""


def _changed(rows: list[Cells], columns: set[int], change: Callable[[str], str]) -> list[Cells]:
    return (
        [[change(cell) if at in columns else cell for at, cell in enumerate(cells)] for cells in rows]
        if columns
        else rows
    )


def _convert(table: Table, text: str, mark: Mark) -> str:
    number = cell_number(text.strip(), mark) if "," in text or "." in text else None
    return text if number is None else write_number(table, number)


def write_number(table: Table, number: Decimal) -> str:
    return _clear(table, f"{number:f}".replace(".", table.file.decimal_mark or "."))


def _clear(table: Table, text: str) -> str:
    """Appends a zero to a number that the table would refuse as ambiguous.

    A table with semicolons and no `decimal` refuses 1.234, but not 1.2340.
    """
    is_unclear = table.file.mark_of_keys == "?" and UNCLEAR_NUMBER.fullmatch(text.lstrip("-"))
    return f"{text}0" if is_unclear else text
