"""Divides a stream into records: lines, or pieces of one width. Each record is decoded alone, so that a wrong byte
spoils only its own record."""

from codecs import BOM_UTF8
from collections.abc import Iterable, Iterator
from functools import partial
from io import TextIOWrapper
from itertools import count
from typing import Final

from msgspec import Struct

from esb import DecodeError, LineEncoding, file_of

_MAX_LINE_BYTES: Final = 1_000_000

RawRecord = tuple[int, bytes, bool]
"""The number and the bytes of a record, and whether a line end follows it."""


class TextForm(Struct, frozen=True):
    """How records are encoded, and the unit of their widths.

    With `counts_bytes` a record is handled as a text with one character for each byte (`to_units`), so that the same
    code cuts and fills both kinds.
    """

    encoding: str
    counts_bytes: bool = False

    @property
    def unit(self) -> str:
        """The unit of widths, for error messages."""
        return "bytes" if self.counts_bytes else "characters"

    def to_units(self, text: str) -> str:
        """Converts a text to one character for each byte if widths count bytes, and else keeps it. Raises
        UnicodeEncodeError.
        """
        return text.encode(self.encoding).decode("latin-1") if self.counts_bytes else text

    def from_units(self, units: str) -> str:
        """Converts the result of `to_units`, or a slice of it, back to text. Raises UnicodeDecodeError when it begins
        or ends within a character.
        """
        return units.encode("latin-1").decode(self.encoding) if self.counts_bytes else units

    def encode(self, units: str) -> bytes:
        """Encodes a text in the form of `to_units` to bytes. Raises UnicodeEncodeError."""
        return units.encode("latin-1" if self.counts_bytes else self.encoding)

    def decode(self, raw: bytes, line: int, letters: LineEncoding) -> str:
        """Decodes a record to text, with one character for each byte if widths count bytes. Raises DecodeError for
        bytes that are not in the encoding.
        """
        try:
            text = raw.decode(self.encoding, "surrogateescape")
        except UnicodeError:
            raise DecodeError(f"line {line} is not {self.encoding}", code="M213", line=line) from None
        if not text.isascii():
            fault = letters.find_fault(text, line)
            if fault:
                raise DecodeError(fault, code="M213", line=line)
        return raw.decode("latin-1") if self.counts_bytes else text


def read_records(chunks: Iterable[bytes], form: TextForm, width: int | None) -> Iterator[RawRecord]:
    """Yields each record. `width` is None for lines; empty ones are skipped.

    Raises DecodeError for an endless line, and for wrong bytes where the end of a record is only known after decoding.
    """
    if width is None and b"\n".decode(form.encoding, "replace") == "\n":
        yield from _read_lines(chunks)
    elif width is not None and (form.counts_bytes or len("ä".encode(form.encoding, "replace")) == 1):
        for number, raw in enumerate(iter(partial(file_of(chunks).read, width), b""), 1):
            yield number, raw, False
    else:
        yield from _read_decoded(chunks, form.encoding, width)


def _read_lines(chunks: Iterable[bytes]) -> Iterator[RawRecord]:
    file = TextIOWrapper(file_of(chunks), "latin-1")  # one character for each byte, and any line end
    number = 0
    while text := file.readline(_MAX_LINE_BYTES + 1):
        number += 1
        if len(text) > _MAX_LINE_BYTES:
            raise _endless_line(number)
        if raw := text.removesuffix("\n").encode("latin-1").removeprefix(BOM_UTF8):
            yield number, raw, text.endswith("\n")


def _read_decoded(chunks: Iterable[bytes], encoding: str, width: int | None) -> Iterator[RawRecord]:
    """Reads records from the decoded text, for encodings in which a byte does not show the end of a line or of a
    character."""
    file = TextIOWrapper(file_of(chunks), encoding, newline="\n")
    for number in count(1):
        try:
            text = file.readline(_MAX_LINE_BYTES + 1) if width is None else file.read(width)
        except UnicodeError as error:
            raise DecodeError(f"not {encoding}: {error}", code="M213", line=number) from None
        if not text:
            return
        if len(text) > _MAX_LINE_BYTES:
            raise _endless_line(number)
        has_end = width is None and text.endswith(("\n", "\r"))
        if width is None:
            text = text.removesuffix("\n").removesuffix("\r")
        if text:
            yield number, text.encode(encoding), has_end


def _endless_line(number: int) -> DecodeError:
    return DecodeError(f"line {number} has over {_MAX_LINE_BYTES} bytes", code="M215", line=number)
