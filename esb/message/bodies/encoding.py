"""Decodes text in its declared encoding, and refuses bytes that this encoding would turn into wrong text."""

import codecs
import re
from collections.abc import Iterable, Iterator, Sequence
from functools import lru_cache
from itertools import chain
from typing import Final

from esb.errors import DecodeError, with_hint
from esb.message.bodies.end_mark import without_end_mark

_SIGNATURE_BYTES: Final = 64
_KINDS: Final = (
    (rb"PK\x03\x04.{26}mimetypeapplication/vnd\.oasis", "an OpenDocument file (.ods): save it as CSV"),
    (rb"PK\x03\x04|PK\x05\x06", "an Excel workbook (or a ZIP file): save it as CSV, read it as xlsx, or unpack it"),
    (rb"\xd0\xcf\x11\xe0\xa1\xb1\x1a\xe1", "an old Excel workbook (.xls), or one with a password: save it as CSV"),
    (rb"\x1f\x8b\x08", "packed with gzip: unpack it"),
    (rb"BZh\d1AY&SY|\xfd7zXZ\0|\x28\xb5\x2f\xfd|7z\xbc\xaf\x27\x1c|Rar!\x1a\x07", "a packed file: unpack it"),
    (rb"%PDF-\d", "a PDF document: ask the sender for the data as text"),
    (rb"\x89PNG\r\n|\xff\xd8\xff[\xe0\xe1]", "a picture: ask the sender for the data as text"),
    (rb"PAR1\x15", "a Parquet file: ask the sender for the data as text"),
    (rb"Obj\x01", 'an Avro file: write read = "avro"'),
)
_SIGNATURE: Final = re.compile(b"|".join(b"(%b)" % pattern for pattern, _ in _KINDS), re.DOTALL)

_BYTE_ORDER_MARKS: Final = {
    codecs.BOM_UTF32_LE: "utf-32-le",  # before the mark of UTF-16, which is a prefix of it
    codecs.BOM_UTF32_BE: "utf-32-be",
    codecs.BOM_UTF8: "utf-8",
    codecs.BOM_UTF16_LE: "utf-16-le",
    codecs.BOM_UTF16_BE: "utf-16-be",
}
_ANY_MARK: Final = tuple(_BYTE_ORDER_MARKS)
_WIDE: Final = ("utf-16", "utf-32")
_WIDE_SAMPLE_BYTES: Final = 1024
"""Any document has an ASCII character, and with it a NUL byte, within this many bytes."""
_UNMARKED_UTF_16: Final = re.compile(rb"([^\0]\0){3}|(\0[^\0]){3}")
_WRONG_BYTE: Final = re.compile("[\udc80-\udcff]")
"""The error handler "surrogateescape" keeps a byte that is not in the encoding as such a character."""
_NON_ASCII: Final = re.compile(r"[^\x00-\x7f]")
_WINDOWS_TWINS: Final = {
    "iso8859-1": 1252, "iso8859-2": 1250, "iso8859-5": 1251, "iso8859-6": 1256, "iso8859-7": 1253,
    "iso8859-8": 1255, "iso8859-9": 1254, "iso8859-13": 1257, "iso8859-15": 1252,
}  # fmt: skip
_CONTROL_BYTE: Final = re.compile(rb"[\x80-\x9f]")


def refuse_other_format(start: bytes) -> None:
    """Recognises files that are not text by their first bytes, so that the error can name their type. Raises
    DecodeError when a file that begins with these bytes is a workbook, an archive or the like."""
    found = _SIGNATURE.match(start)
    if found is not None and found.lastindex:
        raise DecodeError(f"this is {_KINDS[found.lastindex - 1][1]}", code="M210", offset=0)


def marked_encoding(start: bytes, declared: str = "") -> str:
    """The encoding of a file that begins with these bytes: that of its byte order mark, and else the declared one.

    The mark wins, because the next user may save the file otherwise. A declared name that fits the mark is kept.
    """
    if not start.startswith(_ANY_MARK):
        return declared
    mark = next(mark for mark in _BYTE_ORDER_MARKS if start.startswith(mark))
    if declared and mark.decode(declared, "replace") in ("", "\ufeff"):
        return declared
    return _BYTE_ORDER_MARKS[mark].removesuffix("-le").removesuffix("-be")


def decode_declared(data: bytes, encoding: str) -> str:
    """The text of a whole file in the encoding of its byte order mark, or else in this one. Raises DecodeError with
    the line and the setting to write."""
    encoding = marked_encoding(data, encoding)
    try:
        return b"".join(as_declared([data], encoding)).decode(encoding)
    except UnicodeError as error:
        raise decoding_error(error, encoding) from None


def decoding_error(error: UnicodeError, encoding: str, line: int = 1) -> DecodeError:
    """Turns the error of a decoder into a DecodeError. `line` is the line in which its bytes began."""
    if not isinstance(error, UnicodeDecodeError) or "BOM" in error.reason:
        return _refusal(line, f"has no byte order mark of {encoding}", f'write encoding = "{encoding}-le"')
    before = error.object[: error.start].decode(encoding, "replace")
    line += before.count("\n")
    if encoding.startswith("utf-8") and not before.isascii():
        return _refusal(line, "is not utf-8, so the file mixes two encodings", "save all of it as UTF-8")
    return _wrong_byte(error.object[error.start], encoding, line)


class LineEncoding:
    """Checks the encoding of a file line by line, so that a wrong byte rejects one row and not the rest of the file.
    Its chunks pass through `watch`; `find_fault` judges each line."""

    def __init__(self, encoding: str) -> None:
        self._encoding = encoding

    def watch(self, chunks: Iterable[bytes]) -> Iterator[bytes]:
        """The chunks as `as_declared` gives them. Raises DecodeError only for a fault of the whole file."""
        return as_declared(chunks, self._encoding, by_line=True)

    def has_fault(self, lines: Sequence[str]) -> bool:
        """Whether `find_fault` may find a fault in one of these lines."""
        try:
            "".join(lines).encode("utf-16")  # finds a `_WRONG_BYTE` many times faster than the pattern
        except UnicodeEncodeError:
            return True
        return _is_single_byte(self._encoding) and any(self.find_fault(line, 0) for line in lines if not line.isascii())

    def find_fault(self, text: str, line: int) -> str:
        """Describes what is wrong with a line that was decoded with "surrogateescape"; "" if nothing is."""
        try:
            if _is_single_byte(self._encoding):
                data = text.encode(self._encoding, "surrogateescape")
                _refuse_utf8(data.decode("utf-8", "surrogateescape"), self._encoding, line)
                _refuse_control_bytes(data, self._encoding, line)
        except DecodeError as error:
            return str(error)
        found = _WRONG_BYTE.search(text)
        return str(_wrong_byte(ord(found[0]) - 0xDC00, self._encoding, line)) if found else ""


def as_declared(chunks: Iterable[bytes], encoding: str, *, by_line: bool = False) -> Iterator[bytes]:
    """Yields the chunks of a text, and checks that they can be in the declared encoding.

    A text with the byte order mark of another encoding is converted. It removes a mark that the decoder would leave in
    the text, and a Ctrl-Z at the end. Raises DecodeError when decoding would give wrong text without an error. With
    `by_line` the caller finds the faults of single lines.
    """
    stream = iter(filter(None, chunks))
    start = b""
    for chunk in stream:
        start += chunk
        if len(start) >= (_WIDE_SAMPLE_BYTES if encoding.startswith(_WIDE) else _SIGNATURE_BYTES):
            break
    refuse_other_format(start)
    mark = next((mark for mark in _BYTE_ORDER_MARKS if start.startswith(mark)), b"")
    if not mark:
        _check_beginning(start, encoding)
    elif (marked := marked_encoding(start, encoding)) != encoding:
        yield from _convert(as_declared(chain([start], stream), marked), marked, encoding)
        return
    while mark and mark.decode(encoding) and start.startswith(mark):
        start = start.removeprefix(mark)
    if by_line and sum(not line.isascii() for line in start.splitlines()) > 1 and _is_single_byte(encoding):
        _refuse_utf8(codecs.utf_8_decode(start, "surrogateescape")[0], encoding, 1)
    whole = without_end_mark(chain([start], stream), _BYTE_ORDER_MARKS.get(mark, encoding))
    yield from _check_single_bytes(whole, encoding) if _is_single_byte(encoding) and not by_line else whole


def _convert(chunks: Iterable[bytes], marked: str, declared: str) -> Iterator[bytes]:
    """Converts a text from the encoding of its byte order mark to the declared one. Raises DecodeError."""
    encoder = codecs.getincrementalencoder(declared)()
    line = 1
    try:
        for text in codecs.iterdecode(chunks, marked):
            yield encoder.encode(text)
            line += text.count("\n")
    except UnicodeEncodeError as error:
        line += error.object.count("\n", 0, error.start)
        raise _other_encoding(marked, declared, line, "it has a letter that this encoding lacks") from None
    except UnicodeError as error:
        raise decoding_error(error, marked, line) from None


def _check_beginning(start: bytes, encoding: str) -> None:
    """Raises DecodeError when the NUL bytes of a text without a byte order mark contradict the encoding."""
    if encoding.startswith(_WIDE):
        if start and b"\0" not in start:
            raise _other_encoding("utf-8", encoding, 1, "each character has one byte")
    elif _UNMARKED_UTF_16.match(start):
        raise _other_encoding("utf-16-le" if start[0] else "utf-16-be", encoding, 1, "every second byte is NUL")


def _check_single_bytes(chunks: Iterable[bytes], encoding: str) -> Iterator[bytes]:
    """Passes on chunks in a single-byte encoding. The first one beyond ASCII shows whether they are UTF-8."""
    decoder = codecs.getincrementaldecoder("utf-8")("surrogateescape")
    text = ""
    line = 1
    for chunk in chunks:
        if text.isascii():
            text = decoder.decode(chunk)
            _refuse_utf8(text, encoding, line)
        _refuse_control_bytes(chunk, encoding, line)
        line += chunk.count(b"\n")
        yield chunk


def _refuse_utf8(text: str, encoding: str, line: int) -> None:
    """Raises DecodeError when bytes, read as UTF-8, are a valid text with a letter of the single-byte encoding."""
    if text.isascii() or _WRONG_BYTE.search(text):
        return
    for found in _NON_ASCII.finditer(text):
        if found[0].encode(encoding, "ignore"):
            reason = f'"{found[0]}" would be read as "{found[0].encode().decode(encoding, "replace")}"'
            raise _other_encoding("utf-8", encoding, line + text.count("\n", 0, found.start()), reason)


def _refuse_control_bytes(data: bytes, encoding: str, line: int) -> None:
    """Raises DecodeError for a byte that is invisible in ISO 8859, and a letter in the encodings of Windows."""
    found = _CONTROL_BYTE.search(data) if encoding in _WINDOWS_TWINS else None
    if found:
        raise _wrong_byte(found[0][0], encoding, line + data.count(b"\n", 0, found.start()))


@lru_cache(maxsize=64)
def _is_single_byte(encoding: str) -> bool:
    """Whether the encoding has one byte for each character and agrees with ASCII."""
    return b"a".decode(encoding, "replace") == "a" and len(b"\xc3\xbc".decode(encoding, "replace")) == 2


def _wrong_byte(byte: int, encoding: str, line: int) -> DecodeError:
    windows = f"windows-{_WINDOWS_TWINS.get(encoding, 1252)}"
    letter = bytes([byte]).decode(windows, "ignore")
    example = f'. If this byte means "{letter}", write encoding = "{windows}"' if letter.strip() else ""
    return _refusal(line, f"is not {encoding} (byte 0x{byte:02X})", f"set encoding to that of the file{example}")


def _other_encoding(actual: str, encoding: str, line: int, reason: str) -> DecodeError:
    return _refusal(line, f"is {actual}, and {encoding} is declared: {reason}", f'write encoding = "{actual}"')


def _refusal(line: int, fault: str, hint: str) -> DecodeError:
    return DecodeError(with_hint(f"line {line} {fault}", hint), code="M213", line=line)
