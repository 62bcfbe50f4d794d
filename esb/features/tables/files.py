"""Reads and writes the file of a table. Errors are sentences for the table's editor.

Writing new rows leaves the rest of the file as it is, so that version control shows a small difference.
"""

import codecs
import io
from collections import defaultdict, deque
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from itertools import zip_longest
from pathlib import Path
from typing import Final, NamedTuple

from esb.config.sections.tables.csv_file import CsvFile, FileForm
from esb.config.tables.csv_cells import Mark
from esb.config.toml.diagnostics import Diagnostics, SourceMap
from esb.errors import DecodeError, EncodeError, OptionError, with_hint
from esb.message.csv.csv_reader import CsvDialect
from esb.plugin.extras import install_hint
from esb.plugin.on_demand import table_extra, table_writer

_MARKS: Final = {codecs.BOM_UTF8: "utf-8", codecs.BOM_UTF16_LE: "utf-16-le", codecs.BOM_UTF16_BE: "utf-16-be"}
_SPECIAL: Final = frozenset('"\r\n')

WORKBOOK_SUFFIX: Final = ".xlsx"


class _Line(NamedTuple):
    """A row as the file has it. `gap` is the text between it and the row above."""

    cells: Sequence[str]
    text: str
    gap: str = ""


def rewrite_table(own: CsvFile, rows: Sequence[Sequence[str]]) -> bytes:
    """Returns the content of a table's file with these rows, leaving out blank ones.

    Raises DecodeError if the result would be read back as other rows.
    """
    numbered = {number: list(row) for number, row in enumerate(rows, 1) if "".join(row).strip()}
    filled = list(numbered.values())
    old = [record.cells for record in own.rows]
    if filled == old:
        return own.data
    if own.is_workbook:
        with refusing_as_decode_error():
            writer = table_writer(WORKBOOK_SUFFIX)
            data: bytes = writer.rewrite_table(
                own.data, own.form.sheet, own.form.range, old=old, new=filled, mark=own.decimal_mark, named=own.columns
            )
    else:
        data = _rewrite_text(own, numbered)
    written = read_table(own.name, data, own.form, own.decimal_mark, own.columns)
    for number, row, record in zip_longest(numbered, filled, written.rows):
        if record is None or row != record.cells:
            cause = "the file cannot hold it as it is. Check the file for merged cells"
            cause = "it repeats the names of the columns. Remove it" if row == list(own.columns) else cause
            raise DecodeError(f"row {number or len(rows) + 1}: {cause}", code="M210")
    return data


def quote_cell(cell: str, delimiter: str, *, always: bool = False) -> str:
    """A cell as CSV, with quotes where it needs them."""
    if always or delimiter in cell or cell.startswith(" ") or not _SPECIAL.isdisjoint(cell):
        return '"' + cell.replace('"', '""') + '"'
    return cell


def encoding_of(own: CsvFile) -> tuple[bytes, str]:
    """The byte order mark of a text file, and its encoding."""
    mark = next((mark for mark in _MARKS if own.data.startswith(mark)), b"")
    return mark, _MARKS.get(mark) or str(own.form.encoding or "utf-8").removesuffix("-sig")


def _rewrite_text(own: CsvFile, numbered: dict[int, list[str]]) -> bytes:
    mark, encoding = encoding_of(own)
    text = own.data[len(mark) :].decode(encoding)
    newline = _line_end(_split_lines(text)[0]) or "\n"
    last_mark = "\x1a" if text.endswith("\x1a") else ""
    text = text.removesuffix(last_mark)
    added = "" if text.endswith(("\r", "\n")) else newline
    head, lines, tail = _split_file(text + added, own)
    header = _Line(own.columns, _split_lines(head.rstrip(f"\r\n {own.delimiter}"))[-1])
    body = _merge_lines(lines, list(numbered.values()), header, CsvDialect(own.delimiter, skip_spaces=True), newline)
    try:
        return mark + (f"{head}{body}{tail}".removesuffix(added) + last_mark).encode(encoding)
    except UnicodeEncodeError as error:
        letter = error.object[error.start]
        number, at = next((n, at) for n, row in numbered.items() for at, cell in enumerate(row) if letter in cell)
        message = f"row {number}, {own.columns[at]}: the file is saved as {encoding}, which has no letter {letter!r}"
        raise DecodeError(message, code="M213") from None


def _split_lines(text: str) -> list[str]:
    return io.StringIO(text, newline="").readlines()


def _line_end(line: str) -> str:
    return line[len(line.rstrip("\r\n")) :]


def _split_file(text: str, own: CsvFile) -> tuple[str, list[_Line], str]:
    """The text above the first row, the rows, and the text below the last one."""
    lines = _split_lines(text)
    rows = []
    first = end = own.rows[0].line - 1 if own.rows else len(lines)
    for record in own.rows:
        start = record.line - 1
        gap, end = "".join(lines[end:start]), start + len(_split_lines(record.text))
        rows.append(_Line(record.cells, "".join(lines[start:end]), gap))
    return "".join(lines[:first]), rows, "".join(lines[end:])


def _merge_lines(lines: list[_Line], rows: list[list[str]], header: _Line, dialect: CsvDialect, newline: str) -> str:
    """Writes the rows as CSV text, and reuses the line of each row that the file has already.

    A new row is formatted like the line that it replaces or follows.
    """
    places: dict[tuple[str, ...], deque[int]] = defaultdict(deque)
    for at, line in enumerate(lines):
        places[tuple(line.cells)].append(at)
    found = [same.popleft() if (same := places.get(tuple(row))) else None for row in rows]
    unused = set(range(len(lines))).difference(found)
    parts = []
    following = 0
    for row, place in zip(rows, found, strict=True):
        if place is not None:
            parts += [lines[place].gap, lines[place].text]
            following = place + 1
            continue
        if following in unused:
            unused.remove(following)
            parts.append(lines[following].gap)
            following += 1
        model = lines[max(following - 1, 0)] if lines else header
        parts += [_write_like(row, model, dialect), _line_end(model.text) or newline]
    return "".join(parts)


def _write_like(row: list[str], model: _Line, dialect: CsvDialect) -> str:
    """Formats a row as CSV, with the spaces, optional quotes and empty last columns of the line `model`."""
    texts = dialect.split_raw(model.text.rstrip("\r\n").lstrip("\ufeff"))
    is_whole = len(texts) >= len(row)
    texts += [""] * (len(row) - len(texts))
    for at, (cell, before) in enumerate(zip(row, model.cells, strict=True)):
        if cell != before or not is_whole:
            bare = texts[at].lstrip(" ")
            is_quoted = bare.startswith('"') and quote_cell(before, dialect.delimiter) == before
            value = "=" + quote_cell(cell, "", always=True) if cell.startswith('="') else cell
            texts[at] = texts[at].removesuffix(bare) + quote_cell(value, dialect.delimiter, always=is_quoted)
    return dialect.delimiter.join(texts)


@contextmanager
def refusing_as_decode_error() -> Iterator[None]:
    """Turns the errors of a workbook's reader or writer into DecodeError."""
    try:
        yield
    except ImportError as error:
        hint = install_hint(table_extra(WORKBOOK_SUFFIX))
        raise DecodeError(f"workbooks need the package {error.name}: {hint}", code="M210") from None
    except OptionError as error:
        raise DecodeError(error.problems[0].message, code="M210") from None
    except EncodeError as error:
        raise DecodeError(error.errors[0].message, code=error.code) from None


def read_table(
    name: str, data: bytes, form: FileForm, mark: Mark = "", wanted: Sequence[str] = (), *, max_rows: int | None = None
) -> CsvFile:
    """Reads the content of a file as the configuration does. Raises DecodeError when a row would be lost."""
    diagnostics = Diagnostics(SourceMap())
    with refusing_as_decode_error():
        file = CsvFile(Path(name), form, diagnostics, mark, wanted, data=data, max_rows=max_rows)
    is_upload = max_rows is not None  # a file in use must stay readable in spite of a warning
    if file.has_errors() or (is_upload and diagnostics.problems):
        first = diagnostics.problems[0]
        raise DecodeError(f"line {first.line}: {with_hint(first.message, first.hint)}", code="M210", line=first.line)
    return file


def sheet_name(own: CsvFile) -> str:
    """The name of the sheet in a download."""
    return "".join(letter if letter.isalnum() else "_" for letter in Path(own.name).stem)[:31]
