"""Warns of the traces that a spreadsheet or its user leaves in a table of the configuration."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable
from typing import Final

from esb.config.sections.csv_file import CsvFile
from esb.message.csv_reader import CsvRecord
from esb.message.value_rules import key_of

_SCIENTIFIC: Final = re.compile(r"\s*-?\d([.,]\d+)?E\+\d{2,3}\s*")
_ERROR: Final = re.compile(r"\s*#(N/A|NV|DIV/0!|REF!|BEZUG!|VALUE!|WERT!|NUM!|ZAHL!|NULL!|NAME\?|#{3,})\s*")


def warn_about_cells(file: CsvFile, results: Collection[str], *, is_only_result: bool = False) -> None:
    """Warns of a table without rows, of shortened numbers and errors, and of empty cells in the columns `results`.
    Unless such a column is the only result, it may be empty in most rows, as a column of notes is."""
    if not file.rows:
        hint = "add its rows; was another sheet saved, or a filtered one?"
        file.report_fault(CsvRecord([], "", 1), 0, "W890", "the table has only its header", hint, severity="warning")
    suspects = [row for row in file.rows if "E+" in row.text or "#" in row.text]
    for index, name in enumerate(file.columns):
        if rows := [row for row in suspects if _SCIENTIFIC.fullmatch(row.cells[index])]:
            message = f"{name}: {rows[0].cells[index].strip()} is a long number that a spreadsheet has shortened"
            hint = "format the column as text, and enter its digits again"
            file.report_fault(rows[0], index, "W891", message + _more(rows), hint, severity="warning")
        if rows := [row for row in suspects if _ERROR.fullmatch(row.cells[index])]:
            message = f"{name}: {rows[0].cells[index].strip()} is the error of a spreadsheet{_more(rows)}"
            file.report_fault(rows[0], index, "W891", message, "correct the cell", severity="warning")
        rows = [row for row in file.rows if not row.cells[index].strip()] if name in results else []
        if rows and (is_only_result or 2 * len(rows) <= len(file.rows)):
            hint = "enter its value, or an empty one is sent"
            file.report_fault(rows[0], index, "W892", f"{name} is empty{_more(rows)}", hint, severity="warning")


def _more(rows: Collection[CsvRecord]) -> str:
    return f" (here and in {len(rows) - 1} more)" if len(rows) > 1 else ""


def warn_about_equal_keys(file: CsvFile, column: str, cells: Iterable[tuple[CsvRecord, str]], effect: str) -> None:
    """Warns of texts in a column that differ, and are one key: `1.1` and `1.10`."""
    first: dict[str, tuple[CsvRecord, str]] = {}
    for row, text in cells:
        above, other = first.setdefault(key_of(text, file.mark_of_keys), (row, text))
        if other != text and row is not above:
            message = f'{column}: "{text}" is the same number as "{other}" in line {above.line}; {effect}'
            hint = "write both alike, or put a letter before codes that are no numbers"
            file.report_fault(row, file.columns.index(column), "W460", message, hint, severity="warning")
