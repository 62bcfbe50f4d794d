"""Joins bodies as lines, by their format: for a file with `append`, and for a batch with `as = "lines"`."""

from __future__ import annotations

import codecs
import re
from contextlib import suppress
from typing import ClassVar, Final

import msgspec
from msgspec import Struct

from esb.message.bodies.content_type import ContentType
from esb.message.bodies.encoding import marked_encoding
from esb.message.delivery_guesses import call_before_sending
from esb.message.guesses import note_guess
from esb.message.message import Delivery

_MARKS: Final = (
    (codecs.BOM_UTF8, "latin-1"),
    (codecs.BOM_UTF32_LE, "utf-32-le"),  # begins with the mark of UTF-16
    (codecs.BOM_UTF32_BE, "utf-32-be"),
    (codecs.BOM_UTF16_LE, "utf-16-le"),
    (codecs.BOM_UTF16_BE, "utf-16-be"),
)
"""Latin-1 stands for all encodings that extend ASCII, because it gives each byte back."""
_ZERO_BYTES: Final[dict[tuple[bool, ...], str]] = {
    (False, True, True, True): "utf-32-le",
    (True, True, True, False): "utf-32-be",
    (False, True, False, True): "utf-16-le",
    (True, False, True, False): "utf-16-be",
}
"""The zero bytes of two or one letters of ASCII, by encoding (RFC 4627, 3)."""
_HEADER: Final = re.compile(r'((?:sep=.\r?\n)?(?:(?<![^,;\t|\n])(?:"[^"]*")+|[^\r\n])+)(\r\n?|\n|)')
_UNTYPED: Final = ("", "application/octet-stream", "application/x-www-form-urlencoded")
"""The media types that say nothing about a body. The last one is the default of curl."""
_EACH: Final = 'write header = "each" in a write of CSV if each message needs its own header'


class BodyLines(Struct, frozen=True):
    """The body of one delivery, prepared as lines that can be appended to a file or joined into a batch.

    The first `head` bytes of `data` are written only at the beginning of a file. The first `header` bytes are a CSV
    header, which is left out if the file has the same header. Without `is_certain` these bytes may be a row, and stay.
    """

    HEADER_BYTES: ClassVar[int] = 65_536
    """The length of the beginning of a file in which its header is searched."""

    delivery_id: str
    data: bytes
    head: int = 0
    header: int = 0
    is_certain: bool = False
    delivery: Delivery | None = None

    @classmethod
    def of(cls, delivery: Delivery, body: bytes) -> BodyLines:
        """Prepares the body of a delivery for appending: ends its last line, and puts a JSON document on one line."""
        if delivery.head:
            return cls(delivery.id, _with_line_end(body, ("\n", "\r")), delivery.head)
        media = ContentType.parse(delivery.media_type)
        mark, encoding = _mark_and_encoding(body)
        if b"\n" in body[:-1] and (media.format == "json" or media.name in _UNTYPED):
            body = body[:mark] + _on_one_line(body[mark:], encoding, is_indented=delivery.joining == "indented")
        data = _with_line_end(body, ("\n",))
        is_certain = delivery.joining == "header"
        names = (delivery.values.get("name", ""), delivery.headers.get("x-file-name", ""))
        may_be_csv = not delivery.joining and (media.format == "csv" or any(".csv" in it.lower() for it in names))
        header = _find_header(data)[0] if is_certain or may_be_csv else 0
        return cls(delivery.id, data, head=mark, header=header, is_certain=is_certain, delivery=delivery)

    @property
    def count(self) -> int:
        """The number of lines without the header."""
        return max(self.data.count(b"\n", self.header if self.is_certain else self.head), 1)

    def fits(self, begin: bytes) -> bool:
        """Whether these lines are known to be CSV, with the same header and encoding as the file that starts with
        `begin`.
        """
        if begin and marked_encoding(begin).removeprefix("utf-8") != marked_encoding(self.data).removeprefix("utf-8"):
            return False
        return self.is_certain and (not begin or _find_header(begin)[1] == _find_header(self.data)[1])

    def behind(self, begin: bytes, *, is_mixed: bool = False) -> bytes:
        """Returns the bytes to append to a file that starts with `begin`, without a header that the file has already.

        A file that `is_mixed` may have several headers. The header then stays, or the rows could end up under the wrong
        one. Raises Rejected if the header would be repeated and the route has `strict`.
        """
        if not begin:
            return self.data
        if self.header and not is_mixed and self.fits(begin):
            return self.data[self.header :]
        if self.header and self.delivery is not None:
            call_before_sending([self.delivery], self._note_repeated_header, begin)
        elif self.header:
            self._note_repeated_header(begin)
        return self.data[self.head :]

    def _note_repeated_header(self, begin: bytes) -> None:
        if self.is_certain:
            remedy = f"give the write its columns and move the file away, or {_EACH}"
            note_guess("messages repeat their header in a file that may have different columns", remedy, is_notice=True)
        elif self.header < len(self.data) and _find_header(begin)[1] == _find_header(self.data)[1]:
            remedy = f"read the body as CSV, and leave header = true out of its write. Or {_EACH}"
            note_guess("the first line of a CSV file is repeated with each message", remedy, is_notice=True)


def _mark_and_encoding(body: bytes) -> tuple[int, str]:
    """The length of the byte order mark, and the encoding."""
    for mark, name in _MARKS:
        if body.startswith(mark):
            return len(mark), name
    found = _ZERO_BYTES.get(tuple([byte == 0 for byte in body[:4]]))
    return 0, found or ("utf-16-le" if len(body) % 2 == 0 and body.endswith(b"\n\0") else "latin-1")


def _with_line_end(body: bytes, ends: tuple[str, ...]) -> bytes:
    encoding = _mark_and_encoding(body)[1]
    return body if body.endswith(tuple([end.encode(encoding) for end in ends])) else body + "\n".encode(encoding)


def _on_one_line(body: bytes, encoding: str, *, is_indented: bool) -> bytes:
    """Returns a JSON document without its line breaks.

    Any other body is returned unchanged, and so is JSON that a write step has indented.
    """
    with suppress(ValueError, RecursionError, msgspec.DecodeError):
        if "\n" in (text := body.decode(encoding).strip(" \t\r\n")):
            line = msgspec.json.format(text, indent=-1)
            if not is_indented:
                return line.encode(encoding)
            note_guess("an indented message takes several lines", "remove indent from its write", is_information=True)
    return body


def _find_header(data: bytes) -> tuple[int, str]:
    """The end of the first record of CSV, and its text without byte order mark and line end."""
    mark, encoding = _mark_and_encoding(data)
    found = _HEADER.match(data[mark : BodyLines.HEADER_BYTES].decode(encoding, "replace"))
    return (0, "") if found is None or not found[2] else (mark + len(found[0].encode(encoding)), found[1])
