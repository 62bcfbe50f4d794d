"""Reads CSV record by record: for the codec `csv`, and for the lookups, decision tables and case files of a
configuration.

`CsvReader` handles the dialect, quotes, the encoding, and line numbers after cells with line breaks. The codec's
`RowReader` judges the header and the rows, for messages and for tables.
"""

import codecs
import csv
import io
import re
import sys
from collections import deque
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import lru_cache
from itertools import chain, islice
from typing import Any, Final, NamedTuple

from msgspec import Struct

from esb.errors import DecodeError
from esb.message.bodies.encoding import LineEncoding, decoding_error
from esb.message.csv.csv_formulas import guard_formulas, unguard_formulas
from esb.message.csv.csv_wrong_quotes import ends_with_first_line, trim_quoted_cells
from esb.message.guesses import is_noting_guesses, note_guess

LOOKAHEAD_LINES: Final = 20
"""Lines after a record with an open quote that must be rows by themselves."""

csv.field_size_limit(2**31 - 1)
"""Removes the limit of the module `csv`: 128 kB a field, for the whole process. `max_length` is the limit instead."""

BLOCK_LINES: Final = 100
"""Lines that are read and checked at once."""

_SPACES: Final = " \t\xa0"
_USUAL_DELIMITERS: Final = (";", "\t", ",", "|")
_ADDED_CELLS: Final = re.compile(r'([^\w" ]) ?(\d+)\1 ?("(?>[^"]|"")*+"|(?>(?!\1)[^"])*+)\Z')
_TEXT_FORMULA: Final = re.compile(r'="((?:[^"]|"")*)"')
"""A text as programs write it for spreadsheets, which would remove the zeros of `00123` otherwise."""


class CsvDialect(NamedTuple):
    """The special characters of a CSV file; "" is none. `skip_spaces`: spaces after a delimiter are not part of the
    cell. `lone_escape`: an escape before an ordinary character is kept or dropped; "" keeps it.
    `null` is the word for null."""

    delimiter: str = ","
    quote: str = '"'
    escape: str = ""
    skip_spaces: bool = False
    lone_escape: str = ""
    null: str | None = None

    def split_raw(self, text: str) -> list[str]:
        """Splits the text of a record into the texts of its cells, with their quotes."""
        cells: list[str] = _raw_cell_finder(self)(text)
        return cells

    def is_null(self, raw_cell: str) -> bool:
        r"""Whether a cell with its quotes and escapes is the word for null. `N` stands for `\N` too."""
        word = None if self.null is None else self.null.lstrip(" ")
        return word is not None and raw_cell.lstrip(" ") in (word, self.escape + word if word.isalpha() else word)

    def has_spaces(self, text: str) -> bool:
        """Whether there is a space after each delimiter of a record."""
        if " " not in text:
            return False
        cells = [cell for cell in self._replace(skip_spaces=True).split_raw(text)[1:] if cell]
        return bool(cells) and all(cell[0] == " " for cell in cells)

    def may_have_late_quote(self, text: str) -> bool:
        """Whether a text of any number of records may have white space before the opening quote of a cell.

        This quick test spares most records the slower `find_late_quote`.
        """
        quote = self.quote
        if not quote or quote not in text:
            return False
        for space in _SPACES:
            if space in text and space != self.delimiter and space + quote in text:
                return _late_quote_pattern(self).search(text) is not None
        return False

    def find_late_quote(self, text: str) -> int | None:
        """The index of the first cell of a record that has white space before its quote, which makes the quote a part
        of its value."""
        quote = self.quote
        skipped = " " if self.skip_spaces else ""
        for index, cell in enumerate(self.split_raw(text) if self.may_have_late_quote(text) else ()):
            bare = cell.strip(_SPACES)
            is_late = bare.startswith(quote) and not cell.lstrip(skipped).startswith(quote)
            if is_late and (bare.endswith(quote) or bare.count(quote) % 2):
                return index
        return None

    def trim_quoted(self, record: CsvRecord) -> CsvRecord:
        """Returns a record without the spaces around its quoted cells; the same one if that does not mend it."""
        if not self.quote or self.escape or self.delimiter == " ":
            return record
        text = trim_quoted_cells(record.text, self.delimiter, self.quote)
        with suppress(csv.Error):
            rows = list(open_parser(io.StringIO(text, newline=""), self))
            if text != record.text and len(rows) == 1:
                return CsvRecord(rows[0], text, record.line)
        return record

    def never_needs_quotes(self, text: str, null: str | None, comment: str) -> bool:
        """Whether a column name never needs quotes. A header with such a name can be recognised between the rows."""
        special = (self.delimiter, self.quote, self.escape, "\r", "\n", "\ufeff", "\x1a")
        is_special = any(mark and mark in text for mark in special) or text != text.strip()
        return not is_special and text != null and not (comment and text.startswith(comment))

    def guard_formulas(self, text: str) -> str:
        """The text of a rejected row with an apostrophe before each cell that a spreadsheet would run."""
        return guard_formulas(text, self.delimiter)

    def unguard_formulas(self, text: str) -> str:
        """Undoes `guard_formulas`."""
        return unguard_formulas(text, self.delimiter)

    @staticmethod
    def without_reason(text: str) -> str:
        """Returns a line of `NAME.bad.csv` as it was before its rejection: without the added line number and reason.

        The line end is removed too. The line need not be valid CSV.
        """
        text = text.rstrip("\r\n")
        found = _ADDED_CELLS.search(text)
        is_added = found is not None and f"line {found[2]}" in found[3]
        return unguard_formulas(text[: found.start()], found[1]) if found and is_added else text

    @staticmethod
    def find_delimiter(text: str) -> str:
        """The first usual delimiter that a text contains, else "". A header of one cell that contains one was read with
        the wrong delimiter."""
        return next((mark for mark in _USUAL_DELIMITERS if mark in text), "")


class CsvRecord(Struct, frozen=True, gc=False):
    """One record: its cells, its original text and its first line.

    `fault` says what is wrong with a record, `code` is its error code; it has no cells then. `is_open`: the end of such
    a record is unknown, so that it is the last one that can be read.
    """

    cells: list[str]
    text: str
    line: int
    fault: str = ""
    is_open: bool = False
    code: str = "M210"

    def is_blank(self, delimiter: str) -> bool:
        """Whether the record has only white space and delimiters. Spreadsheets write such lines for rows that were
        cleared."""
        if self.cells and self.cells[0].strip():
            return False
        return not self.text.replace(delimiter, "").strip()

    def is_separator_line(self, delimiter: str) -> bool:
        """Whether this is the line `sep=;`, which declares the delimiter for spreadsheets. It is the first line of a
        file."""
        return delimiter.join(self.cells).lower() == f"sep={delimiter}"

    def may_have_split_number(self) -> bool:
        """Whether two cells read like one number with a comma, such as `1,50`."""
        return re.search(r"\d,\d{2,3},", " ".join(self.text.split('"')[::2])) is not None

    def named_width(self) -> int:
        """The number of cells up to the last one that is not blank. In a header, the columns behind it have no name:
        spreadsheets write them for columns that were cleared."""
        return max((at for at, cell in enumerate(self.cells, 1) if cell.strip()), default=0)

    def position_of(self, index: int, dialect: CsvDialect) -> tuple[int, int]:
        """The line and the column where a cell begins, both from 1. Cells before it can contain line breaks."""
        before = "".join([cell + dialect.delimiter for cell in dialect.split_raw(self.text)[:index]])
        return self.line + before.count("\n"), len(before) - before.rfind("\n")


class _RecordTooLong(DecodeError):
    """A record of over `max_length` characters."""


class CsvReader:
    """Yields the records of a stream in constant memory. `line` is the last line read.

    Lines that begin with `comment` are skipped. Raises DecodeError for bytes that are not in the encoding, for NUL
    characters, and for a record of over `max_length` characters. A byte order mark before a record is removed: files
    that were put together have several.
    `text_formulas`: a cell `="00123"` is the text `00123`. `by_line`: the chunks are a whole file, and a wrong byte
    is the fault of its record. The text of that record keeps the byte ("surrogateescape").

    `width` is the number of columns. Once it is set, the rows after one with wrong quotes can be read.
    """

    def __init__(
        self,
        chunks: Iterable[bytes],
        dialect: CsvDialect,
        *,
        encoding: str = "utf-8",
        comment: str = "",
        max_length: int = sys.maxsize,
        text_formulas: bool = True,
        by_line: bool = False,
    ) -> None:
        self.line = 0
        self._text_formulas = text_formulas
        self._dialect = dialect
        self._comment = comment
        self._letters = LineEncoding(encoding)
        self._by_line = by_line
        self._max_length = max_length
        errors = "surrogateescape" if by_line and not encoding.startswith(("utf-16", "utf-32")) else "strict"
        decoded = _decode_lines(self._letters.watch(chunks) if by_line else chunks, encoding, errors, max_length)
        self._decoded_lines: deque[str] = deque()
        self._next_block_line = 0
        self._stream = _through(self._decoded_lines, decoded)
        self._lines: Iterator[str] = self._stream
        self._lines_again: deque[str] = deque()
        self.width = 0
        self._record_lines: list[str] = []

    def skip_lines(self, count: int) -> list[CsvRecord]:
        """Skips lines with any content, and returns the last ones as far as they are records. Must be called before the
        first record is read."""
        last = deque(enumerate(islice(self._lines, count), 1), LOOKAHEAD_LINES)
        self.line += count
        records = []
        for line, text in last:
            with suppress(csv.Error):
                records.append(CsvRecord(next(open_parser([text], self._dialect)), text, line))
        return records

    def __iter__(self) -> Iterator[CsvRecord]:
        parser = self._open_parser()
        lines = self._record_lines
        dialect = self._dialect
        while True:
            if self._dialect is not dialect:
                parser = self._open_parser()
                dialect = self._dialect
            try:
                cells = next(parser)
            except StopIteration:
                return
            except (csv.Error, _RecordTooLong) as error:
                mended = self._mend(error)
                parser = self._open_parser()
                if mended.fault:
                    yield mended
                    if mended.is_open:
                        return
                    continue
                cells = mended.cells
            count = len(lines)
            text = lines[0] if count == 1 else "".join(lines)
            lines.clear()
            if not text.isascii() or "\0" in text:
                fault = self._find_misread_line(text, self.line - count + 1)
                if fault:
                    yield CsvRecord([], text, self.line - count + 1, fault, code="M213")
                    continue
            if dialect.escape and _has_unclear_escapes(text, dialect):
                fault = f"a cell has {dialect.escape} both single and doubled, which is ambiguous (option escape)"
                yield CsvRecord([], text, self.line - count + 1, fault)
                continue
            if dialect.escape and dialect.escape in text and not dialect.lone_escape and is_noting_guesses():
                _note_lone_escapes(text, dialect)
            if '="' in text and self._text_formulas:
                cells = [_without_formula(cell) for cell in cells]
            yield CsvRecord(cells, text, self.line - count + 1)

    def _mend(self, error: csv.Error | _RecordTooLong) -> CsvRecord:
        """Returns the record at which the parser has failed: without spaces behind its quotes, or else with a fault."""
        lines = self._record_lines
        is_too_long = isinstance(error, _RecordTooLong)
        if "expected after" in str(error):
            trimmed = self._dialect.trim_quoted(CsvRecord([], "".join(lines), self.line))
            if trimmed.cells:
                lines[:] = io.StringIO(trimmed.text, newline="")
                return trimmed
        is_first_line = None if is_too_long and len(lines) == 1 else self._ends_with_first_line()
        if is_too_long and not is_first_line:
            raise error
        return self._faulty_record("unexpected end" if is_too_long else str(error), is_first_line)

    def read_block(self) -> tuple[list[list[str]], list[str]] | None:
        """Reads up to `BLOCK_LINES` records at once, and returns their cells and their texts.

        Returns None unless each is one line without a fault; the iterator then reads them. Can be called between any
        two records.
        """
        if self.line < self._next_block_line or self._lines_again or not self._decoded_lines:
            return None
        lines = list(islice(self._decoded_lines, BLOCK_LINES))
        self._next_block_line = self.line + len(lines)
        try:
            cells = _parse_block(lines, self._dialect) if self._are_ordinary(lines) else []
        except csv.Error:
            return None
        if len(cells) != len(lines):
            return None
        for _ in lines:
            self._decoded_lines.popleft()
        self.line += len(lines)
        return cells, lines

    def _are_ordinary(self, lines: list[str]) -> bool:
        """Whether the iterator would neither skip, change nor refuse one of these lines."""
        text = "".join(lines)
        if "\0" in text or "\ufeff" in text or '="' in text or len(text) > self._max_length:
            return False
        if self._comment and self._comment in text and any(line.startswith(self._comment) for line in lines):
            return False
        if self._dialect.escape and self._dialect.escape * (2 if self._dialect.lone_escape else 1) in text:
            return False
        return text.isascii() or not self._letters.has_fault(lines)

    def skip_spaces(self, record: CsvRecord) -> CsvRecord:
        """Skips spaces after delimiters in this record, the last one that was read, and in all others after it."""
        self._dialect = self._dialect._replace(skip_spaces=True)
        try:
            cells = next(open_parser(io.StringIO(record.text, newline=""), self._dialect))
        except csv.Error as error:
            raise DecodeError(f"wrong quoting on line {record.line}: {error}", code="M210", line=record.line) from None
        return CsvRecord(cells, record.text, record.line)

    def _open_parser(self) -> Iterator[list[str]]:
        return open_parser(self._feed_parser(), self._dialect)

    def _feed_parser(self) -> Iterator[str]:
        """Yields physical lines to the parser, and saves the lines of the current record."""
        comment = self._comment
        max_length = self._max_length
        lines = self._record_lines
        length = 0
        for line in self._lines:
            self.line += 1
            if line[0] == "\ufeff" and not lines:
                line = line.lstrip("\ufeff")
            if comment and not lines and line.startswith(comment):
                continue
            if "\0" in line and not (self._by_line and self.width and self.line > 1):
                message = f'a NUL character (line {self.line}). If the file is UTF-16, write encoding = "utf-16-le"'
                raise DecodeError(message, code="M213", line=self.line)
            length = length + len(line) if lines else len(line)
            if length > max_length:
                start = self.line - len(lines)
                message = f"the record that begins on line {start} is over {max_length} characters long"
                message += " (option max_row). Check that its quotes are closed, or raise max_row"
                lines.append(line)
                raise _RecordTooLong(message, code="M215", line=start)
            lines.append(line)
            yield line

    def _find_misread_line(self, text: str, start: int) -> str:
        """The fault of a record with a line that is not in the encoding; else ""."""
        for number, line in enumerate(text.split("\n"), start):
            if "\0" in line:
                return f"a NUL character (line {number})"
            fault = self._letters.find_fault(line, number) if line else ""
            if fault:
                return fault
        return ""

    def _ends_with_first_line(self) -> bool | None:
        """Whether only the first line of the current record has wrong quotes; None when that is unknown."""
        dialect = self._dialect
        if self.width < 2 or not dialect.quote or dialect.escape or not self._record_lines:
            return None
        while len(self._lines_again) < LOOKAHEAD_LINES:
            line = self._next_line()
            if line is None:
                break
            self._lines_again.append(line)
        self._lines = chain(_drain(self._lines_again), self._stream)
        after = islice(self._lines_again, LOOKAHEAD_LINES)
        return ends_with_first_line(self._record_lines, after, dialect.delimiter, dialect.quote, self.width)

    def _next_line(self) -> str | None:
        """Returns the next line of the stream for a look-ahead, or None at its end.

        A DecodeError is postponed until the lines before it have been read.
        """
        try:
            return next(self._stream, None)
        except DecodeError as error:
            self._stream = _raise_later(error)
            return None

    def _faulty_record(self, fault: str, is_first_line: bool | None) -> CsvRecord:
        """Returns the faulty record for the lines that the parser has refused.

        If only its first line is wrong, the other lines are read again. If that is unknown, the reading can go on only
        behind a single line whose quotes are paired.
        """
        lines = list(self._record_lines)
        quote = self._dialect.quote
        self._record_lines.clear()
        if is_first_line:
            self._lines_again.extendleft(reversed(lines[1:]))
            self.line -= len(lines) - 1
            return CsvRecord([], lines[0], self.line, fault)
        text = "".join(lines)
        is_paired = "unexpected end" not in fault and len(lines) == 1 and quote != "" and text.count(quote) % 2 == 0
        is_open = is_first_line is False or not is_paired
        return CsvRecord([], text, self.line - len(lines) + 1, fault, is_open)


def _drain(lines: deque[str]) -> Iterator[str]:
    while lines:
        yield lines.popleft()


def _through(waiting: deque[str], batches: Iterable[list[str]]) -> Iterator[str]:
    """Yields the lines of each batch by way of the queue `waiting`, from which other readers can also take lines."""
    for lines in batches:
        waiting.extend(lines)
        while waiting:
            yield waiting.popleft()


def _raise_later(error: DecodeError) -> Iterator[str]:
    yield from ()
    raise error


def open_parser(lines: Iterable[str], dialect: CsvDialect) -> Iterator[list[str]]:
    """Yields the cells of each record. Raises csv.Error for wrong quotes."""
    return csv.reader(
        (_double_lone_escapes(line, dialect) for line in lines) if dialect.escape else lines,
        delimiter=dialect.delimiter,
        quotechar=dialect.quote or None,
        quoting=csv.QUOTE_MINIMAL if dialect.quote else csv.QUOTE_NONE,
        escapechar=dialect.escape or None,
        skipinitialspace=dialect.skip_spaces,
        strict=True,
    )


def _parse_block(lines: list[str], dialect: CsvDialect) -> list[list[str]]:
    """Like `open_parser`, with fewer records than lines if one has a line break. Lines without quotes are only split,
    which is faster."""
    if dialect.escape or dialect.skip_spaces:
        return list(open_parser(lines, dialect))
    quote = dialect.quote
    delimiter = dialect.delimiter
    quoted = [line for line in lines if quote in line] if quote else []
    parsed = deque(open_parser(quoted, dialect))
    if len(parsed) < len(quoted):
        return []
    records = []
    for line in lines:
        if parsed and quote in line:
            records.append(parsed.popleft())
        else:
            text = line.rstrip("\r\n")
            records.append(text.split(delimiter) if text else [])
    return records


def _double_lone_escapes(text: str, dialect: CsvDialect) -> str:
    """Doubles each escape character that stands before an ordinary one, where the module `csv` would delete it."""
    escape = dialect.escape
    if escape not in text or dialect.lone_escape == "drop":
        return text
    special = f"{dialect.delimiter}{dialect.quote}{escape}\r\n"
    return re.sub(f"{re.escape(escape)}(.)", lambda pair: pair[0] if pair[1] in special else escape + pair[0], text)


def _note_lone_escapes(text: str, dialect: CsvDialect) -> None:
    r"""Notes a guess if a record has an escape character before an ordinary one, because its meaning is unclear.

    The backslash of `C:\temp` belongs to the value, and that of `O\'Brien` does not.
    """
    cells = (cell for cell in dialect.split_raw(text) if not dialect.is_null(cell))
    if any(_double_lone_escapes(cell, dialect) != cell for cell in cells):
        remedy = 'write lone_escape = "keep" or "drop"'
        note_guess("an escape before an ordinary character stays in the value", remedy)


def _has_unclear_escapes(text: str, dialect: CsvDialect) -> bool:
    r"""Whether a cell has the escape character both doubled and single, as in `\\server\share`."""
    doubled = dialect.escape * 2
    cells = dialect.split_raw(text) if doubled in text else ()
    return any(doubled in cell and _double_lone_escapes(cell, dialect) != cell for cell in cells)


def _without_formula(cell: str) -> str:
    """The text of a cell `="00123"`; any other cell as it is."""
    found = _TEXT_FORMULA.fullmatch(cell)
    return cell if found is None else found[1].replace('""', '"')


def _decode_lines(chunks: Iterable[bytes], encoding: str, errors: str, max_length: int) -> Iterator[list[str]]:
    r"""Yields the physical lines of each chunk, with their ends (`\n`, `\r\n` or `\r`)."""
    decoder = codecs.getincrementaldecoder(encoding)(errors)
    unfinished = ""
    line = 1
    for chunk in chain(filter(None, chunks), [b""]):  # the empty chunk is the end
        try:
            text = decoder.decode(chunk, not chunk)
        except UnicodeError as error:
            raise decoding_error(error, encoding, line) from None
        lines = list(io.StringIO(unfinished + text, newline=""))
        unfinished = lines.pop() if lines and not lines[-1].endswith("\n") else ""
        if len(unfinished) > max_length:
            message = f"line {line + len(lines)} is over {max_length} characters long (option max_row)"
            raise DecodeError(message, code="M215", line=line + len(lines))
        line += len(lines)
        yield lines
    if unfinished:
        yield [unfinished]


@lru_cache(maxsize=64)
def _late_quote_pattern(dialect: CsvDialect) -> re.Pattern[str]:
    """Matches a quote behind a space that follows no text. It begins with the quote, because that is found quickly."""
    return re.compile(rf"{re.escape(dialect.quote)}(?<=[{_SPACES}].)(?<![^\s{re.escape(dialect.delimiter)}]..)")


@lru_cache(maxsize=64)
def _raw_cell_finder(dialect: CsvDialect) -> Any:
    """A function that finds the texts of the cells in the text of a record."""
    delimiter, quote, escape = (re.escape(item) for item in dialect[:3])
    escaped = rf"|{escape}." if escape else ""
    unquoted = rf"(?:[^{delimiter}{escape}\r\n]{escaped})*"
    cell = unquoted
    if quote:
        spaces = " *" if dialect.skip_spaces else ""
        cell = rf"{spaces}{quote}(?:[^{quote}{escape}]|{quote}{quote}{escaped})*{quote}|{unquoted}"
    return re.compile(rf"(?:^|{delimiter})({cell})", re.DOTALL).findall
