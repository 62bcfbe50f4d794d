"""Joins the lines of several bodies to one file or batch, so that CSV stays one table."""

import codecs
from typing import ClassVar, Final

from esb.errors import Rejected
from esb.message.bodies.body_lines import EXTENDS_ASCII, BodyLines, CsvLines, mark_and_encoding, read_first_line
from esb.message.bodies.content_type import ascii_or_utf_8
from esb.message.csv.csv_reader import CsvDialect
from esb.message.csv.joined_tables import TableHeader, find_places, rewrite_rows

_OTHER_ENCODING: Final = "has another encoding than this message"


class JoinedLines:
    """A file or a batch that takes the `BodyLines` of one delivery after the other.

    `begin` and `end` are the first and the last `SAMPLE_BYTES` that it has already. Only they decide how lines are
    added, because a person or another program may have written them. `name` begins the text of an error.
    """

    SAMPLE_BYTES: ClassVar[int] = BodyLines.HEADER_BYTES

    def __init__(self, name: str, begin: bytes = b"", end: bytes = b"") -> None:
        self._name = name
        self._start_with(begin, end)

    def _start_with(self, begin: bytes, end: bytes) -> None:
        self._begin = begin
        self._end = end
        self._mark, self._encoding = mark_and_encoding(begin)
        self._headers: dict[tuple[CsvDialect, str], TableHeader] = {}
        self._letters: str | None = None
        self._has_added = False

    @property
    def is_blank(self) -> bool:
        """Whether there is nothing but a byte order mark and white space, as in a file that a person has emptied."""
        text = self._begin[self._mark :].decode(self._encoding, "replace")
        return len(self._begin) < self.SAMPLE_BYTES and not text.strip(" \t\r\n")

    def add(self, lines: BodyLines) -> bytes:
        """Returns the bytes to append for these lines. Raises Rejected if they would be misread here."""
        if not self._begin:
            self._start_with(lines.data[: self.SAMPLE_BYTES], lines.data[-self.SAMPLE_BYTES :])
            return lines.data
        try:
            data = self._plain_lines(lines) if lines.csv is None else self._rows(lines, lines.csv)
        except ValueError as error:
            raise Rejected(f"{self._name} {error}", code="D473") from None
        if data and not self._has_added:
            self._has_added = True
            return self._missing_line_end(lines.csv) + data
        return data

    def _plain_lines(self, lines: BodyLines) -> bytes:
        """Returns lines that are not known to be CSV, without their head. Raises ValueError."""
        head = lines.data[: min(lines.head, self.SAMPLE_BYTES)]
        if head != codecs.BOM_UTF8 and not self._begin.startswith(head):
            raise ValueError("begins with another header than this message. Move the file away")
        if self._mark and self._encoding != mark_and_encoding(lines.data)[1]:
            raise ValueError(f"{_OTHER_ENCODING}. Move the file away")
        if lines.possible_header and lines.possible_header == read_first_line(self._begin):
            cure = "Read and write it as CSV in the route, with header = false and columns if that line is a row"
            raise ValueError(f"begins with the same line as this message, which may be a header. {cure}")
        return lines.data[lines.head :]

    def _rows(self, lines: BodyLines, csv: CsvLines) -> bytes:
        """Returns the rows of CSV in the columns, with the line end and in the encoding of the file.

        Raises ValueError.
        """
        rows = lines.data[csv.rows_at :]
        if not rows:
            return b""
        encoding = self._encoding_for(csv)
        header = self._header_for(csv)
        newline = header.newline or csv.header.newline
        try:
            letters = self._letters_with(lines.data, csv)
            has_other_spaces = csv.dialect.skip_spaces and header.text != csv.header.text
            is_moved = csv.has_header and (header.names != csv.header.names or has_other_spaces)
            if is_moved or (newline, encoding) != (csv.header.newline, csv.encoding):
                places = find_places(csv.header.names, header.names) if is_moved else None
                errors = "surrogateescape" if encoding == csv.encoding else "strict"
                text = rewrite_rows(rows.decode(csv.encoding, errors), csv.dialect, places, newline)
                rows = text.encode(encoding, errors)
        except ValueError as error:
            problem = _OTHER_ENCODING if isinstance(error, UnicodeError) else str(error)
            raise ValueError(f"{problem}. Correct the file or the write step, or move the file away") from None
        self._letters = letters
        return rows

    def _encoding_for(self, csv: CsvLines) -> str:
        """Returns the encoding that the file shows by its first bytes, or else the encoding of the rows."""
        if self._encoding != EXTENDS_ASCII:
            return self._encoding
        return "utf-8" if self._mark or csv.is_wide else csv.encoding

    def _header_for(self, csv: CsvLines) -> TableHeader:
        """Returns the header of the file, read in the dialect of these rows."""
        encoding = self._encoding_for(csv)
        key = (csv.dialect, encoding)
        if key not in self._headers:
            self._headers[key] = TableHeader.read(self._begin[self._mark :].decode(encoding, "replace"), csv.dialect)
        return self._headers[key]

    def _letters_with(self, data: bytes, csv: CsvLines) -> str | None:
        """Finds out whether the file is ASCII, UTF-8 or neither once this data is added.

        Returns the result of `ascii_or_utf_8`, or None as long as it does not matter.

        Raises UnicodeError if a file without a byte order mark would mix UTF-8 with another encoding.
        """
        if self._mark or self._encoding != EXTENDS_ASCII or data.isascii():
            return self._letters
        added = "utf-8" if csv.is_wide else ascii_or_utf_8([data])
        present = self._letters
        if present is None:
            whole_lines = self._begin.rpartition(b"\n")[0] + self._end.partition(b"\n")[2]
            present = ascii_or_utf_8([whole_lines])
        if present not in ("ascii", added):
            raise UnicodeError
        return added

    def _missing_line_end(self, csv: CsvLines | None) -> bytes:
        """Returns the line end that the last line lacks, or b""."""
        encoding = self._encoding if csv is None else self._encoding_for(csv)
        is_ended = self._end.endswith(("\n".encode(encoding), "\r".encode(encoding)))
        if is_ended or len(self._begin) == self._mark:
            return b""
        newline = "\n" if csv is None else self._header_for(csv).newline or csv.header.newline
        return newline.encode(encoding)
