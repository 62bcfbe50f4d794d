"""Separates the last records of a file from its rows, and checks that they are its trailer."""

from collections import Counter, deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final

from esb_plugins.formats.control_totals import check_total
from esb_plugins.formats.fixed.layout import Record
from esb_plugins.formats.fixed.lines import read_line
from esb_plugins.formats.fixed.records import RawRecord, TextForm

from esb import DecodeError, Message, MessageError, Program

_FILLERS: Final = " \t\r\n\0\x1a"


class Foot:
    """Separates the last `size` records of one file from its rows, and checks them. They are in `records` once
    `cut_off` has ended.
    """

    def __init__(self, size: int, layout: Mapping[str, Record], form: TextForm) -> None:
        self._size = size
        self._layout = layout
        self._form = form
        self._rows_by_kind: Counter[str | None] = Counter()
        self._last_row = ""
        self.records: deque[RawRecord] = deque()

    def cut_off(self, records: Iterable[RawRecord]) -> Iterator[RawRecord]:
        """Yields the data records of a fixed-width file, and keeps back the last `size` records as its trailer.

        Raises DecodeError if the file is shorter than its trailer.
        """
        for record in self._without_blank_end(records):
            self.records.append(record)
            if len(self.records) > self._size:
                row = self.records.popleft()
                self._last_row = self._text_of(row)
                self._rows_by_kind[self._kind_of(self._last_row)] += 1
                yield row
        if len(self.records) < self._size:
            raise DecodeError(f"the file has fewer records than foot = {self._size}: is it cut off?", code="M218")

    def check_count(self, program: Program, message: Message, kinds: Sequence[str]) -> None:
        """Checks the row count that the trailer of a file states, as the expression `program` reads it.

        Raises DecodeError unless it is the number of rows of these `kinds`, or without any of all rows.
        """
        try:
            expected = program.evaluate(message)
        except MessageError as error:
            text = f"control total: the foot has no row_count: is the file cut off? {error}"
            raise DecodeError(text, code="M291", place="row_count") from None
        found = sum(count for kind, count in self._rows_by_kind.items() if not kinds or kind in kinds)
        hint = ". The value of row_count is a string, so put int(...) around it" if isinstance(expected, str) else ""
        check_total("rows", expected, found, "row_count", hint)

    def check_is_no_row(self, *, pad: bool) -> None:
        """Raises DecodeError if a record that was cut off as the trailer may be a data row, or the beginning of one."""
        for record in self.records:
            is_row = self._fits_layout(record, pad) if "" in self._layout else self._has_kind_of_row(record)
            if is_row:
                line, _, _ = record
                message = f"line {line} looks like a row, but foot cuts it off: is the foot missing?"
                raise DecodeError(f"{message} If it is the foot, check it with row_count", code="M218", line=line)

    def _has_kind_of_row(self, record: RawRecord) -> bool:
        """Returns whether a record that was cut off as the trailer may be a data row, by its record type.

        A file can end after its first row, so only the last of the layout's unused types can be those of its trailer.
        """
        unused = [kind for kind in self._layout if kind not in self._rows_by_kind]
        return self._kind_of(self._text_of(record)) not in unused[-self._size :]

    def _fits_layout(self, record: RawRecord, pad: bool) -> bool:
        """Whether a supposed trailer record could be a data row of the layout, or a data row that was cut off."""
        line, _, has_end = record
        text = self._text_of(record)
        above = self._last_row if has_end else self._last_row[: len(text)]
        if _has_digits(above) and not _has_digits(text):  # a word such as END, which no count can confirm
            return False
        if not has_end:
            text += self._last_row[len(text) :]
            text = text.ljust(self._layout[""].width, "0")
        try:
            read_line(text, line, self._layout, self._form, pad)
        except DecodeError:
            return False
        return True

    def _without_blank_end(self, records: Iterable[RawRecord]) -> Iterator[RawRecord]:
        blanks: list[RawRecord] = []
        for record in records:
            if self._text_of(record).strip(_FILLERS):
                yield from blanks
                blanks.clear()
                yield record
            else:
                blanks.append(record)

    def _text_of(self, record: RawRecord) -> str:
        """Decodes a record leniently, with one character for each byte if the widths count bytes."""
        _, raw, _ = record
        return raw.decode("latin-1" if self._form.counts_bytes else self._form.encoding, "replace")

    def _kind_of(self, text: str) -> str | None:
        return next((kind for kind, record in self._layout.items() if text.startswith(record.begins)), None)


def _has_digits(text: str) -> bool:
    return any(map(str.isdigit, text))
