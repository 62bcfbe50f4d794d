"""Writes rows as a workbook. A text is always a text, and a value that a cell would change is refused."""

import re
from collections.abc import Mapping, Sequence
from datetime import date, datetime, time, timedelta, tzinfo
from decimal import Decimal
from io import BytesIO
from typing import Any, Final

from esb_plugins.formats.xlsx.cells import Fault, cell_text
from esb_plugins.formats.xlsx.options import MAX_COLUMNS, MAX_DIGITS, MAX_ROWS
from xlsxwriter import Workbook

from esb import EncodeError, TimeText, note_changed_day, read_moment, spell_number

MAX_TEXT_CHARS: Final = 32_767
_CREATED: Final = datetime(2000, 1, 1)
"""The same rows must give the same bytes."""
_EPOCH: Final = datetime(1899, 12, 30)
_FIRST_DAY: Final = datetime(1900, 3, 1)
"""Spreadsheets disagree about the days before it."""
_DAY: Final = timedelta(days=1)
_UNWRITABLE: Final = re.compile(r"[\ud800-\udfff]|_x[0-9A-Fa-f]{4}(?:_x[0-9A-Fa-f]{4}|[\0-\x08\x0b-\x1f\ufffe\uffff])")
"""Half a character, and texts that the library escapes wrongly."""
_ERRORS: Final = ("#DIV/0!", "#N/A", "#NAME?", "#NULL!", "#NUM!", "#REF!", "#VALUE!")
_FIRST_SCIENTIFIC: Final = 10**11
"""From this number on, a cell without a format shows an exponent."""
_MEASURED_ROWS: Final = 100
_MAX_WIDTH: Final = 60


class SheetWriter:
    """Writes one workbook with one sheet. Times with an offset are written as the clock of `zone` shows them."""

    def __init__(self, sheet: str, zone: tzinfo | None, keywords: str = "") -> None:
        self._file = BytesIO()
        self._book = Workbook(self._file, {"in_memory": True})
        self._book.set_properties({"created": _CREATED, "keywords": keywords})
        self._sheet = self._book.add_worksheet(sheet or None)
        self._zone = zone
        self._formats: dict[str, Any] = {}
        self._text_format = self._format("@")  # it stays a text when someone edits the cell

    def write(self, columns: Sequence[str], rows: Sequence[Sequence[Any]], *, has_header: bool = True) -> bytes:
        """The workbook with these rows. Raises EncodeError with the row and the column."""
        if len(rows) + has_header > MAX_ROWS or len(columns) > MAX_COLUMNS:
            message = f"a sheet has at most {MAX_ROWS:,} rows and {MAX_COLUMNS:,} columns"
            raise EncodeError(message, code="M892", place="body.rows")
        if has_header:
            self._write_row(0, columns, columns, "the header")
            self._sheet.freeze_panes(1, 0)
        for number, row in enumerate(rows):
            self._write_row(number + has_header, row, columns, f"body.rows[{number}]")
        for at, name in enumerate(columns):
            width = max(len(str(value)) for value in (name, *(row[at] for row in rows[:_MEASURED_ROWS])))
            self._sheet.set_column(at, at, min(max(width, 10) + 2, _MAX_WIDTH))
        self._book.close()
        return self._file.getvalue()

    def _write_row(self, line: int, row: Sequence[Any], columns: Sequence[str], place: str) -> None:
        for at, value in enumerate(row):
            try:
                if type(value) is str:
                    self._write_text(line, at, value)
                elif value is not None:
                    self._write_value(line, at, value)
            except EncodeError as error:
                raise EncodeError(error.errors[0].message, code=error.code, place=f"{place}.{columns[at]}") from None

    def _write_text(self, line: int, at: int, text: str) -> None:
        if (not text.isascii() or "_x" in text) and _UNWRITABLE.search(text):
            raise EncodeError("the text has characters that a cell cannot hold", code="M892")
        if 2 * len(text) > MAX_TEXT_CHARS and len(text.encode("utf-16-le")) > 2 * MAX_TEXT_CHARS:
            raise EncodeError(f"a cell holds at most {MAX_TEXT_CHARS:,} characters", code="M892")
        _check(self._sheet.write_string(line, at, text, self._text_format))

    def _write_value(self, line: int, at: int, value: Any) -> None:
        sheet = self._sheet
        if isinstance(value, bool):
            _check(sheet.write_boolean(line, at, value))
        elif isinstance(value, (int, float, Decimal)):
            _check(sheet.write_number(line, at, *self._number_cell(value)))
        elif isinstance(value, (TimeText, date, time, timedelta)):
            number, code = self._moment_cell(parse_moment(value) if isinstance(value, TimeText) else value)
            _check(sheet.write_number(line, at, number, self._format(code)))
        elif isinstance(value, Fault):
            self._write_fault(line, at, value)
        elif isinstance(value, str):
            self._write_text(line, at, str(value))
        elif isinstance(value, (Mapping, list, tuple)):
            kind = "an object" if isinstance(value, Mapping) else "a list"
            raise EncodeError(f"the column holds {kind}, but a cell holds one value", code="M227")
        else:
            raise EncodeError(f"a workbook has no form for {type(value).__name__}")

    def _write_fault(self, line: int, at: int, fault: Fault) -> None:
        """Writes a rejected cell so that it is rejected again until someone corrects it."""
        if isinstance(fault.cell, (int, Decimal)):
            _check(self._sheet.write_number(line, at, float(fault.cell), self._format("0")))
        else:
            error = fault.cell if fault.cell in _ERRORS else "#N/A"
            _check(self._sheet.write_formula(line, at, f"={error}", None, error))

    def _number_cell(self, value: int | float | Decimal) -> tuple[int | float, Any]:
        """Returns a number for a cell, and the format that shows all its digits. Raises EncodeError if a cell would
        round it.
        """
        if type(value) is int and abs(value) < _FIRST_SCIENTIFIC:
            return value, None
        try:
            whole, _, fraction = spell_number(
                Decimal(f"{value:.15g}" if isinstance(value, float) else value)
            ).partition(".")
        except ValueError as error:
            raise EncodeError(str(error), code="M226") from None
        whole = whole.lstrip("-")
        if len(whole) > MAX_DIGITS or len((whole + fraction).strip("0")) > MAX_DIGITS or len(fraction) > 300:
            message = f'a cell keeps {MAX_DIGITS} digits of a number. Round it, or give its column the type "text"'
            raise EncodeError(message, code="M892")
        return float(value) or 0.0, self._format(f"0.{'0' * min(len(fraction), 30)}".rstrip("."))

    def _moment_cell(self, value: date | time | timedelta) -> tuple[float, str]:
        """Returns a date, time or duration as a spreadsheet's number of days, and the code of its number format."""
        if isinstance(value, timedelta):
            return value / _DAY, "[h]:mm:ss.000" if value.microseconds else "[h]:mm:ss"
        if isinstance(value, time):
            days = (datetime.combine(_EPOCH, value) - _EPOCH) / _DAY
            return days, "hh:mm:ss.000" if value.microsecond else "hh:mm:ss"
        if not isinstance(value, datetime):
            return self._days_of(datetime.combine(value, time.min)), "yyyy-mm-dd"
        return self._days_of(value), "yyyy-mm-dd hh:mm:ss.000" if value.microsecond else "yyyy-mm-dd hh:mm:ss"

    def _days_of(self, moment: datetime) -> float:
        if moment.tzinfo is not None and self._zone is not None and 1 < moment.year < 9999:
            note_changed_day(moment, self._zone)
            moment = moment.astimezone(self._zone)
        moment = moment.replace(tzinfo=None, microsecond=moment.microsecond // 1000 * 1000)
        if moment < _FIRST_DAY:
            raise EncodeError('a cell holds no date before March 1900. Give its column the type "text"', code="M892")
        return (moment - _EPOCH) / _DAY

    def _format(self, code: str) -> Any:
        if code not in self._formats:
            self._formats[code] = self._book.add_format({"num_format": code})
        return self._formats[code]


def parse_moment(text: str) -> date | time | timedelta:
    """The value of a text that the reader has made of a date, a time or a duration. Raises EncodeError."""
    try:
        if text.endswith("s"):
            return timedelta(seconds=float(text[:-1]))
        if text[2:3] == ":":
            return time.fromisoformat(text).replace(tzinfo=None)
        return read_moment(text) if "T" in text else date.fromisoformat(text[:10])  # a day may have an offset
    except ValueError, OverflowError:
        raise EncodeError(f'"{cell_text(text)[:40]}" is not a date', code="M892") from None


def _check(result: int) -> None:
    """Raises EncodeError if a write of the library returned a failure.

    It reports a cut or omitted cell only that way.
    """
    if result:
        raise EncodeError("the value does not fit into a sheet", code="M892")
