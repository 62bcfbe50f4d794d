"""Checks bytes against their declared encoding, as far as the bytes themselves show it."""

from __future__ import annotations

import codecs
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import lru_cache
from itertools import chain
from typing import Final

from esb.errors import DecodeError, with_hint
from esb.message.bodies.encoding_advice import advise_encoding, is_plausible

SIGNATURE_BYTES: Final = 64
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

_MIXED: Final = "Other characters are UTF-8, so the file mixes two encodings. Save it as UTF-8"
_WRONG_BYTE: Final = re.compile("[\udc80-\udcff]")
"""The error handler "surrogateescape" keeps a byte that is not in the encoding as such a character."""

_BYTE_ORDER_MARKS: Final = {
    codecs.BOM_UTF32_LE: "utf-32",  # before the mark of UTF-16, which is a prefix of it
    codecs.BOM_UTF32_BE: "utf-32",
    codecs.BOM_UTF8: "utf-8",
    codecs.BOM_UTF16_LE: "utf-16",
    codecs.BOM_UTF16_BE: "utf-16",
}
_WIDE_ENCODINGS: Final = ("utf-16-", "utf-32-")
"""Encodings that have a NUL byte in each ASCII character and no byte order mark."""
_WIDE_SAMPLE_BYTES: Final = 1024
"""Any document has an ASCII character within this many bytes."""
_NON_ASCII: Final = re.compile(r"[^\x00-\x7f]")
_END_MARK: Final = b"\x1a"
"""Ctrl-Z. Programs of DOS times end a text with it."""
_WIDE_END_MARKS: Final[Mapping[bytes | str, bytes]] = {
    codecs.BOM_UTF16_LE: b"\x1a\0",
    "utf-16-le": b"\x1a\0",
    codecs.BOM_UTF16_BE: b"\0\x1a",
    "utf-16-be": b"\0\x1a",
}
"""Ctrl-Z in UTF-16, by byte order mark and by encoding."""
_BLANKS_AT_END: Final = b"\x1a\r\n \0"
_MAX_END_BYTES: Final = 65_536
_CONTROL_CHARACTER: Final = re.compile("[\x80-\x9f]")
_CONTROL_BYTES: Final = bytes(range(0x80, 0xA0))
"""Bytes that are invisible control characters in ISO-8859, and letters in the encodings of Windows."""
_WINDOWS_ENCODINGS: Final = {
    "iso8859-1": "1252",
    "iso8859-15": "1252",
    "iso8859-2": "1250",
    "iso8859-5": "1251",
    "iso8859-7": "1253",
    "iso8859-9": "1254",
    "iso8859-8": "1255",
    "iso8859-6": "1256",
    "iso8859-13": "1257",
}
"""The encoding of Windows that is often called by the name of one of ISO-8859."""


def refuse_other_format(start: bytes) -> None:
    """Recognises files that are not text by their first bytes, so that the error can name their type. Raises
    DecodeError when a file that begins with these bytes is a workbook, an archive or the like."""
    found = _SIGNATURE.match(start)
    if found is not None and found.lastindex:
        raise DecodeError(f"this is {_KINDS[found.lastindex - 1][1]}", code="M210", offset=0)


def marked_encoding(start: bytes) -> str:
    """The encoding of the byte order mark with which a file begins; "" without one."""
    return next((name for mark, name in _BYTE_ORDER_MARKS.items() if start.startswith(mark)), "")


class LineEncoding:
    """Checks the encoding of a file line by line, so that a wrong byte rejects one row and not the rest of the file.
    Its chunks pass through `watch`; `find_fault` judges each line."""

    def __init__(self, encoding: str) -> None:
        self._encoding = encoding
        self._is_utf8 = encoding.startswith("utf-8")
        self._has_utf8_letters = False
        self._chunk = b""
        self._advice = ""

    def watch(self, chunks: Iterable[bytes]) -> Iterator[bytes]:
        """The chunks as `as_declared` gives them. Raises DecodeError only for a fault of the whole file."""
        for chunk in as_declared(chunks, self._encoding, by_line=True):
            if self._is_utf8 and not self._has_utf8_letters and not chunk.isascii():
                self._has_utf8_letters = not chunk.decode("utf-8-sig", "ignore").isascii()
                self._chunk = chunk
            yield chunk

    def has_fault(self, lines: Sequence[str]) -> bool:
        """Whether `find_fault` may find a fault in one of these lines."""
        try:
            "".join(lines).encode("utf-16")  # finds a `_WRONG_BYTE` many times faster than the pattern
        except UnicodeEncodeError:
            return True
        return not self._is_utf8 and any(self.find_fault(line, 0) for line in lines if not line.isascii())

    def find_fault(self, text: str, line: int) -> str:
        """Describes what is wrong with the encoding of a line, or returns "" if nothing is.

        The line must have been decoded with "surrogateescape".
        """
        found = _WRONG_BYTE.search(text)
        if found is None:
            return "" if self._is_utf8 else find_misread_line(text, self._encoding, line)
        fault = f"line {line} is not {self._encoding} (character {found.start() + 1} of the line)"
        if self._has_utf8_letters:
            return f"{fault}. {_MIXED}"
        if not self._is_utf8:
            return fault
        self._advice = self._advice or advise_encoding(text.encode("utf-8", "surrogateescape") + b" " + self._chunk)
        return f"{fault}. Correct the character, or {self._advice}"


def as_declared(chunks: Iterable[bytes], encoding: str, *, by_line: bool = False) -> Iterator[bytes]:
    """Yields the chunks of a text, and checks that they can be in the declared encoding.

    It removes a byte order mark that the decoder would leave in the text, and a Ctrl-Z at the end.

    Raises DecodeError when the bytes are no text at all, or are certainly in another encoding: decoding them as
    declared would give wrong text without an error. With `by_line` the caller finds the faults of single lines.
    """
    stream = iter(filter(None, chunks))
    start = b""
    needed = _WIDE_SAMPLE_BYTES if encoding.startswith(_WIDE_ENCODINGS) else SIGNATURE_BYTES
    for chunk in stream:
        start += chunk
        if len(start) >= needed:
            break
    refuse_other_format(start)
    mark = next((mark for mark in _BYTE_ORDER_MARKS if start.startswith(mark)), b"")
    if mark:
        decoded_mark = mark.decode(encoding, "replace")
        if decoded_mark not in ("", "\ufeff"):
            raise _wrong_encoding(_BYTE_ORDER_MARKS[mark], encoding, 1, "the byte order mark shows this")
        while decoded_mark and start.startswith(mark):
            start = start.removeprefix(mark)
    elif start and b"\0" not in start and encoding.startswith(_WIDE_ENCODINGS):
        raise _wrong_encoding("utf-8", encoding, 1, "each character has one byte")
    whole: Iterable[bytes] = chain([start], stream)
    if wide_mark := _WIDE_END_MARKS.get(mark or encoding):
        whole = _without_wide_end_mark(whole, wide_mark)
    elif _is_single_byte(encoding) or encoding.startswith("utf-8"):
        whole = _without_end_mark(whole)
    if encoding in _WINDOWS_ENCODINGS and not by_line:
        whole = _reject_control_bytes(whole, encoding)
    if encoding == "utf-8" and not mark and not by_line:
        whole = _reject_single_byte(whole)
    yield from whole if mark or not _is_single_byte(encoding) else _reject_utf8(whole, encoding, by_line)


def decoding_error(error: UnicodeError, encoding: str, line: int, offset: int, *, is_ascii: bool) -> DecodeError:
    """Turns a UnicodeError into a DecodeError that names the line and the encoding that is probably right.

    `is_ascii` says that the text before this chunk was all ASCII, and so does not confirm the declared encoding.
    """
    start = 0
    hint = ""
    if isinstance(error, UnicodeDecodeError):
        start = error.start
        line += error.object.count(b"\n", 0, start)
        if encoding == "utf-8":
            if b"\0" in error.object:
                hint = '. If the file comes from Windows, write encoding = "utf-16-le"'
            elif is_ascii and error.object.decode("utf-8", "ignore").isascii():
                hint = '. If the file comes from Windows, write encoding = "windows-1252"'
            else:
                hint = f". {_MIXED}"
    elif encoding == "utf-16":
        hint = '. The file has no byte order mark, so write encoding = "utf-16-le", or "utf-8"'
    message = f"not {encoding} on line {line} (byte {offset + start}){hint}"
    return DecodeError(message, code="M213", line=line, offset=offset + start)


def _without_end_mark(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """The chunks without a Ctrl-Z at the end of the last one, and without the line ends and NULs behind it."""
    held = b""
    for chunk in chunks:
        whole = held + chunk
        end = whole.find(_END_MARK, len(whole.rstrip(_BLANKS_AT_END)))
        if end < 0 or len(whole) - end > _MAX_END_BYTES:
            end = len(whole)
        held = whole[end:]
        yield whole[:end]


def _without_wide_end_mark(chunks: Iterable[bytes], mark: bytes) -> Iterator[bytes]:
    """Like `_without_end_mark`, for UTF-16, where a Ctrl-Z has two bytes."""
    held = b""
    for chunk in chunks:
        whole = held + chunk
        held = whole[-len(mark) :]
        yield whole[: -len(mark)]
    if held != mark:
        yield held


def _reject_single_byte(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Passes on chunks that are declared as UTF-8. Raises DecodeError when the first letters that are not ASCII are
    certainly in an unusual encoding. Other wrong letters are reported by the reader, which knows the row."""
    stream = iter(chunks)
    decoder = codecs.getincrementaldecoder("utf-8")()
    line = 1
    for chunk in stream:
        try:
            is_ascii = decoder.decode(chunk).isascii()
        except UnicodeDecodeError as error:
            before = error.object[: error.start]
            if before.isascii() and b"\0" not in chunk and not is_plausible(chunk, "cp1252"):
                line += before.count(b"\n")
                message = with_hint(f"line {line} is not utf-8", advise_encoding(chunk))
                raise DecodeError(message, code="M213", line=line) from None
            is_ascii = False
        yield chunk
        if not is_ascii:
            break
        line += chunk.count(b"\n")
    yield from stream


def _reject_control_bytes(chunks: Iterable[bytes], encoding: str) -> Iterator[bytes]:
    """Passes on chunks in ISO-8859. Raises DecodeError for letters that only the encoding of Windows has."""
    line = 1
    for chunk in chunks:
        if len(chunk.translate(None, _CONTROL_BYTES)) < len(chunk):
            at = next(at for at, byte in enumerate(chunk) if byte in _CONTROL_BYTES)
            raise _invisible_letter(chunk[at : at + 1], encoding, line + chunk.count(b"\n", 0, at))
        line += chunk.count(b"\n")
        yield chunk


def _reject_utf8(chunks: Iterable[bytes], encoding: str, by_line: bool) -> Iterator[bytes]:
    """Passes on chunks in a single-byte encoding. Raises DecodeError when they are UTF-8.

    The first chunk with a non-ASCII character decides: text in a single-byte encoding is hardly ever valid UTF-8.
    """
    stream = iter(chunks)
    decoder = codecs.getincrementaldecoder("utf-8")()
    line = 1
    for chunk in stream:
        if by_line and not chunk.isascii() and _is_fault_of_lines(chunk, encoding, is_first=line == 1):
            line += chunk.count(b"\n")
            yield chunk
            continue
        try:
            text = decoder.decode(chunk)
        except UnicodeDecodeError as error:
            if encoding == "cp1252" and not is_plausible(chunk, encoding):
                line += error.object.count(b"\n", 0, error.start)
                fault = f"line {line} is not {encoding}, so its characters would be wrong"
                message = with_hint(fault, advise_encoding(chunk))
                raise DecodeError(message, code="M213", line=line) from None
            yield chunk
            break
        for match in _NON_ASCII.finditer("" if by_line and line > 1 else text):
            if match[0].encode(encoding, "ignore"):
                reason = f'"{match[0]}" would be read as "{match[0].encode().decode(encoding, "replace")}"'
                raise _wrong_encoding("utf-8", encoding, line + text.count("\n", 0, match.start()), reason)
        line += text.count("\n")
        yield chunk
        if not text.isascii():
            break
    yield from stream


def _is_fault_of_lines(chunk: bytes, encoding: str, *, is_first: bool) -> bool:
    """Whether the wrong encoding in a chunk can be left to the check of single lines, which rejects only their rows.

    Several wrong lines at the beginning of a file are a fault of the whole file.
    """
    texts = [line.decode(encoding, "replace") for line in chunk.splitlines() if not line.isascii()]
    are_found = all("\ufffd" in text or _find_misread_utf8(text, encoding) for text in texts)
    return are_found and (len(texts) == 1 or not is_first)


def find_misread_line(text: str, encoding: str, line: int) -> str:
    """The fault of a line that was decoded without an error, but is in another encoding; else ""."""
    if reason := _find_misread_utf8(text, encoding):
        return f"line {line} is utf-8, and {encoding} is declared: {reason}. Save the whole file in one encoding"
    found = _CONTROL_CHARACTER.search(text) if encoding in _WINDOWS_ENCODINGS else None
    if found:
        return str(_invisible_letter(found[0].encode(encoding), encoding, line))
    return ""


def _invisible_letter(byte: bytes, encoding: str, line: int) -> DecodeError:
    right = f"windows-{_WINDOWS_ENCODINGS[encoding]}"
    return _wrong_encoding(
        right, encoding, line, f'"{byte.decode(right, "replace")}" would be read as an invisible character'
    )


def _find_misread_utf8(line: str, encoding: str) -> str:
    """The fault of a line that was decoded from a single-byte encoding, but is UTF-8; else "".

    Documents that were put together can have lines of both kinds.
    """
    if line.isascii() or not _is_single_byte(encoding):
        return ""
    try:
        text = line.encode(encoding).decode("utf-8")
    except UnicodeError:
        return ""
    letters = [letter for letter in _NON_ASCII.findall(text) if letter.encode(encoding, "ignore")]
    return f'"{letters[0]}" would be read as "{letters[0].encode().decode(encoding, "replace")}"' if letters else ""


@lru_cache(maxsize=64)
def _is_single_byte(encoding: str) -> bool:
    """Whether the encoding has one byte for each character and agrees with ASCII."""
    return b"a".decode(encoding, "replace") == "a" and len(b"\xc3\xbc".decode(encoding, "replace")) == 2


def _wrong_encoding(actual: str, encoding: str, line: int, reason: str) -> DecodeError:
    text = with_hint(f"line {line} is {actual}, and {encoding} is declared: {reason}", f'write encoding = "{actual}"')
    return DecodeError(text, code="M213", line=line)


def cut_bytes(data: bytes, most: int) -> bytes:
    """Returns at most `most` bytes from the beginning of the data, without cutting a UTF-8 character in two."""
    end = most
    while end < len(data) and end > most - 3 and data[end] & 0xC0 == 0x80:
        end -= 1
    return data[:end]
