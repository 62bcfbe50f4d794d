"""Reads CSV into rows by column name. Every cell is a text unless a type is declared; every row has every column.

Begin with `RowReader.blocks`. `_make_row` has the rules for a row, and `_rows_of_block` is the fast way for many.
"""

from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, islice, repeat
from typing import Any, Final

from esb_plugins.formats.csv import file_form, header, returned_rows
from esb_plugins.formats.csv.cell_values import CellValues
from esb_plugins.formats.csv.doubted_spellings import DoubtedSpellings
from esb_plugins.formats.csv.long_rows import LongRows
from esb_plugins.formats.csv.nameless_end import NamelessEnd
from esb_plugins.formats.csv.part_header import PartHeader
from esb_plugins.formats.csv.read_options import SAMPLE_ROWS, ReadOptions
from esb_plugins.formats.csv.records import (
    checked_cells,
    late_quote_error,
    names_of,
    null_columns,
    peek_records,
    record_error,
    row_error,
    unquoted_cells,
    without_separator_line,
)
from esb_plugins.formats.csv.rows import BadRow, Row, Rows, ValidRows
from esb_plugins.formats.total_lines import FoundTitle, LineWatch

from esb import (
    CsvDialect,
    CsvReader,
    CsvRecord,
    DecodeError,
    KnownHeader,
    LostCells,
    as_declared,
    spell_columns,
    with_decimal_mark,
)

_MIN_BLOCK_ROWS: Final = 4
"""Fewer rows are converted faster one by one."""


class RowReader:
    """Reads the rows of one stream.

    `head`, `columns`, `header_text` and `foot` are set once the reading has passed them, and so are the numbers of the
    rows whose cells may be shifted (`long_numbers`, `shifted_numbers`). With `is_part` the stream is a
    stored part, which has only a header and a row. With `by_line` a wrong byte makes only its row invalid, and not the
    whole file. With `is_original` a part may have values in its nameless last columns.
    """

    def __init__(
        self,
        options: ReadOptions,
        chunks: Iterable[bytes],
        *,
        is_part: bool = False,
        by_line: bool = False,
        is_original: bool = False,
    ) -> None:
        returned = None
        if not is_part and not options.is_table:
            start, chunks = file_form.peek_bytes(chunks)
            returned = returned_rows.find_returned_form(start, options)
            if returned is None:
                options = file_form.find_form(start, options)
            elif returned_rows.keeps_delimiter(start, returned):
                options = options.with_delimiter(returned.dialect.delimiter)
        self._options = options
        self._is_part = is_part
        self._dialect = options.dialect
        self.found_mark = options.mark if options.has_found_delimiter else ""
        self._spellings = DoubtedSpellings(options)
        self._stream_options = saved = returned or options
        self.encoding = saved.encoding
        self._lost_cells = LostCells(options.of_route, options.types)
        self._added_at = len(options.columns) if returned and not options.header else 0
        self._last_returned_line = 0
        self.records_above: list[CsvRecord] = []
        self._has_row_names = False
        self._reader = CsvReader(
            chunks if is_part or by_line else as_declared(chunks, saved.encoding),
            saved.dialect,
            encoding=saved.encoding,
            by_line=by_line,
            comment=options.comment,
            max_length=options.max_row,
            text_formulas=options.text_formulas,
        )
        self._reader.width = 0 if options.header else len(options.columns)
        self.head: list[list[str]] = []
        self.foot: list[list[str]] = []
        self.header_text = ""
        self._repeated_header: str | None = None
        self._first_header: KnownHeader | None = None
        self.columns: Sequence[str] = options.columns
        self._known_header = None if is_part or options.header else KnownHeader(options.columns)
        self._unnamed_count = 0
        self._nameless_end: NamelessEnd | None = None
        self._has_unused_end = is_original
        self._long_rows: LongRows | None = None
        self.long_numbers: Sequence[int] = ()
        self.shifted_numbers: Sequence[int] = ()
        self.header: CsvRecord | None = None
        self.part_header: PartHeader | None = None  # set it to that of the part before
        self._bad_count = 0
        self._cell_values = CellValues(options, is_split=by_line)
        self._sampled_count = 0
        self.row_count = 0
        self.sums = self._cell_values.sums
        self.refusal: DecodeError | None = None
        self.first_fault: DecodeError | None = None

    @property
    def lacks_totals(self) -> bool:
        """Whether the file has rejected rows that a user has put back, without the head and foot lines of the original
        file.
        """
        return bool(self._added_at) and not self.head and not self.foot

    def rows(self) -> Iterator[Row | BadRow]:
        """Yields every row between head and foot."""
        return chain.from_iterable(self.blocks())

    def blocks(self) -> Iterator[Rows]:
        """Yields the rows in blocks, each of which must be read to its end before the next one is taken.

        The latest records are held back, since only the end of the stream shows that they are the foot.
        """
        options = self._options
        records = self._read_header(self._records()) if options.header else self._without_header(self._records())
        possible_foot: deque[CsvRecord] = deque()
        foot_size = 0 if self._is_part else options.foot or 0
        last_row: CsvRecord | None = None
        watch = self._start_watch()
        if not foot_size:
            yield self._rows_of_records(list(islice(records, self._sampled_count)), watch)
        for record in records:
            if record.is_open:
                raise record_error(record)
            possible_foot.append(record)
            while len(possible_foot) > foot_size or (possible_foot and record.line <= self._last_returned_line):
                last_row = possible_foot.popleft()
                yield [self._watched_row(last_row, watch)]
            if self._added_at or record.line != self._reader.line:  # records were read ahead
                continue
            for cells, texts in iter(self._reader.read_block, None):
                lines = range(self._reader.line - len(texts) + 1, self._reader.line + 1)
                if not foot_size:
                    yield self._rows_of_block(cells, texts, lines, watch)
                    continue
                possible_foot.extend(self._without_blanks(map(CsvRecord, cells, texts, lines)))
                ready = [possible_foot.popleft() for _ in range(len(possible_foot) - foot_size)]
                last_row = ready[-1] if ready else last_row
                yield self._rows_of_records(ready, watch)
        watch.finish(self._nameless_end.regular_width if self._nameless_end else None)
        if self._long_rows:
            self.long_numbers = self._long_rows.finish(self.row_count - self._bad_count)
        if self._nameless_end:
            self.shifted_numbers = self._nameless_end.finish(watch.totals_numbers)
        self.foot = [self._cells_for_source(record) for record in possible_foot]
        if possible_foot and not options.has_totals:
            if last_row is None:
                header.check_foot_is_no_row(possible_foot[0], len(self.columns))
            elif not watch.has_sum_in(possible_foot[0].cells):
                header.check_foot_is_unlike_row(possible_foot[0], last_row)
                remedy = "if the foot is missing, get the whole file. If it is there, check it with count or sum"
                watch.note_row_in_foot(possible_foot[0].cells, remedy)

    def _cells_for_source(self, record: CsvRecord) -> list[str]:
        """Checks a CSV line above the header or below the rows, and returns its cells, for the variable `source`."""
        file_form.check_numbers(record, self._options)
        self._spellings.check_head_or_foot(record.cells)
        return checked_cells(record)

    def _start_watch(self) -> LineWatch:
        """Returns the `LineWatch` that reports titles and lines of totals among the rows.

        It is idle for a stored part and for rejected rows that were put back, which were checked with their file.
        """
        options = self._options
        if self._is_part or self._added_at:
            return LineWatch((), foot=0)
        title = FoundTitle(len(self.columns), ("skip_first", options.skip_first)) if options.has_found_title else None
        return LineWatch(() if options.header else options.columns, options.foot, title)

    def _watched_row(self, record: CsvRecord, watch: LineWatch) -> Row | BadRow:
        """Converts a record to a row, after `watch` has checked whether it looks like totals, a header or a title."""
        watch.add(record.cells, record.line)
        return self._count_if_bad(self._make_row(record))

    def _count_if_bad(self, row: Row | BadRow) -> Row | BadRow:
        """Counts a row if it is invalid, and keeps the first error. Returns the row."""
        if type(row) is BadRow:
            self.first_fault = self.first_fault or row.error
            self._bad_count += 1
        return row

    def _rows_of_records(self, records: Sequence[CsvRecord], watch: LineWatch) -> Rows:
        """Converts records to rows, as a block if there are enough and none needs special care."""
        if len(records) < _MIN_BLOCK_ROWS or self._dialect.escape or any(record.fault for record in records):
            return map(self._watched_row, records, repeat(watch))
        cells = [record.cells for record in records]
        texts = [record.text for record in records]
        return self._rows_of_block(cells, texts, [record.line for record in records], watch)

    def _rows_of_block(self, cells: list[list[str]], texts: list[str], lines: Sequence[int], watch: LineWatch) -> Rows:
        """Converts records without a fault to rows: column by column if all are simple, and otherwise one by one."""
        text = "".join(texts)
        records = self._without_blanks(map(CsvRecord, cells, texts, lines))
        if not watch.is_plain(text) or watch.has_title(cells):
            return map(self._watched_row, records, repeat(watch))
        are_simple = self._are_simple_rows(cells, text)
        rows = self._cell_values.convert_block(self.columns, cells, self.row_count + 1) if are_simple else None
        if rows is None:
            filled = list(records)
            watch.add_plain([record.cells for record in filled], [record.line for record in filled])
            return map(self._count_if_bad, map(self._make_row, filled))
        watch.add_plain(cells, lines)
        self.row_count += len(texts)
        return ValidRows(map(dict, map(zip, repeat(self.columns), rows)), texts, lines)

    def _are_simple_rows(self, cells: list[list[str]], text: str) -> bool:
        """Returns whether each record is certainly a row, with a cell for each column, no null, and no ambiguous number
        or date.
        """
        options = self._options
        if self._nameless_end or set(map(len, cells)) != {len(self.columns)} or self._spellings.may_be_in(text):
            return False
        if LostCells.may_be_in(text):
            return False
        if options.null is not None and options.null in (text if self._dialect.escape else chain.from_iterable(cells)):
            return False
        if self._repeated_header is not None and self._repeated_header in text:
            return False
        if self._known_header and self._known_header.has_header_among(cells, text):
            return False
        blank_rows = [row for row in cells if not row[0].strip() and not "".join(row).strip()]
        return not blank_rows and not self._dialect.may_have_late_quote(text)

    def _records(self) -> Iterator[CsvRecord]:
        """Skips the first lines, reads the head, and yields the records after it."""
        options = self._stream_options
        records = iter(self._reader)
        if not self._is_part:
            self.records_above = self._reader.skip_lines(options.skip_first)
            records = without_separator_line(records, options.dialect.delimiter)
            for record in islice(records, options.head):
                self.head.append(self._cells_for_source(record))
                self.records_above.append(record)
        yield from self._without_blanks(records)

    def _without_blanks(self, records: Iterable[CsvRecord]) -> Iterator[CsvRecord]:
        """Yields the records without repeated headers.

        A blank one is skipped or made faulty, as the option `blank` says.
        """
        options = self._stream_options
        delimiter = options.dialect.delimiter
        for record in records:
            if record.text.rstrip("\r\n") == self._repeated_header:
                continue  # several files were concatenated
            if self._first_header and self._first_header.is_repeated_in(record.cells):
                continue
            if record.fault or not record.is_blank(delimiter):
                yield record
            elif not options.skip_blank:
                yield CsvRecord([], record.text, record.line, fault=f"line {record.line} is blank", code="M217")

    def _without_header(self, records: Iterator[CsvRecord]) -> Iterator[CsvRecord]:
        """Returns the records of a file that has no header, after checking that no row was skipped above them."""
        if self._added_at:
            return map(self._restore_returned, records)
        first, records = peek_records(records, 1)
        if first and not self._is_part and header.may_have_other_delimiter(first[0], self._options):
            first, records = peek_records(records, SAMPLE_ROWS)
            header.check_decimal_commas(first, self._options)
        if self.records_above and not self.head:
            header.check_skipped_is_no_row(self.records_above[-1], len(self.columns), first)
        if self._known_header and self.records_above:
            self._known_header.check_skipped(self.records_above[-1].cells)
        return records

    def _read_header(self, records: Iterator[CsvRecord]) -> Iterator[CsvRecord]:
        """Reads and checks the header, sets the columns, and returns the records after it."""
        options = self._options
        if self._is_part:
            self._read_part_header(next(records, None))
            return records
        record = self._take_header(next(records, None))
        first, records = peek_records(records, SAMPLE_ROWS)
        self._added_at = 0 if options.is_table else returned_rows.find_added_columns(record, options.columns, first)
        if self._added_at:
            record = self._restore_returned(record)
            self.columns = spell_columns(names_of(record), options.named)
            first, records = peek_records(map(self._restore_returned, records), SAMPLE_ROWS)
        elif not (options.columns or options.types or options.sums or options.has_found_title or options.is_table):
            header.check_header_is_no_row(record, self.records_above, first)
        if not self._added_at and not options.rule.count_names(record.cells):
            header.check_first_line(record, first, options)
        self._set_columns(record, () if self._added_at else first)
        if options.has_found_title:
            titles = [
                title.cells for title in self.records_above if not title.text.startswith(options.comment or "sep=")
            ]
            options.rule.note_titles(titles, len(self.columns), f"skip_first = {options.skip_first}")
        self._sampled_count = 0 if self._added_at else max(len(first) - 1, 0)  # the last one may have an open quote
        has_regular_header = not options.row_names and not self._unnamed_count
        self._has_row_names = has_regular_header and header.has_row_names(len(self.columns), first)
        return records

    def _read_part_header(self, record: CsvRecord | None) -> None:
        """Sets the columns of a stored part, without checks if its header is the known `part_header`."""
        known = self.part_header
        if known is not None and known.is_same(record, self._options):
            self.columns = known.columns
            self._reader.width = known.width
            self._unnamed_count = known.unnamed_count
            self._repeated_header = known.repeated_header
            return
        self._set_columns(self._take_header(record))
        if record is not None and self._dialect == self._options.dialect:
            self.part_header = PartHeader(
                text=record.text,
                options=self._options,
                columns=self.columns,
                width=self._reader.width,
                unnamed_count=self._unnamed_count,
                repeated_header=self._repeated_header,
            )

    def _take_header(self, record: CsvRecord | None) -> CsvRecord:
        """Checks the first record as the header, and learns the width and the spacing of the others from it."""
        options = self._stream_options
        if record is None:
            fault = "the file is empty" if options.is_table else "there is no header line"
            raise DecodeError(fault, code="M218", line=self._reader.line or 1)
        header.check_markup(record)
        checked_cells(record)
        if options.spaces_as_header and options.dialect.has_spaces(record.text):
            record = self._reader.skip_spaces(record)
            self._dialect = self._dialect._replace(skip_spaces=True)
        error = late_quote_error(record, self._stream_dialect, options.keeps_spaces, is_header=True)
        if error:
            record = self._stream_dialect.trim_quoted(record)
            if self._stream_dialect.find_late_quote(record.text) is not None:
                raise error
        self.header = record
        self._first_header = None if self._is_part else KnownHeader(record.cells)
        self._reader.width = len(record.cells) + self._lacks_first_name(record)
        if any(
            options.dialect.never_needs_quotes(name, options.null, options.comment) for name in names_of(record) if name
        ):
            self._repeated_header = record.text.rstrip("\r\n")
        return record

    @property
    def _stream_dialect(self) -> CsvDialect:
        """The CSV dialect of the input.

        Only a file of rejected rows that were put back can differ from the declared delimiter.
        """
        return self._dialect._replace(delimiter=self._stream_options.dialect.delimiter)

    def _restore_returned(self, record: CsvRecord) -> CsvRecord:
        """Returns a rejected row that a user has put back as its original file had it, and notes whether it is
        certainly a row.
        """
        if returned_rows.has_added_cells(record, self._added_at):
            self._last_returned_line = record.line
        if self._stream_options.dialect.delimiter != self._dialect.delimiter:
            returned_rows.refuse_late_thousands(record, self._stream_options)
        return returned_rows.restore(
            record, at=self._added_at, saved=self._stream_dialect, options=self._options, columns=self.columns
        )

    def _lacks_first_name(self, record: CsvRecord) -> bool:
        """Returns whether the header has no empty cell for the column of the option `row_names`."""
        return bool(self._options.row_names and record.cells[0].strip())

    def _set_columns(self, record: CsvRecord, first: Sequence[CsvRecord] = ()) -> None:
        """Sets `columns` and `header_text` from the header. `first` has the first records below it."""
        options = self._options
        if self._lacks_first_name(record):  # rejected rows need a header of their own width
            text = f"{self._dialect.delimiter}{' ' * self._dialect.skip_spaces}{record.text}"
            record = CsvRecord(["", *record.cells], text, record.line)
        names = names_of(record)
        self._check_delimiter(names, record)
        if len(names) == 1:
            header.check_title(names[0], first)
        width = record.named_width()
        if width > 1:  # a single name is a title
            names = names[:width]
        names[0] = options.row_names or names[0]
        names = spell_columns(names, options.named)
        self.columns = header.name_columns(names, record, first, options)
        if (lacking := len(self.columns) - len(record.cells)) > 0:
            record = self._with_empty_end(record, len(record.cells), lacking)
            self._reader.width = len(self.columns)
        self._unnamed_count = len(record.cells) - len(self.columns)
        self._known_header = None if self._is_part else KnownHeader(names, options.of_route)
        if self._known_header and first and self._known_header.has_all_used(options.of_route):
            self._watch_nameless_end(record, len(names), first)
        self.header_text = record.text
        if options.has_found_delimiter and not self._is_part:
            self.header_text = file_form.part_header(record.text, names_of(record), options)

    def _watch_nameless_end(self, record: CsvRecord, name_count: int, first: Sequence[CsvRecord]) -> None:
        """Lets rows have values behind the last name of this header, unless the first rows are shorter than the header.

        Among shorter rows, such a value is a sure sign of shifted cells, and makes its row invalid.
        """
        named = self.columns
        if not self._options.columns and not self._unnamed_count:  # behind a single name they are among the columns
            named = named[: record.named_width()]
        are_full = all(row.fault or not name_count <= len(row.cells) < len(record.cells) for row in first)
        if are_full and len(named) < len(record.cells):
            self._has_unused_end = True
            self._nameless_end = NamelessEnd(named, first, self._dialect.delimiter)

    def _with_empty_end(self, record: CsvRecord, width: int, count: int) -> CsvRecord:
        """Returns a copy of a CSV record with only its first `width` cells, followed by `count` empty ones."""
        dialect = self._dialect
        empty = [" " * dialect.skip_spaces] * count
        text = dialect.delimiter.join([*dialect.split_raw(record.text)[:width], *empty])
        return CsvRecord(record.cells[:width] + [""] * count, f"{text}\n", record.line)

    def _check_delimiter(self, names: Sequence[str], record: CsvRecord) -> None:
        """Raises DecodeError when the header is one cell that contains another usual delimiter. Every row would be one
        cell, and no field would be found."""
        dialect = self._dialect
        if (
            len(names) != 1
            or spell_columns(names, self._options.named)[0] in self._options.columns
            or not dialect.quote
        ):
            return
        other = dialect.find_delimiter(names[0])
        if other and unquoted_cells(record.text, dialect)[0]:
            shown = "\\t" if other == "\t" else other
            message = f'the header (line {record.line}) is one column, {names[0][:80]!r}. Write delimiter = "{shown}"'
            raise DecodeError(message, code="M218", line=record.line)

    def _make_row(self, record: CsvRecord) -> Row | BadRow:
        """Converts one record to a row with its nulls and types, or to a BadRow if it is invalid."""
        self.row_count += 1
        if self._known_header:
            texts = record.cells or record.text.split(self._dialect.delimiter)
            self._known_header.check_row(texts, record.line, self.row_count if self._options.header else 0)
        if record.fault:
            return BadRow(record_error(record), record.text, record.line)
        dialect = self._dialect
        if dialect.may_have_late_quote(record.text):
            keeps_spaces = self._options.keeps_spaces
            record = record if keeps_spaces else dialect.trim_quoted(record)
            if quote_error := late_quote_error(record, dialect, keeps_spaces):
                return BadRow(quote_error, record.text, record.line)
        as_read = record
        cells = record.cells
        columns = self.columns
        if len(cells) != len(columns):
            if self._has_unused_end and len(cells) == len(columns) + self._unnamed_count and any(cells[len(columns) :]):
                record = self._with_empty_end(record, len(columns), self._unnamed_count)
            if message := self._length_fault(record):
                return self._bad_row(DecodeError(message, code="M217", line=record.line), record)
            if len(cells) > len(columns) + self._unnamed_count and not (self._is_part or self._options.pad):
                self._long_rows = self._long_rows or LongRows()
                self._long_rows.add(record, self.row_count)
            cells = cells[: len(columns)] + [""] * (len(columns) - len(cells))
        values: dict[str, Any] = dict(zip(columns, cells, strict=True))
        if self._options.null is not None:
            values |= dict.fromkeys(null_columns(record.text, cells, columns, dialect))
        refusal = None
        if self._cell_values.needs_rows:
            try:
                refusal = self._cell_values.convert_row(values, record.line, self.row_count)
            except DecodeError as error:
                return self._bad_row(error, record, values)
            self.refusal = self.refusal or refusal
        if self._options.mark:
            values = with_decimal_mark(values, self._options.mark)
        if self._spellings.may_be_in(record.text):
            self._spellings.check_row(values, cells)
        if ("+" in record.text or "#" in record.text) and LostCells.may_be_in(record.text):
            self._lost_cells.check_row(values, cells, None if self._is_part else self.row_count)
        if self._nameless_end and self._nameless_end.add(as_read, self.row_count):
            return Row(values, record.text, record.line, refusal, as_read.text)
        return Row(values, record.text, record.line, refusal)

    def _bad_row(self, error: DecodeError, record: CsvRecord, values: dict[str, Any] | None = None) -> BadRow:
        return BadRow(row_error(error, record, self._options.foot), record.text, record.line, values)

    def _length_fault(self, record: CsvRecord) -> str:
        """Returns the fault of a row that is not as long as the header, or "" when only empty cells are extra, or when
        missing cells are empty ones (`pad`)."""
        cells = record.cells
        columns = self.columns
        fault = f"line {record.line} has {len(cells)} cells, but there are {len(columns)} columns"
        if len(cells) < len(columns):
            is_cut_off = not record.text.endswith(("\n", "\r"))
            hint = "The file may be cut off" if is_cut_off else 'If last cells can be missing, write short = "pad"'
            return "" if self._options.pad and not is_cut_off else f"{fault}. {hint}"
        if self._has_row_names:
            return f"{fault}. {header.ROW_NAMES_HINT}"
        index = next((index for index in range(len(columns), len(cells)) if cells[index].strip()), None)
        if index is not None and len(cells) == len(columns) + self._unnamed_count:
            return f"line {record.line} has a value in column {index + 1}, which has no name"
        return "" if index is None else fault
