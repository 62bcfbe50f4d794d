"""Reads the file of a table, and an upload that replaces its rows. Errors are sentences for the table's editor."""

from __future__ import annotations

import codecs
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from esb.config.sections.csv_file import CsvFile, FileForm
from esb.config.tables.csv_cells import Mark
from esb.config.toml.diagnostics import Diagnostics, SourceMap
from esb.errors import DecodeError, EncodeError, OptionError
from esb.message.csv_formulas import unguard_cell
from esb.message.encoding_advice import is_plausible
from esb.plugin.extras import install_hint
from esb.plugin.on_demand import table_extra
from esb.plugin.option_types import Encoding

WORKBOOK_SUFFIX: Final = ".xlsx"
_EXCEL_ENCODING: Final = "windows-1252"
_SAVE_AGAIN: Final = 'save it as "CSV UTF-8" or as a workbook (.xlsx)'


@contextmanager
def refusing_as_decode_error() -> Iterator[None]:
    """Turns all that a workbook's reader and writer refuse into DecodeError."""
    try:
        yield
    except ImportError as error:
        hint = install_hint(table_extra(WORKBOOK_SUFFIX))
        raise DecodeError(f"workbooks need the package {error.name}: {hint}", code="M210") from None
    except OptionError as error:
        raise DecodeError(error.problems[0].message, code="M210") from None
    except EncodeError as error:
        raise DecodeError(error.errors[0].message, code=error.code) from None


def read_table(name: str, data: bytes, form: FileForm, mark: Mark = "", wanted: Sequence[str] = ()) -> CsvFile:
    """Reads the content of a file as the configuration does. Raises DecodeError when a row would be lost."""
    diagnostics = Diagnostics(SourceMap())
    with refusing_as_decode_error():
        file = CsvFile(Path(name), form, diagnostics, mark, wanted, data=data)
    if diagnostics.problems:
        first = diagnostics.problems[0]
        raise DecodeError(f"line {first.line}: {first.message}; {first.hint}", code="M210", line=first.line)
    return file


def read_upload(data: bytes, own: CsvFile) -> list[list[str]]:
    """The rows of a CSV file or a workbook, with the cells in the order of the table `own`. Raises DecodeError."""
    upload = _read_workbook(data, own) if data.startswith(b"PK\x03\x04") else _read_text(data, own)
    places = _match_columns(upload.columns, own.columns)
    rows = [[record.cells[at] for at in places] for record in upload.rows]
    return rows if upload.is_workbook else [list(map(unguard_cell, row)) for row in rows]


def _read_workbook(data: bytes, own: CsvFile) -> CsvFile:
    """A copy of the table's own workbook has the table in its range; a download has it in the first cell."""
    name = f"upload{WORKBOOK_SUFFIX}"
    if own.form.sheet or own.form.range:
        with suppress(DecodeError):
            upload = read_table(name, data, own.form, own.decimal_mark)
            _match_columns(upload.columns, own.columns)
            return upload
    for sheet in (own.form.sheet or sheet_name(own), ""):
        try:
            return read_table(name, data, FileForm(sheet=sheet), own.decimal_mark)
        except DecodeError as error:
            if error.code != "M891":
                raise
    wanted = own.form.sheet or sheet_name(own)
    raise DecodeError(f'the workbook has several sheets: give the one with the table the name "{wanted}"', code="M891")


def sheet_name(own: CsvFile) -> str:
    """The name of the sheet in a download."""
    return "".join(letter if letter.isalnum() else "_" for letter in Path(own.name).stem)[:31]


def _read_text(data: bytes, own: CsvFile) -> CsvFile:
    try:
        return read_table("upload.csv", data, FileForm(), own.decimal_mark, own.columns)
    except DecodeError as error:
        if error.code != "M213":
            raise
    declared = str(own.form.encoding or "utf-8")
    encoding = _EXCEL_ENCODING if declared.startswith("utf") and b"\0" not in data else declared
    if not data.startswith(codecs.BOM_UTF8) and (encoding == declared or is_plausible(data, encoding)):
        try:
            return read_table("upload.csv", data, FileForm(encoding=Encoding(encoding)), own.decimal_mark, own.columns)
        except DecodeError as error:
            if error.code != "M213":
                raise
    raise DecodeError(f"the letters of the file cannot be read with certainty: {_SAVE_AGAIN}", code="M213")


def _match_columns(given: Sequence[str], wanted: Sequence[str]) -> list[int]:
    """The place of each wanted column among the given ones. Capitals count only where two names need them."""
    exact = {unguard_cell(name): at for at, name in enumerate(given)}
    folded = {name.casefold(): at for name, at in exact.items() if name not in wanted}
    places = [exact[name] if name in exact else folded.pop(name.casefold(), -1) for name in wanted]
    missing = [name for name, at in zip(wanted, places, strict=True) if at < 0]
    unknown = [name for at, name in enumerate(given) if at not in places]
    if missing or unknown:
        faults = [f"lacks {_quote(missing)}"] if missing else []
        faults += [f"has {_quote(unknown)}, which the table does not have"] if unknown else []
        message = f"the first row {' and '.join(faults)}; it must name the columns {_quote(wanted)}"
        raise DecodeError(message, code="M218")
    return places


def _quote(names: Sequence[str]) -> str:
    return ", ".join(f'"{name[:40]}"' for name in names[:20])
