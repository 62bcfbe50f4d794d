"""Puts the rows of one CSV text under the header of another. Each cell keeps its quotes and escapes. Pure functions."""

import csv
import io
from collections.abc import Iterator, Sequence

from msgspec import Struct

from esb.message.csv.column_names import spell_columns
from esb.message.csv.csv_reader import CsvDialect, CsvRecord, open_parser


class TableHeader(Struct, frozen=True):
    """The first record of a CSV text. `text` has all characters up to the end of that record, with its `newline`."""

    names: list[str]
    text: str
    newline: str

    @classmethod
    def read(cls, text: str, dialect: CsvDialect) -> TableHeader:
        """Reads the header, which may follow blank lines and `sep=;`. A line with wrong quotes is a single name."""
        above = ""
        try:
            for record in _read_records(text, dialect._replace(skip_spaces=dialect.delimiter != " ")):
                above += record.text
                if not record.is_blank(dialect.delimiter) and not record.is_separator_line(dialect.delimiter):
                    return cls([name.strip() for name in record.cells], above, _line_end(above))
        except csv.Error:
            line = io.StringIO(text[len(above) :], newline="").readline()
            return cls([line.strip()], above + line, _line_end(line))
        return cls([], above, _line_end(above))


def find_places(names: Sequence[str], columns: Sequence[str]) -> list[int | None]:
    """Returns for each of a file's `columns` its index among the `names` of a message, or None if the message lacks it.

    Raises ValueError for a name without a column of its own. The text continues a sentence about the file.
    """
    columns = spell_columns(columns, names)
    for name in filter(None, names):
        if name not in columns:
            raise ValueError(_describe_missing(name, columns))
        if columns.count(name) > 1 or names.count(name) > 1:
            raise ValueError(f'has other columns than this message, and "{name:.80}" names two of them')
    return [names.index(column) if column and column in names else None for column in columns]


def _describe_missing(name: str, columns: Sequence[str]) -> str:
    delimiter = CsvDialect.find_delimiter(columns[0]) if len(columns) == 1 else ""
    if delimiter:
        return f"has the delimiter {delimiter!r}, and this message has another"
    return f'has no column "{name:.80}"'


def rewrite_rows(text: str, dialect: CsvDialect, places: Sequence[int | None] | None, newline: str) -> str:
    """Returns the rows of a text with this line end, and with their cells at the `places` of `find_places`, if given.

    Raises ValueError like `find_places`, for a row that cannot be rewritten completely.
    """
    lines = []
    try:
        for record in _read_records(text, dialect):
            line = record.text.removesuffix(_line_end(record.text))
            if not line:
                continue
            lines.append(line if places is None else _move_cells(line, dialect, places))
    except csv.Error:
        raise ValueError("has another form than this message, whose quotes are wrong") from None
    return "".join(line + newline for line in lines)


def _move_cells(line: str, dialect: CsvDialect, places: Sequence[int | None]) -> str:
    """Returns a row in the order of `places`. A missing cell is null, as when the row is written with these columns."""
    padding = " " if dialect.skip_spaces else ""
    cells = {at: cell.lstrip(padding) for at, cell in enumerate(dialect.split_raw(line))}
    moved = [(dialect.null or "") if at is None else cells.pop(at, "") for at in places]
    if any(cell.strip(f" {dialect.quote}") for cell in cells.values()):
        raise ValueError("has no column for a value that has no name in this message")
    return dialect.delimiter.join(moved)


def _read_records(text: str, dialect: CsvDialect) -> Iterator[CsvRecord]:
    """Yields the records of a text, without line numbers. Raises csv.Error for wrong quotes."""
    stream = io.StringIO(text, newline="")
    start = 0
    for cells in open_parser(iter(stream.readline, ""), dialect):
        end = stream.tell()
        yield CsvRecord(cells, text[start:end], line=0)
        start = end


def _line_end(text: str) -> str:
    return next((end for end in ("\r\n", "\n", "\r") if text.endswith(end)), "")
