"""CSV files and workbooks that shape the configuration (`lookups/plants.csv`), read into records that know their line.

The formats `csv` and `xlsx` read the rows, as for messages. This module reports problems at their cell,
and warns of the traces that a spreadsheet or its user leaves in a table of the configuration.
"""

import re
from bisect import bisect_right
from collections.abc import Collection, Hashable, Iterable, Mapping, Sequence
from decimal import Decimal
from operator import attrgetter
from pathlib import Path
from typing import Any, Final
from weakref import WeakValueDictionary

from msgspec import Struct
from msgspec.structs import replace

from esb.config.tables.csv_cells import CellType, Mark, cell_number, cell_value
from esb.config.tables.lost_zeros import NumberCells
from esb.config.toml.diagnostics import Diagnostics, message_prefix, suggest_name
from esb.errors import DecodeError, OptionError, Problem, format_answers, with_hint
from esb.message.bodies.encoding import decode_declared, refuse_other_format
from esb.message.csv.column_names import UsedColumns, spell_columns
from esb.message.csv.csv_reader import CsvDialect, CsvRecord
from esb.message.csv.lost_values import find_faulty_cells, is_formula_error, is_shortened, without_mark
from esb.message.values.faulty_cells import FaultyCell
from esb.message.values.scalar_format import spell_number
from esb.message.values.typed_values import DEFAULT_POINT, ComposedText, declared_text, with_decimal_mark
from esb.message.values.value_rules import key_of
from esb.plugin.extras import install_hint
from esb.plugin.on_demand import TextTable, read_text_table, table_extra, table_reader
from esb.plugin.option_types import Encoding

_THREE_PLACES: Final = re.compile(r"\s*[+-]?[1-9][0-9]{0,2}([.,])[0-9]{3}-?\s*").fullmatch

LOOKUPS_FOLDER: Final = "lookups"
"""The folder of such files, beside the main file. They are part of the configuration's hash, and are saved with it."""
MAX_LINES: Final = 2_000_000
MAX_BYTES: Final = 200_000_000
"""The limits of one file: all its rows are kept in memory."""
MAX_REPORTED_FAULTS: Final = 10
"""Problems reported for one file. Others show up once these are corrected."""
_DELIMITERS: Final = (";", "\t", "|", ",")
"""Delimiters that are suggested, in this order. The comma is the last one, because names can contain it."""
_TEXT_TABLES: Final = WeakValueDictionary[Hashable, TextTable]()
"""An entry ends with the last `CsvFile` that has its rows."""


def warn_about_cells(file: CsvFile, results: Collection[str], *, is_only_result: bool = False) -> None:
    """Warns of a table without rows, of shortened numbers and errors, and of empty cells in the columns `results`.
    Unless such a column is the only result, it may be empty in most rows, as a column of notes is."""
    if not file.rows:
        hint = "add its rows. Check whether another sheet was saved, or a filtered one"
        file.report_fault(CsvRecord([], "", 1), 0, "W890", "the table has only its header", hint, severity="warning")
    suspects = [row for row in file.rows if "E+" in row.text or "#" in row.text]
    for index, name in enumerate(file.columns):
        if rows := [row for row in suspects if is_shortened(row.cells[index])]:
            message = f"{name}: {rows[0].cells[index].strip()} is a long number that a spreadsheet has shortened"
            hint = "format the column as text, and enter its digits again"
            file.report_fault(rows[0], index, "W891", message + _more(rows), hint, severity="warning")
        if rows := [row for row in suspects if is_formula_error(row.cells[index])]:
            message = f"{name}: {rows[0].cells[index].strip()} is the error of a spreadsheet{_more(rows)}"
            file.report_fault(rows[0], index, "W891", message, "correct the cell", severity="warning")
        rows = [row for row in file.rows if not row.cells[index].strip()] if name in results else []
        if rows and (is_only_result or 2 * len(rows) <= len(file.rows)):
            hint = "enter its value. Otherwise an empty value is sent"
            file.report_fault(rows[0], index, "W892", f"{name} is empty{_more(rows)}", hint, severity="warning")


def warn_about_thousands(file: CsvFile, columns: Iterable[str]) -> None:
    """Warns of a cell such as 1.075 in these columns without a type, where its mark can be that of thousands."""
    unclear = {",": ".", "?": ".,"}
    for name in columns:
        index = file.columns.index(name)
        found = ((row, _THREE_PLACES(row.cells[index])) for row in file.rows)
        if rows := [row for row, cell in found if cell and cell[1] in unclear.get(file.mark_of_cell(cell[0]), "")]:
            message = (
                f"{name}: {rows[0].cells[index].strip()} can be a number with a thousands separator, a fraction, "
                f"or a code{_more(rows)}"
            )
            mark = "" if file.decimal_mark else ", and decimal for the mark of this file"
            hint = f'write types = {{ {name} = "decimal" }}{mark}. For a code write the type "text"'
            file.report_fault(rows[0], index, "W444", message, hint, severity="warning")


def _more(rows: Collection[CsvRecord]) -> str:
    return f" (here and in {len(rows) - 1} more)" if len(rows) > 1 else ""


def check_equal_keys(file: CsvFile, column: str, cells: Iterable[tuple[CsvRecord, str]], compared: str) -> None:
    """Reports texts in a column that differ, and are one key: `1.1` and `1.10`. `compared` is the expression that is
    looked for in the column."""
    if compared.startswith("string("):
        return
    first: dict[str, tuple[CsvRecord, str]] = {}
    for row, text in cells:
        above, other = first.setdefault(key_of(text, file.mark_of_keys), (row, text))
        if other != text and row is not above:
            message = (
                f'{column}: "{text}" is the same number as "{other}" in row {file.number_of(above)}, '
                "so a message can get the wrong row"
            )
            instruction = f"write both alike if they are one number, or else this in place of {compared}"
            hint = format_answers(instruction, [(f"string({compared})", "if they are codes")])
            file.block(row, file.columns.index(column), "W460", message, hint)


class FileForm(Struct, frozen=True, kw_only=True):
    """The options that say how the file of a table was saved. Without `delimiter` the header shows it. `sheet` and
    `range` are for a workbook."""

    delimiter: str | None = None
    encoding: Encoding | None = None
    sheet: str = ""
    range: str = ""


class CsvFile:
    """The columns and rows of one file. Reports problems at their cell. Raises DecodeError when the file cannot be
    decoded. `wanted` are the columns that its section names: they show the header, and are found in any letter
    case. `data` is read in place of the file. Reading stops after `max_rows`.

    Ignored, because spreadsheets write them: a first line `sep=;`, rows of delimiters only, and columns at the end
    without a name and a value. Also a header that is repeated, because files were put together. A column without a name
    of its own gets a number, unless it is wanted."""

    def __init__(
        self,
        path: Path,
        form: FileForm,
        diagnostics: Diagnostics,
        mark: Mark = "",
        wanted: Collection[str] = (),
        *,
        data: bytes | None = None,
        max_rows: int | None = None,
    ) -> None:
        self.name = f"{LOOKUPS_FOLDER}/{path.name}"
        self.columns: tuple[str, ...] = ()
        self.rows: list[CsvRecord] = []
        self._long_lines: set[int] = set()  # of the rows with more cells than the header
        self._fault_count = 0
        self._finding_count = 0
        self._late_quotes: dict[int, int] = {}  # the index of such a cell, by its line
        self._error_count = 0
        self._path = path
        self._diagnostics = diagnostics
        self.delimiter = form.delimiter or ","
        self.decimal_mark = mark
        self.is_workbook = False
        self._numbers: set[str] = set()
        self._whole_numbers: dict[int, set[str]] = {}  # by the index of their column
        self._max_rows = max_rows
        if data is None and path.stat().st_size <= MAX_BYTES:
            data = path.read_bytes()
        self.data = data or b""
        self.form = form
        if data is None or (max_rows is None and data.count(b"\n") > MAX_LINES):
            message = f"the file has more than {MAX_LINES:,} lines or {MAX_BYTES // 1_000_000} MB"
            self.report_fault(
                CsvRecord([], "", 1),
                0,
                "E351",
                message,
                "keep so much data in a database or an API, and read it with enrich",
            )
            return
        read = table_reader(path.suffix)
        if read is not None and data.startswith(b"PK"):
            self._read_workbook(read(data, form.sheet, form.range, MAX_BYTES, max_rows, wanted))
        else:
            refuse_other_format(data)
            if form.sheet or form.range:
                raise OptionError("sheet", "sheet and range are only for a workbook", "leave them out")
            self._take(_parse_text(data, form, wanted, max_rows))
        self.columns = tuple(spell_columns(self.columns, wanted))

    @property
    def mark_of_keys(self) -> str:
        """The decimal mark with which the keys in this file are normalised. It is "?", for unclear, in a file that
        declares none and may have a decimal comma.
        """
        return self.decimal_mark or ("" if self.delimiter == "," or self.is_workbook else "?")

    @property
    def _dialect(self) -> CsvDialect:
        return CsvDialect(self.delimiter, skip_spaces=True)

    def _read_workbook(self, lines: Iterable[tuple[int, list[Any]]]) -> None:
        """Reads cells as the texts that a CSV file would have."""
        self.is_workbook = True
        self.delimiter = ";"  # nothing shows the country of a workbook, so the text 1.234 is unclear
        for line, values in lines:
            cells = list(map(self._spell_cell, values))
            if self.columns:
                self.rows.append(CsvRecord(cells, ";".join(cells), line))
                for index, (value, cell) in enumerate(zip(values, cells, strict=True)):
                    if cell.isdecimal() and not isinstance(value, str):
                        self._whole_numbers.setdefault(index, set()).add(cell)
            elif cells:
                self.columns = tuple(cells)
            else:
                self._warn_about_title(line)

    def _spell_cell(self, value: Any) -> str:
        if value is None or isinstance(value, str):
            return str(value or "")
        if isinstance(value, bool):
            return "true" if value else "false"
        text = spell_number(value).replace(".", self.decimal_mark or ".")
        self._numbers.add(text)
        return text

    def is_number_cell(self, text: str) -> bool:
        """Whether a workbook has this text as a number."""
        return text in self._numbers

    def number_cells(self, columns: Iterable[str]) -> NumberCells:
        """Returns for each of these columns the cells that a workbook has as whole numbers, or nothing without any."""
        cells = tuple(frozenset(self._whole_numbers.get(self.columns.index(name), ())) for name in columns)
        return cells if any(cells) else ()

    def _mark_of(self, text: str) -> Mark:
        """The decimal mark of a cell. A number in a workbook never has an unclear one."""
        return self.decimal_mark or ("." if text in self._numbers else "")

    def mark_of_cell(self, text: str) -> str:
        """The decimal mark that the text of a cell carries."""
        return self._mark_of(text) or (DEFAULT_POINT if self.delimiter == "," else "?")

    def _take(self, table: TextTable) -> None:
        """Takes the rows of a CSV file, and reports its findings. A bad row is an error, because a rule that is left
        out would misroute."""
        self._text_table = table  # keeps it in `_TEXT_TABLES`
        self.delimiter = table.delimiter
        self.columns = table.columns
        self.rows = table.rows
        for line in table.titles:
            self._warn_about_title(line)
        for record, index, message, hint in table.faults:
            self.report_fault(record, index, "E351", message, hint)
        self._warn_about_late_quotes()
        self._long_lines = {row.line for row in table.long_rows}
        if table.long_rows and not self._max_rows:  # a warning would refuse an upload
            hint = f'put quotes around a cell that contains "{self.delimiter}", or remove the empty cells at the end'
            message = "the row is longer than others or the header, so its cells may be shifted"
            self.report_fault(table.long_rows[0], 0, "W955", message, hint, severity="warning")

    def _warn_about_title(self, line: int) -> None:
        if not self._max_rows:  # a warning would refuse an upload
            message = "the line is skipped as a title"
            hint = "remove it, or move it below the header if it is a row"
            self.report_fault(CsvRecord([], "", line), 0, "W955", message, hint, severity="warning")

    def _warn_about_late_quotes(self) -> None:
        find = self._dialect.find_late_quote
        if rows := [row for row in self.rows if '"' in row.text and find(row.text) is not None]:
            self._late_quotes = {row.line: find(row.text) or 0 for row in rows}
            message = f"the quotes are a part of the value, because there is white space before them{_more(rows)}"
            hint = "remove the tab or the no-break space"
            self.report_fault(rows[0], self._late_quotes[rows[0].line], "W955", message, hint, severity="warning")

    @property
    def delimiter_hint(self) -> str:
        """A hint when the file seems to have another delimiter than the declared one, else ""."""
        header = self.columns[0] if len(self.columns) == 1 else ""
        mark = next((mark for mark in _DELIMITERS if mark in header), "").replace("\t", "\\t")
        return f'its cells are separated by "{mark}": write delimiter = "{mark}"' if mark else ""

    def report_fault(
        self, row: CsvRecord, index: int, code: str, message: str, hint: str = "", *, severity: str = "error"
    ) -> None:
        """Reports a problem of one cell at its place in the file."""
        self._fault_count += 1
        self._error_count += severity == "error"
        if self._fault_count <= MAX_REPORTED_FAULTS:
            self._diagnostics.problems.append(self._locate(row, index, Problem(code, message, hint, severity=severity)))

    def block(self, row: CsvRecord, index: int, code: str, message: str, hint: str) -> None:
        """Reports a blocking finding at one cell. The warnings of the file do not use up the room for these."""
        self._finding_count += 1
        if self._finding_count <= MAX_REPORTED_FAULTS:
            self._diagnostics.add_blocking(self._locate(row, index, Problem(code, message, hint)))

    def warn_of_cell(self, row: CsvRecord, index: int, code: str, message: str, *, is_blocking: bool) -> None:
        """Warns of one cell, however many problems the file has. The caller limits the number of these warnings."""
        warning = self._locate(row, index, Problem(code, message, severity="warning"))
        if is_blocking:
            self._diagnostics.add_blocking(warning)
        else:
            self._diagnostics.problems.append(warning)

    def _locate(self, row: CsvRecord, index: int, problem: Problem) -> Problem:
        line, column = self.position_of(row, index)
        return replace(problem, file=str(self._path), line=line, column=column, place=f"{self.name}:{line}")

    def number_of(self, row: CsvRecord) -> int:
        """The number of a row as the web UI shows it: from 1, without the header and blank lines."""
        return bisect_right(self.rows, row.line, key=attrgetter("line"))

    def position_of(self, row: CsvRecord, index: int) -> tuple[int, int]:
        """The line and the column of a cell, both from 1."""
        return (row.line, index + 1) if self.is_workbook else row.position_of(index, self._dialect)

    def end_reports(self) -> None:
        """Drops the reference to the diagnostics, after which no problem can be reported. Their source map refers to
        this file for the positions of its cells, and a reference cycle would keep a replaced configuration in memory.
        """
        del self._diagnostics

    def has_errors(self) -> bool:
        """Whether an error was found in the file so far."""
        return self._error_count > 0

    def column_index(self, name: str) -> int | None:
        """The index of a column; None when the file does not have it."""
        return self.columns.index(name) if name in self.columns else None

    def convert_row(self, row: CsvRecord, types: Mapping[str, CellType], without: Sequence[str] = ()) -> dict[str, Any]:
        """The row as a mapping from column to value. Reports cells that do not have the type of their column."""
        result: dict[str, Any] = {}
        faults = find_faulty_cells(row, is_too_long=row.line in self._long_lines)
        if row.line in self._late_quotes:
            faults[self._late_quotes[row.line]] = "has white space before its quotes"
        for index, name in enumerate(self.columns):
            kind = types.get(name, "text")
            text = row.cells[index]
            if name not in without and index in faults:
                result[name] = FaultyCell.of(
                    without_mark(text), f"{name} in row {self.number_of(row)} of {self.name} {faults[index]}"
                )
            elif name not in without:
                try:
                    value = cell_value(text, kind, self._mark_of(text), self.delimiter)
                    value = with_decimal_mark(value, self.mark_of_cell(text))
                    if types.get(name) == "text" and "." in text:  # writers would take it for a number
                        value = ComposedText(value) if type(value) is str else declared_text(value)
                    result[name] = value
                except ValueError as error:
                    self.report_fault(row, index, "E351", f"{name}: {error}")
        return result

    def parse_number(self, text: str) -> Decimal | None:
        """Parses a number with the decimal mark of this file."""
        return cell_number(text, self._mark_of(text), self.delimiter)


def _parse_text(data: bytes, form: FileForm, wanted: Collection[str], max_rows: int | None) -> TextTable:
    """Parses a CSV file, unless this process still has it in use. Raises DecodeError."""
    key = (data, form.encoding, form.delimiter, frozenset(wanted), max_rows)
    table = _TEXT_TABLES.get(key)
    if table is None:
        used = UsedColumns(wanted) if wanted else frozenset[str]()
        table = read_text_table(decode_table(data, form.encoding).encode(), form.delimiter, used, max_rows)
        _TEXT_TABLES[key] = table
    return table


def decode_table(data: bytes, encoding: str | None) -> str:
    """Decodes the file of a table to its text. Raises DecodeError."""
    text = decode_declared(data, str(encoding or "utf-8"))
    if "\0" in text:
        line = text.count("\n", 0, text.index("\0")) + 1
        hint = 'remove it, or write encoding = "utf-16-le" if the file is in UTF-16'
        raise DecodeError(with_hint(f"line {line} has a NUL character", hint), code="M213", line=line)
    return text


def read_csv_file(
    folder: Path,
    name: str,
    form: FileForm,
    place: tuple[str | int, ...],
    diagnostics: Diagnostics,
    *,
    mark: Mark = "",
    wanted: Collection[str] = (),
) -> CsvFile | None:
    """Reads the file of this name. None when it cannot be read, which is reported at the place that names it."""
    if form.delimiter is not None and (len(form.delimiter) != 1 or form.delimiter in '"\r\n'):
        message = f'{message_prefix(place[:-1])}"delimiter" is one character'
        diagnostics.add((*place[:-1], "delimiter"), "E112", message, 'write delimiter = ";"')
        return None
    path = folder / LOOKUPS_FOLDER / name
    stored = diagnostics.source_map.stored_tables.get(f"{LOOKUPS_FOLDER}/{name}")
    if Path(name).name != name or (stored is None and not path.is_file()):
        there = [file.name for file in sorted((folder / LOOKUPS_FOLDER).glob("*")) if file.is_file()]
        inside = name.removeprefix("./").removeprefix(f"{LOOKUPS_FOLDER}/")
        if inside in there:
            hint = f'write only its name: "{inside}"'
        else:
            hint = f"mv {name} {LOOKUPS_FOLDER}/" if (folder / name).is_file() else suggest_name(name, there)
        diagnostics.add(
            place, "E350", f'file not found: "{name}" in the folder {LOOKUPS_FOLDER} beside the configuration', hint
        )
        return None
    try:
        return CsvFile(path, form, diagnostics, mark, wanted, data=stored)
    except DecodeError as error:
        diagnostics.add(place, "E350", f"{LOOKUPS_FOLDER}/{name}: {error}")
    except OptionError as error:
        diagnostics.add(place, "E350", f"{LOOKUPS_FOLDER}/{name}: {error.problems[0].message}", error.problems[0].hint)
    except ImportError as error:
        message = f"{LOOKUPS_FOLDER}/{name} cannot be read without the package {error.name}"
        diagnostics.add(place, "E350", message, install_hint(table_extra(path.suffix)))
    except OSError as error:
        diagnostics.add(place, "E350", f"{LOOKUPS_FOLDER}/{name} cannot be read: {error.strerror}")
    return None
