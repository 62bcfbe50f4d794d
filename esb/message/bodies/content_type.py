"""Interprets a Content-Type and its charset, for requests, responses and queues alike. Pure functions."""

import codecs
import re
from collections.abc import Callable, Iterable, Iterator
from itertools import chain
from typing import Final

from msgspec import Struct

from esb.errors import DecodeError, with_hint
from esb.message.bodies.encoding import marked_encoding
from esb.message.caches import sized_cache

_PARAMETER: Final = re.compile(r';\s*([^\s=;]+)\s*=\s*("[^"]*"|[^;]*)')
_FORMAT: Final = re.compile(r"[/+.-](json|xml|csv|yaml)(?:-rpc|-[\d.]+)?$")
_DECLARATION: Final = re.compile(rb"""(\s*<\?xml\s[^>]{0,200}?\bencoding\s*=\s*["'])([\w.:-]{1,40})""")
_NO_CHARSETS: Final = ("idna", "punycode", "unicode-escape", "raw-unicode-escape", "charmap")
"""Text codecs of Python that are no character sets."""
_REGISTERED_NAMES: Final = (
    ("cp125", "windows-125"),
    ("iso8859", "iso-8859"),
    ("iso2022_", "iso-2022-"),
    ("-le", "le"),
    ("-be", "be"),
    ("euc_", "euc-"),
    ("mac-roman", "macintosh"),
    ("ascii", "us-ascii"),
)
"""Parts of Python's names of encodings, and the same parts of their IANA names."""
_WIDE: Final = ("utf-16", "utf-32")
_MARKS: Final = (
    (codecs.BOM_UTF8, "utf-8"),
    ((codecs.BOM_UTF32_LE, codecs.BOM_UTF32_BE), "utf-32"),
    ((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE), "utf-16"),
)


class ContentType(Struct, frozen=True):
    """A parsed Content-Type."""

    name: str
    """The type in lower case, without parameters."""
    format: str
    """One of "json", "xml", "csv", "yaml", or ""."""
    charset: str
    """The parameter as written."""
    encoding: str
    """The name of the charset in Python; "" if it is unknown."""
    without_charset: str
    """The whole header without that parameter."""

    @staticmethod
    @sized_cache(256)
    def parse(text: str) -> ContentType:
        """Reads a header. Any text is accepted."""
        name = text.partition(";")[0].strip().lower()
        format = _FORMAT.search(name)
        found = next((item for item in _PARAMETER.finditer(text) if item[1].lower() == "charset"), None)
        charset = "" if found is None else found[2].strip(" \t\"'")
        rest = text if found is None else text[: found.start()] + text[found.end() :]
        return ContentType(name, "" if format is None else format[1], charset, _encoding_named(charset), rest)

    @property
    def is_wide(self) -> bool:
        """Whether the charset is UTF-16 or UTF-32."""
        return self.encoding.startswith(_WIDE)

    def check_charset(self, chunks: Iterable[bytes]) -> None:
        """Raises DecodeError when a text contradicts this charset, and names the `encoding` to write. A byte order
        mark comes before the charset (RFC 7303, 3.2)."""
        stream = iter(chunks)
        first = next(stream, b"")
        if not self.encoding or not first or marked_encoding(first):
            return
        whole = chain([first], stream)
        if self.is_wide:
            if b"\0" not in first:
                raise self._contradiction(1, _encoding_without_nul(first))
            if self.encoding in _WIDE and first[0]:  # without a mark it is big-endian (RFC 2781, 4.3)
                raise self._contradiction(1, f"{self.encoding}-le")
            return
        own = _encoding_without_nul(first)
        if self.encoding == own == "utf-8":
            return  # the codec finds a wrong byte, and can reject a single row for it
        line, is_utf_8 = _first_beyond_ascii(whole)
        if line and is_utf_8 and self.encoding != "utf-8":
            raise self._contradiction(line, "utf-8")
        if line and not is_utf_8 and self.encoding in ("utf-8", "ascii") and own != "utf-8":
            raise self._contradiction(line, own)

    def _contradiction(self, line: int, encoding: str) -> DecodeError:
        fault = f"line {line} is {encoding}, and the charset of the message is {self.charset}"
        hint = f'write encoding = "{encoding}" in the read step, or correct the Content-Type'
        return DecodeError(with_hint(fault, hint), code="M213", line=line)

    def to_utf_8(self, body: bytes) -> bytes:
        """Converts a body from the charset of this header to UTF-8, so that a codec reads it correctly without the
        header.

        A body with a correct XML declaration is left as it is. Raises DecodeError when the body is not in the charset.
        """
        if not self.encoding or (self.encoding == "utf-8" and not _DECLARATION.match(body)):
            return body
        return b"".join(self.chunks_to_utf_8(lambda: (body,)))

    def chunks_to_utf_8(self, read: Callable[[], Iterable[bytes]]) -> Iterable[bytes]:
        """Like `to_utf_8`, for a large text. Each call of `read` returns the text from its beginning."""
        encoding = self._encoding_to_convert(iter(read())) if self.encoding else ""
        return _convert(read(), encoding) if encoding else read()

    def _encoding_to_convert(self, chunks: Iterator[bytes]) -> str:
        """Returns the encoding of a text, or "" if the text needs no conversion.

        A byte order mark comes first, then the charset, then the XML declaration (RFC 7303, 3.2). The charset does not
        count where the bytes disprove it, because a response or a stored delivery has no `encoding` to correct it. A
        reader that has one calls `check_charset` first.
        """
        first = next(chunks, b"")
        if marked := next((name for marks, name in _MARKS if first.startswith(marks)), ""):
            return "" if marked == "utf-8" or first[:8].decode(marked, "ignore").startswith("<") else marked
        if self.is_wide and b"\0" in first:
            return self.encoding + ("" if self.encoding not in _WIDE else "-le" if first[0] else "-be")
        found = _DECLARATION.match(first)
        own = "utf-8" if found is None else _encoding_named(found[2].decode())
        if own == self.encoding and not self.is_wide:
            return ""
        if self.encoding.startswith("iso2022"):  # its bytes look like ASCII
            return self.encoding
        if seen := ascii_or_utf_8(chain([first], chunks)):
            is_readable = own == "utf-8" or (seen == "ascii" and own and not own.startswith(_WIDE))
            return "" if is_readable else "utf-8"
        if self.is_wide or self.encoding in ("utf-8", "ascii"):
            return ""
        encoding = "cp1252" if self.encoding == "iso8859-1" else self.encoding  # as browsers read it
        return "" if encoding == own else encoding


def is_json(media_type: str) -> bool:
    """Whether a media type is `application/json`, with any charset."""
    return ContentType.parse(media_type).name == "application/json"


def with_charset(media_type: str, encoding: str | None) -> str:
    """Returns the media type for bytes in this encoding; the same one if the encoding is unknown.

    UTF-8 is named only in place of another charset, because receivers assume it, and some compare the whole header.
    """
    if not encoding:
        return media_type
    media = ContentType.parse(media_type)
    encoding = encoding.removesuffix("-sig")
    if encoding == (media.encoding or "utf-8"):
        return media_type
    for ours, registered in _REGISTERED_NAMES:
        encoding = encoding.replace(ours, registered)
    return f"{media.without_charset}; charset={encoding}"


def _encoding_named(charset: str) -> str:
    try:
        "a".encode(charset)  # refuses codecs such as zlib
        name = codecs.lookup(charset).name
    except LookupError, ValueError:
        return ""
    return "" if name in _NO_CHARSETS else name


def _encoding_without_nul(start: bytes) -> str:
    """The encoding of the XML declaration of a text without NUL bytes, or else UTF-8."""
    found = _DECLARATION.match(start)
    declared = "" if found is None else _encoding_named(found[2].decode())
    return declared if declared and not declared.startswith(_WIDE) else "utf-8"


def _first_beyond_ascii(chunks: Iterable[bytes]) -> tuple[int, bool]:
    """Returns the line of the first byte beyond ASCII, or 0, and whether the text is UTF-8 there."""
    stream = iter(chunks)
    line = 1
    for chunk in stream:
        if not chunk.isascii():
            before = chunk.decode("ascii", "replace").partition("\ufffd")[0]
            return line + before.count("\n"), ascii_or_utf_8(chain([chunk], stream)) == "utf-8"
        line += chunk.count(b"\n")
    return 0, False


def ascii_or_utf_8(chunks: Iterable[bytes]) -> str:
    """Returns "ascii" or "utf-8" if the chunks are in that encoding, and else "".

    The first chunk with a character beyond ASCII decides: a text in another encoding is hardly ever valid UTF-8.
    """
    decoder = codecs.getincrementaldecoder("utf-8")()
    try:
        if not all(decoder.decode(chunk).isascii() for chunk in chunks):
            return "utf-8"
        decoder.decode(b"", final=True)
    except UnicodeDecodeError:
        return ""
    return "ascii"


def _convert(chunks: Iterable[bytes], encoding: str) -> Iterator[bytes]:
    """Converts chunks from an encoding to UTF-8, and corrects their XML declaration. Raises DecodeError."""
    line = 1
    try:
        for number, text in enumerate(codecs.iterdecode(chunks, encoding)):
            chunk = text.encode()
            found = None if number else _DECLARATION.match(chunk)
            yield chunk if found is None else found[1] + b"UTF-8" + chunk[found.end() :]
            line += text.count("\n")
    except UnicodeError as error:
        line += error.object.count(b"\n", 0, error.start) if isinstance(error, UnicodeDecodeError) else 0
        advice = "Correct the Content-Type, or write encoding in the read step"
        message = f"line {line} is not {encoding}, the charset of the message. {advice}"
        raise DecodeError(message, code="M213", line=line) from None
