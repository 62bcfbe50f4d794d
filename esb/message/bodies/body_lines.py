"""Prepares bodies as lines, by their format: for a file with `append`, and for a batch with `as = "lines"`."""

import codecs
from contextlib import suppress
from typing import ClassVar, Final

import msgspec
from msgspec import Struct

from esb.message.bodies.content_type import ContentType, ascii_or_utf_8
from esb.message.csv.csv_reader import CsvDialect
from esb.message.csv.joined_tables import TableHeader
from esb.message.message import Delivery

EXTENDS_ASCII: Final = "latin-1"
"""Latin-1 stands for all encodings that extend ASCII, because it gives each byte back."""
_MARKS: Final = (
    (codecs.BOM_UTF8, EXTENDS_ASCII),
    (codecs.BOM_UTF32_LE, "utf-32-le"),  # begins with the mark of UTF-16
    (codecs.BOM_UTF32_BE, "utf-32-be"),
    (codecs.BOM_UTF16_LE, "utf-16-le"),
    (codecs.BOM_UTF16_BE, "utf-16-be"),
)
_ZERO_BYTES: Final[dict[tuple[bool, ...], str]] = {
    (False, True, True, True): "utf-32-le",
    (True, True, True, False): "utf-32-be",
    (False, True, False, True): "utf-16-le",
    (True, False, True, False): "utf-16-be",
}
"""The zero bytes of two or one letters of ASCII, by encoding (RFC 4627, 3)."""
_UNTYPED: Final = ("", "application/octet-stream", "application/x-www-form-urlencoded")
"""The media types that say nothing about a body. The last one is the default of curl."""


class CsvLines(Struct, frozen=True):
    """The form of lines that are known to be CSV. Their rows begin at the byte `rows_at`.

    Without `has_header`, `header` is their first row.
    """

    dialect: CsvDialect
    encoding: str
    header: TableHeader
    has_header: bool
    rows_at: int

    @property
    def is_wide(self) -> bool:
        """Whether the encoding is UTF-16 or UTF-32."""
        return self.encoding.startswith(("utf-16", "utf-32"))


class BodyLines(Struct, frozen=True):
    """The body of one delivery, prepared as lines that `JoinedLines` can append to a file or join into a batch.

    The first `head` bytes of `data` are written only at the beginning of a file. `possible_header` is the first of
    several lines that only their name or media type calls CSV.
    """

    HEADER_BYTES: ClassVar[int] = 65_536
    """The length of the beginning of a file in which its header is searched."""

    delivery_id: str
    data: bytes
    head: int = 0
    csv: CsvLines | None = None
    possible_header: str = ""

    @classmethod
    def of(cls, delivery: Delivery, body: bytes) -> BodyLines:
        """Prepares the body of a delivery for appending: ends its last line, and puts a JSON document on one line."""
        media = ContentType.parse(delivery.media_type)
        if delivery.joining in ("header", "rows") or (delivery.head and media.format == "csv"):
            return cls._of_csv(delivery, body, media)
        mark, encoding = mark_and_encoding(body)
        if delivery.head:
            return cls(delivery.id, _with_line_end(body, encoding, ("\n", "\r")), delivery.head)
        if b"\n" in body[:-1] and (media.format == "json" or media.name in _UNTYPED):
            body = body[:mark] + _on_one_line(body[mark:], encoding, is_indented=delivery.joining == "indented")
        data = _with_line_end(body, encoding, ("\n",))
        if delivery.joining != "unknown":
            return cls(delivery.id, data, mark)
        names = (delivery.values.get("name", ""), delivery.headers.get("x-file-name", ""))
        may_be_csv = media.format == "csv" or any(".csv" in it.lower() for it in names)
        has_rows = may_be_csv and data.count(b"\n") > 1
        return cls(delivery.id, data, head=mark, possible_header=read_first_line(data) if has_rows else "")

    @classmethod
    def _of_csv(cls, delivery: Delivery, body: bytes, media: ContentType) -> BodyLines:
        mark, encoding = mark_and_encoding(body)
        if encoding == EXTENDS_ASCII:
            is_utf_8 = media.is_wide or not media.encoding or ascii_or_utf_8([body]) == "utf-8"
            encoding = "utf-8" if is_utf_8 else media.encoding
        errors = "replace" if encoding.startswith(("utf-16", "utf-32")) else "surrogateescape"
        header = TableHeader.read(body[mark : cls.HEADER_BYTES].decode(encoding, errors), delivery.dialect)
        data = _with_line_end(body, encoding, (header.newline or "\n", "\n", "\r")) if body else b""
        if data and not header.newline:
            header = TableHeader(header.names, f"{header.text}\n", "\n")
        has_header = delivery.joining != "rows"
        rows_at = mark + len(header.text.encode(encoding, errors)) if has_header else mark
        csv = CsvLines(delivery.dialect, encoding, header, has_header, rows_at)
        return cls(delivery.id, data, head=delivery.head or mark, csv=csv)

    @property
    def has_header(self) -> bool:
        """Whether the lines are known to begin with a CSV header."""
        return self.csv is not None and self.csv.has_header

    @property
    def count(self) -> int:
        """The number of lines without the header."""
        return max(self.data.count(b"\n", self.head if self.csv is None else self.csv.rows_at), 1)


def mark_and_encoding(body: bytes) -> tuple[int, str]:
    """The length of the byte order mark, and the encoding."""
    if body[:4].isascii() and 0 not in body[:4] and not body.endswith(b"\0"):
        return 0, EXTENDS_ASCII
    for mark, name in _MARKS:
        if body.startswith(mark):
            return len(mark), name
    found = _ZERO_BYTES.get(tuple([byte == 0 for byte in body[:4]]))
    return 0, found or ("utf-16-le" if len(body) % 2 == 0 and body.endswith(b"\n\0") else EXTENDS_ASCII)


def _with_line_end(body: bytes, encoding: str, ends: tuple[str, ...]) -> bytes:
    """Returns the body with the first of these line ends, unless it has one of them."""
    for end in ends:
        if body.endswith(end.encode(encoding)):
            return body
    return body + ends[0].encode(encoding)


def _on_one_line(body: bytes, encoding: str, *, is_indented: bool) -> bytes:
    """Returns a JSON document without its line breaks.

    Any other body is returned unchanged, and so is JSON that a write step has indented.
    """
    with suppress(ValueError, RecursionError, msgspec.DecodeError):
        if "\n" in (text := body.decode(encoding).strip(" \t\r\n")):
            line = msgspec.json.format(text, indent=-1)
            if not is_indented:
                return line.encode(encoding)
    return body


def read_first_line(data: bytes) -> str:
    """The first line, without byte order mark and line end."""
    mark, encoding = mark_and_encoding(data)
    return data[mark : BodyLines.HEADER_BYTES].decode(encoding, "replace").partition("\n")[0].rstrip("\r")
