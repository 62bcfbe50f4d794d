"""Reads the CSV file of a lookup, a decision table or `cases` with the reader of messages.

Two options differ: spaces after a delimiter are skipped, and the last line is always a row. A table cannot set the
other options of a read, so its faults get advice of their own.
"""

import sys
from collections.abc import Iterator
from typing import Final

from esb_plugins.formats.csv.read_options import SAMPLE_BYTES, ReadOptions
from esb_plugins.formats.csv.row_reader import RowReader
from esb_plugins.formats.csv.rows import BadRow

from esb import CsvDialect, CsvRecord, DecodeError, HeaderRule, KnownHeader

type Fault = tuple[CsvRecord, int, str, str]
"""A record, the index of its cell, the message and the hint."""

_CHUNK_BYTES: Final = 262_144
_HEADER_HINT: Final = (
    "the first line must have a different name for each column. If there is a title above it, remove the title"
)


class TextTable:
    """The content of one file in UTF-8. Reading stops after `max_rows`, or with `max_rows` at the first fault.

    `wanted` are the `Context.named_columns`. `titles` has the lines that were skipped above the header, and `long_rows`
    the rows whose extra empty cells suggest shifted values.
    """

    def __init__(self, data: bytes, delimiter: str | None, wanted: frozenset[str], max_rows: int | None) -> None:
        start = data[:SAMPLE_BYTES].decode(errors="replace")
        found = HeaderRule(wanted).find_in_text(start, delimiter, by_width=True)
        self.delimiter = found.delimiter
        self._dialect = CsvDialect(found.delimiter, skip_spaces=True)
        options = ReadOptions(
            dialect=self._dialect,
            of_route=wanted,
            assumes_comma=delimiter is None,
            is_table=True,
            skip_first=found.title_lines,
            foot=0,
            keeps_spaces=True,  # a tab before a quote holds only the messages that use its cell
            max_row=sys.maxsize,
        )
        chunks = (data[at : at + _CHUNK_BYTES] for at in range(0, len(data), _CHUNK_BYTES))
        reader = RowReader(options.with_names(wanted), chunks)
        self.rows: list[CsvRecord] = []
        self.faults = list(self._read(reader, max_rows))
        names = () if reader.header is None else reader.header.cells[: max(reader.header.named_width(), 1)]
        self.columns = tuple(reader.columns or map(str.strip, names))
        self.titles = [record.line for record in reader.records_above if self._is_title(record)]
        self.long_rows = [] if self.faults else [self.rows[number - 1] for number in sorted(reader.long_numbers)]
        shifted = () if self.faults else reader.shifted_numbers
        for number in shifted:
            self.faults.append(self._length_fault(self.rows[number - 1], len(self.columns)))

    def _read(self, reader: RowReader, max_rows: int | None) -> Iterator[Fault]:
        """Collects the valid rows, and yields the faults of the others."""
        try:
            for row in reader.rows():
                if isinstance(row, BadRow):
                    record = CsvRecord([], row.text, row.line)
                    is_length = row.error.code == "M217"
                    yield self._length_fault(record, len(reader.columns)) if is_length else _quote_fault(row.error)
                else:
                    self.rows.append(CsvRecord(list(row.values.values()), row.original or row.text, row.line))
                if len(self.rows) == max_rows or (max_rows and isinstance(row, BadRow)):
                    return
        except DecodeError as error:
            yield from _describe_refusal(error, reader)

    def _length_fault(self, record: CsvRecord, width: int) -> Fault:
        count = len(self._dialect.split_raw(record.text))
        message = f"the row has {count} cells, but the file has {width} columns"
        return record, min(count, width) - 1, message, f'put quotes around a cell that contains "{self.delimiter}"'

    def _is_title(self, record: CsvRecord) -> bool:
        return not record.is_blank(self.delimiter) and not record.is_separator_line(self.delimiter)


def _describe_refusal(error: DecodeError, reader: RowReader) -> Iterator[Fault]:
    """Yields the fault that has ended the reading. A header with another delimiter has none: its column shows it."""
    header = reader.header
    place = CsvRecord([], "", error.line or 1)
    if error.code == "M210":
        yield _quote_fault(error)
    elif reader.columns:
        hint = "remove it, and give the rows below it the columns of the first header"
        yield place, 0, "this is a second header, which moves or renames columns", hint
    elif header is None:
        yield place, 0, _without_advice(error), "the first line must have the column names"
    elif unclear := KnownHeader([cell.strip() for cell in header.cells]).unclear_places():
        yield header, unclear[-1] if error.code == "M211" else unclear[0], _without_advice(error), _HEADER_HINT
    elif len(header.cells) > 1 or not CsvDialect.find_delimiter(header.cells[0]):
        yield header, 0, _without_advice(error), _HEADER_HINT


def _quote_fault(error: DecodeError) -> Fault:
    message = f"invalid CSV: {_without_advice(error)}"
    return CsvRecord([], "", error.line or 1), 0, message, 'write "" for a " inside a cell'


def _without_advice(error: DecodeError) -> str:
    """Returns the first sentence of an error. The others name options of a read."""
    return str(error).replace("? ", "?. ").partition(". ")[0]
