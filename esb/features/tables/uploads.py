"""Reads an upload that replaces the rows of a table, as its author meant it. Errors are sentences for the editor."""

import io
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from esb.config.sections.tables.csv_file import CsvFile, FileForm, decode_table
from esb.errors import DecodeError
from esb.features.tables.files import WORKBOOK_SUFFIX, read_table, refusing_as_decode_error, sheet_name
from esb.message.bodies.content_type import ascii_or_utf_8
from esb.message.bodies.encoding import marked_encoding
from esb.message.csv.csv_formulas import unguard_cell
from esb.plugin.on_demand import table_writer

MAX_ROWS: Final = 200_000
MAX_TITLE_LINES: Final = 10
_SAVE_AGAIN: Final = 'Save it as "CSV UTF-8" or as a workbook (.xlsx)'
_WORKBOOK_MARK: Final = b"PK\x03\x04"


def open_upload(data: bytes, own: CsvFile) -> CsvFile:
    """Parses an uploaded CSV file or workbook for the table `own`. Raises DecodeError, also above `MAX_ROWS`."""
    upload = _read_workbook(data, own) if data.startswith(_WORKBOOK_MARK) else _read_text(data, own)
    if len(upload.rows) > MAX_ROWS:
        raise DecodeError(f"a draft has at most {MAX_ROWS:,} rows. Change a larger table in its file", code="M215")
    return upload


def rows_of_upload(upload: CsvFile, own: CsvFile) -> list[list[str]]:
    """The rows with their cells in the order of the table `own`. Raises DecodeError."""
    places = _match_columns(upload.columns, own.columns)
    rows = [[record.cells[at] for at in places] for record in upload.rows]
    return rows if upload.is_workbook else [list(map(unguard_cell, row)) for row in rows]


def version_of_upload(upload: CsvFile, own: CsvFile) -> str:
    """The version of the table from which a workbook was downloaded; "" when that is not known. The table's own file
    may once have been a download, so its note does not count."""
    if not upload.is_workbook:
        return ""
    with refusing_as_decode_error():
        read_version = table_writer(WORKBOOK_SUFFIX).read_version
        version = str(read_version(upload.data))
        return "" if own.is_workbook and version == read_version(own.data) else version


def _read(name: str, data: bytes, form: FileForm, own: CsvFile) -> CsvFile:
    return read_table(name, data, form, own.decimal_mark, own.columns, max_rows=MAX_ROWS + 1)


def _without_title(text: str, own: CsvFile) -> str:
    """Empties the title lines above the header of an uploaded CSV file. The other lines keep their numbers."""
    lines = io.StringIO(text[:65_536], newline="").readlines()[: MAX_TITLE_LINES + 1]
    for at, line in enumerate(lines):
        if all(name.casefold() in line.casefold() for name in own.columns):
            return "\n" * at + text[sum(map(len, lines[:at])) :] if len(own.columns) > 1 else text
    return text


def _read_workbook(data: bytes, own: CsvFile) -> CsvFile:
    """Finds and reads the table in an uploaded workbook.

    A copy of the table's own workbook has it in the configured range, and a download has it from the first cell on.
    """
    name = f"upload{WORKBOOK_SUFFIX}"
    if own.form.sheet or own.form.range:
        with suppress(DecodeError):
            upload = _read(name, data, own.form, own)
            _match_columns(upload.columns, own.columns)
            return upload
    for sheet in (own.form.sheet or sheet_name(own), ""):
        try:
            return _read(name, data, FileForm(sheet=sheet), own)
        except DecodeError as error:
            if error.code != "M891":
                raise
    wanted = own.form.sheet or sheet_name(own)
    raise DecodeError(f'the workbook has several sheets: give the one with the table the name "{wanted}"', code="M891")


def _read_text(data: bytes, own: CsvFile) -> CsvFile:
    """Reads an uploaded CSV file in the encoding of its byte order mark, or else in that of the table."""
    encoding = marked_encoding(data, str(own.form.encoding or "utf-8"))
    if not encoding.startswith("utf") and ascii_or_utf_8([data]) == "utf-8":
        message = f"the file is UTF-8 without a byte order mark, and the table has the encoding {encoding}"
        raise DecodeError(f"{message}. {_SAVE_AGAIN}", code="M213")
    try:
        text = decode_table(data, encoding)
    except DecodeError as error:
        if error.code != "M213":
            raise
        raise DecodeError(f"line {error.line} of the file is not {encoding}. {_SAVE_AGAIN}", code="M213") from None
    return _read("upload.csv", _without_title(text, own).encode(), FileForm(), own)


def _match_columns(given: Sequence[str], wanted: Sequence[str]) -> list[int]:
    """Returns the index of each wanted column among the given ones. Raises DecodeError if the columns differ.

    Letter case matters only where two names differ by it alone.
    """
    exact = {unguard_cell(name): at for at, name in enumerate(given)}
    folded = {name.casefold(): at for name, at in exact.items() if name not in wanted}
    places = [exact[name] if name in exact else folded.pop(name.casefold(), -1) for name in wanted]
    missing = [name for name, at in zip(wanted, places, strict=True) if at < 0]
    unknown = [name for at, name in enumerate(given) if at not in places]
    if missing or unknown:
        faults = [f"lacks {_quote(missing)}"] if missing else []
        faults += [f"has {_quote(unknown)}, which the table does not have"] if unknown else []
        message = f"the first row {' and '.join(faults)}. It must name the columns {_quote(wanted)}"
        raise DecodeError(message, code="M218")
    return places


def _quote(names: Sequence[str]) -> str:
    return ", ".join(f'"{name[:40]}"' for name in names[:20])
