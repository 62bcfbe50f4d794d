"""Examines the records of a CSV file before they become rows: their faults, their quotes and their names."""

from collections.abc import Iterator, Sequence
from itertools import chain, islice

from esb_plugins.formats.total_lines import is_remark

from esb import (
    CsvDialect,
    CsvRecord,
    DecodeError,
)


def record_error(record: CsvRecord) -> DecodeError:
    """Returns the error for a faulty record, with advice if its quotes are wrong."""
    if record.code != "M210":
        return DecodeError(record.fault, code=record.code, line=record.line)
    if "unexpected end" in record.fault:
        message = f"a quote that is opened in the record on line {record.line} is never closed"
    else:
        message = f"wrong quoting on line {record.line}: {record.fault}"
    if "expected after" in record.fault or '\\"' in record.text:
        message += ". If the quotes within a cell have a backslash before them, write escape = '\\'"
    return DecodeError(message, code="M210", line=record.line)


def row_error(error: DecodeError, record: CsvRecord, foot: int | None) -> DecodeError:
    """Returns the error of an invalid row, or better advice if the row looks like a note below the table."""
    if foot == 0 or not is_remark(record.cells):
        return error
    advice = f"If the line is a note below the rows, write foot = {(foot or 0) + 1}"
    message = f"line {record.line} is no valid row. {advice}. Otherwise: {error}"
    return DecodeError(message, code=error.code, line=record.line, place=error.place)


def without_separator_line(records: Iterator[CsvRecord], delimiter: str) -> Iterator[CsvRecord]:
    """Returns the records without a first line `sep=;`."""
    first = next(records, None)
    return records if first is None or first.is_separator_line(delimiter) else chain([first], records)


def late_quote_error(
    record: CsvRecord, dialect: CsvDialect, keeps_spaces: bool, *, is_header: bool = False
) -> DecodeError | None:
    """Returns the error for a cell that has white space before its quote, or None.

    `keeps_spaces` allows such a cell, except for a space after a delimiter in a row: there the quotes may hold the next
    delimiter.
    """
    index = dialect.find_late_quote(record.text)
    if index is None:
        return None
    is_space = dialect.split_raw(record.text)[index].lstrip(" ").startswith(dialect.quote)
    remedy = 'write spaces = "skip"' if is_space else 'remove it, or write spaces = "keep" to keep it and the quotes'
    if keeps_spaces and (is_header or not (is_space and index)):
        return None
    found = "a space" if is_space else "a tab or a no-break space"
    return DecodeError(
        f"there is {found} before a quote on line {record.line}. Hint: {remedy}", code="M210", line=record.line
    )


def checked_cells(record: CsvRecord) -> list[str]:
    """Returns the cells of a record. Raises DecodeError if it is faulty."""
    if record.fault:
        raise record_error(record)
    return record.cells


def peek_records(records: Iterator[CsvRecord], count: int) -> tuple[list[CsvRecord], Iterator[CsvRecord]]:
    """Reads `count` records ahead, and returns them and an iterator that still has all records.

    A DecodeError is delayed until that iterator has yielded the records before it.
    """
    first: list[CsvRecord] = []
    try:
        first.extend(islice(records, count))
    except DecodeError as error:
        return first, _until_error(first, error)
    return first, chain(first, records)


def _until_error(records: Sequence[CsvRecord], error: DecodeError) -> Iterator[CsvRecord]:
    yield from records
    raise error


def names_of(record: CsvRecord) -> list[str]:
    """Returns the cells of a header, without the spaces around them."""
    return [name.strip() for name in checked_cells(record)] or [""]


def unquoted_cells(text: str, dialect: CsvDialect) -> list[bool]:
    """Returns for each cell of a record whether it is written without quotes."""
    padding = " " if dialect.skip_spaces else ""
    return [not (dialect.quote and cell.lstrip(padding).startswith(dialect.quote)) for cell in dialect.split_raw(text)]


def null_columns(text: str, cells: Sequence[str], columns: Sequence[str], dialect: CsvDialect) -> list[str]:
    """Returns the columns in which a row has the word for null, without quotes."""
    null = dialect.null
    if null is not None and dialect.escape and null in text:  # with a doubled escape it is a text
        return [name for name, cell in zip(columns, dialect.split_raw(text), strict=False) if dialect.is_null(cell)]
    if null not in cells:
        return []
    unquoted = unquoted_cells(text, dialect) if dialect.quote in text else []
    return [columns[at] for at, cell in enumerate(cells) if cell == null and (at >= len(unquoted) or unquoted[at])]
