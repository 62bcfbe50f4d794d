"""Writes a table for a spreadsheet. No cell is run as a formula, and an upload of the result has the same rows."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, Literal

from esb.config.sections.csv_file import CsvFile
from esb.features.tables.files.reading import WORKBOOK_SUFFIX, refusing_as_decode_error, sheet_name
from esb.features.tables.files.rewriting import quote_cell
from esb.message.csv_formulas import guard_cell
from esb.plugin.on_demand import table_writer

Format = Literal["csv", "xlsx"]
MEDIA_TYPES: Final = {
    "csv": "text/csv",
    "xlsx": "application/vnd.openxmlformats-officedocument.spreadsheetml.sheet",
}
_DELIMITERS: Final = frozenset(",;\t|")
"""A spreadsheet may split at any of them, so a cell that contains one gets quotes."""


def write_download(own: CsvFile, format: Format, rows: Sequence[Sequence[str]] | None = None) -> bytes:
    """The table, or these rows under its header. Raises DecodeError."""
    rows = [record.cells for record in own.rows] if rows is None else rows
    if format == "xlsx":
        with refusing_as_decode_error():
            return bytes(table_writer(WORKBOOK_SUFFIX).write_table(sheet_name(own), own.columns, rows))
    delimiter = own.delimiter if own.delimiter in _DELIMITERS else ","
    lines = [
        delimiter.join([quote_cell(guard_cell(cell), ",", always=not _DELIMITERS.isdisjoint(cell)) for cell in row])
        for row in (own.columns, *rows)
    ]
    return "\r\n".join([*lines, ""]).encode("utf-8-sig")  # Excel recognises UTF-8 only by the mark
