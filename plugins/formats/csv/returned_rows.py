"""Reads rejected rows (`NAME.bad.csv`) that a user has corrected and put back.

The file adapter has added the columns `line` and `reason`, and an apostrophe before each formula. The title, the head
and the foot of the first file are missing. A spreadsheet can have changed the delimiter and the encoding.
"""

import re
from collections.abc import Sequence
from itertools import islice
from typing import Final

from esb_plugins.formats.csv.read_options import SAMPLE_BYTES, SAMPLE_ROWS, ReadOptions
from msgspec.structs import replace

from esb import CsvDialect, CsvReader, CsvRecord, DecodeError, HeaderRule, KnownHeader

_ADDED_NAMES: Final = re.compile(r"line(_\d+|)\nreason\1", re.IGNORECASE)
_HEADER_END: Final = re.compile(r'([^\w" ]) ?"?line(?:_\d+)?"?\1 ?"?reason', re.IGNORECASE)
_ROW_END: Final = re.compile(r'([^\w" ])"?(\d+)"?\1.{0,2000}?\bline \2\b')
_NUMBER_WITH_MARK: Final = re.compile(r"[+-]?[\d.,]*([.,])\d+")
_THOUSANDS: Final = re.compile(r"(?<![\w.,])[1-9]\d{0,2}\.\d{3}(?![\w.,])")


def find_returned_form(start: bytes, options: ReadOptions) -> ReadOptions | None:
    """Returns the options for reading a file of rejected rows that a user has put back, or None if this is the
    beginning of any other file.
    """
    encoding = HeaderRule.find_encoding(start, options.encoding)
    sample = start[:SAMPLE_BYTES]
    in_utf8 = sample if encoding == "utf-8" else sample.decode(encoding, "replace").encode(errors="replace")
    if b"line" not in in_utf8.replace(b"\0", b"").lower():  # `str.lower` is slow beyond ASCII
        return None
    text = sample.decode(encoding, "replace").replace("\0", "")
    match = (_HEADER_END if options.header else _ROW_END).search(text)
    if match is None or match[1] not in f",;\t|{options.dialect.delimiter}":
        return None
    delimiter = match[1]
    dialect = options.dialect._replace(delimiter=delimiter)
    records = islice(CsvReader([text.encode()], dialect._replace(skip_spaces=True)), SAMPLE_ROWS)
    first = [record for record in records if not record.is_blank(delimiter) and not record.is_separator_line(delimiter)]
    if options.header:
        is_returned = bool(first and find_added_columns(first[0], options.columns, first[1:]))
    else:
        is_returned = bool(first) and _is_returned_row(first[0], len(options.columns))
    return replace(options, dialect=dialect, encoding=encoding, skip_first=0, head=0) if is_returned else None


def keeps_delimiter(start: bytes, returned: ReadOptions) -> bool:
    """Returns whether rejected rows that a user has put back must keep the delimiter with which they were saved.

    They must if they have a number like `1.250`. The original file may have had that delimiter too, and between commas
    the number would no longer count as ambiguous.
    """
    return _has_unclear_number(start.decode(returned.encoding, "replace"), returned)


def refuse_late_thousands(record: CsvRecord, returned: ReadOptions) -> None:
    """Refuses an ambiguous number such as `1.250` far down in a file of rejected rows that a user has put back.

    It comes after the sample which `keeps_delimiter` has seen. Raises DecodeError.
    """
    if _has_unclear_number(record.text, returned):
        cure = "Write delimiter as in the first file, or return the rows from this line on in a file of their own"
        message = f"line {record.line} has a number that can have thousands or a fraction. {cure}"
        raise DecodeError(message, code="M293", line=record.line)


def _has_unclear_number(text: str, returned: ReadOptions) -> bool:
    return returned.finds_delimiter and returned.decimal != "." and _THOUSANDS.search(text) is not None


def _is_returned_row(record: CsvRecord, width: int) -> bool:
    """Returns whether a record of a file without a header is a rejected row, which ends with its line number and
    reason.
    """
    added_at = _find_reason(record.cells)
    return added_at > 0 and (added_at >= width or "cells, but there are" in record.text)


def find_added_columns(header: CsvRecord, declared: Sequence[str], first: Sequence[CsvRecord]) -> int:
    """Returns the index of the column `line` that was added to a file, or 0 when none was.

    Such columns can also be the file's own. They are added ones if the `declared` columns lack them, or if one of the
    first rows has a reason that names its line.
    """
    if "reason" not in header.text.lower():
        return 0
    names = [cell.strip() for cell in header.cells[: header.named_width()]]
    if len(names) < 3 or not _ADDED_NAMES.fullmatch("\n".join(names[-2:])):
        return 0
    has_reason = any(_ROW_END.search(row.text) if row.fault else _find_reason(row.cells) for row in first)
    is_added = len(names) == len(declared) + 2 if declared else has_reason
    if has_reason and KnownHeader(names).unclear_places():  # such columns need not be declared
        is_added = True
    return len(names) - 2 if is_added else 0


def has_added_cells(record: CsvRecord, at: int) -> bool:
    """Returns whether a record still has the cell `line` or `reason` that its rejection added, so that it is no
    trailer.
    """
    return bool(record.fault or record.named_width() > at or _find_reason(record.cells))


def restore(record: CsvRecord, at: int, saved: CsvDialect, options: ReadOptions, columns: Sequence[str]) -> CsvRecord:
    """Returns a rejected row as its original file would have it: in that delimiter, without added cells and
    apostrophes.

    `at` is the index of the added column `line`. In a row with too many cells the added ones come later. `saved` is the
    dialect of the file that the user has put back.
    """
    if record.fault:
        text = saved.unguard_formulas(CsvDialect.without_reason(record.text))
        return _check_encodable(replace(record, text=f"{text}\n"), options.encoding)
    start = _find_reason(record.cells) or at
    raw_cells = [saved.unguard_formulas(cell) for cell in saved.split_raw(record.text)]
    del raw_cells[start : start + 2]
    dialect = saved._replace(delimiter=options.dialect.delimiter)
    fault = ""
    if dialect != saved and at == 1:  # a single column has not shown the delimiter of its file
        raw_cells = [saved.delimiter.join(raw_cells)]
    elif dialect != saved:
        raw_cells = [_quote_if_needed(cell, dialect) for cell in raw_cells]
        fault = _find_changed_mark(record.cells[:start], columns, options, record.line)
    text = dialect.delimiter.join(raw_cells) + record.text[len(record.text.rstrip("\r\n")) :]
    if fault:
        return _check_encodable(
            CsvRecord(cells=[], text=text, line=record.line, fault=fault, code="M293"), options.encoding
        )
    restored = next(iter(CsvReader([text.encode() or b"\n"], dialect, text_formulas=options.text_formulas)))
    return _check_encodable(replace(restored, line=record.line, is_open=False), options.encoding)


def _quote_if_needed(cell: str, dialect: CsvDialect) -> str:
    """Puts a raw cell in quotes if it contains the new delimiter and has none yet."""
    quote = dialect.quote
    is_safe = dialect.delimiter not in cell or cell.lstrip(" ").startswith(quote)
    return cell if is_safe else f"{quote}{cell.replace(quote, quote * 2)}{quote}"


def _find_changed_mark(cells: Sequence[str], columns: Sequence[str], options: ReadOptions, line: int) -> str:
    """Returns the fault of a row that has a number in the spelling of another country, or "" if it has none.

    A typed number without a declared mark is judged by its reader.
    """
    delimiter = options.dialect.delimiter
    mark = options.decimal or ("," if delimiter == ";" else ".")
    typed = [index for index, name in enumerate(columns, 1) if options.types.get(name) in ("int", "decimal")]
    for index, cell in enumerate(cells, 1):
        if index in typed and options.finds_delimiter and not options.decimal:
            continue
        match = _NUMBER_WITH_MARK.fullmatch(cell.strip())
        if match and match[1] != mark and cell.count(match[1]) == 1:
            return (
                f"line {line} was not saved with {delimiter!r} as delimiter. Check the decimal mark in column {index}"
            )
    return ""


def _check_encodable(record: CsvRecord, encoding: str) -> CsvRecord:
    """Returns the record, or a faulty one if it has a letter that the encoding of the route lacks."""
    try:
        record.text.encode(encoding, "surrogateescape")
    except UnicodeEncodeError as error:
        fault = f"U+{ord(record.text[error.start]):04X} on line {record.line} is not in {encoding}"
        return CsvRecord(
            cells=[],
            text=record.text.encode(encoding, "replace").decode(encoding),
            line=record.line,
            fault=fault,
            code="M213",
        )
    return record


def _find_reason(cells: Sequence[str]) -> int:
    """Finds the two cells that a rejection appends to a row, its line number and reason.

    Returns the first index, or 0.
    """
    end = max((number for number, cell in enumerate(cells, 1) if cell.strip()), default=0)
    if end < 3:
        return 0
    line = cells[end - 2].strip()
    reason = cells[end - 1]
    return end - 2 if line.isdecimal() and re.search(rf"\bline {line}\b", reason) else 0
