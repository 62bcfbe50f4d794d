"""Judges by the end of its content whether a file is complete, or is cut off within a line."""

import json
import os
import re
from io import BytesIO
from pathlib import Path
from typing import BinaryIO, Final

import msgspec

SAMPLE_BYTES: Final = 8192
MAX_PARSED_BYTES: Final = 16_000_000
"""Larger JSON is judged by its last bracket."""

_LINE_ENDS: Final = ("\n", "\r", "\x1a")
"""Ctrl-Z is the end mark of DOS."""
_CONTROL: Final = re.compile("[\x01-\x08\x0e-\x19]")
_XML_REMARK: Final = re.compile(r"<!--.*?-->|<\?.*?\?>", re.DOTALL)
_XML_TAG: Final = re.compile(r"<([^\s<>/!]++)[^<>]*+>")
_TRAILERS: Final = {
    ("FHS",): re.compile(r"[\r\n]FTS\W[^\r\n]+\Z"),
    ("BHS",): re.compile(r"[\r\n]BTS\W[^\r\n]+\Z"),
    ("UNA", "UNB"): re.compile(r"\WUNZ\W\d+\W[^']+'\Z"),
    ("ISA",): re.compile(r"\WIEA\W\d+\W\d{9}\W\Z"),
    ("-----BEGIN ",): re.compile(r"-----END [A-Z ]+-----\Z"),
}
"""The ends of HL7 batches, EDIFACT, X12 and armored texts, by their beginnings."""
_BINARY_ENDS: Final = {
    b"%PDF-": re.compile(rb"%%EOF\s*\Z"),
    b"PK": re.compile(rb"PK\x05\x06.{16}\0\0\Z", re.DOTALL),
    b"\x89PNG": re.compile(rb"IEND\xaeB`\x82\Z"),
    b"\xff\xd8\xff": re.compile(rb"\xff\xd9\Z"),
}
"""The ends of PDF, of ZIP and so of workbooks, of PNG and of JPEG, by their beginnings."""


def ends_within_line(content: bytes | Path) -> bool:
    """Whether a file may be cut off: it is text without a last line end, and nothing else shows its end.

    Blocks, and raises OSError.
    """
    with open_content(content) as file:
        head, tail = _read_texts(file)
        if not head or tail.endswith(_LINE_ENDS) or _is_binary(head):
            return False
        return not _is_whole_text(file, head, tail, allows_lines=True)


def has_end_mark(content: bytes | Path) -> bool:
    """Whether the content of a file proves that it is complete. Blocks, and raises OSError."""
    with open_content(content) as file:
        start, end = _read_samples(file)
        if any(start.startswith(begin) and mark.search(end) for begin, mark in _BINARY_ENDS.items()):
            return True
        head, tail = _read_texts(file)
        return bool(head) and not _is_binary(head) and _is_whole_text(file, head, tail)


def open_content(content: bytes | Path) -> BinaryIO:
    """Opens bytes or a file for reading, without following a link or waiting for a FIFO. Raises OSError."""
    if isinstance(content, bytes):
        return BytesIO(content)
    return os.fdopen(os.open(content, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK), "rb")


def _read_samples(file: BinaryIO) -> tuple[bytes, bytes]:
    """Returns the first and the last bytes of a file."""
    file.seek(0)
    start = file.read(SAMPLE_BYTES)
    size = file.seek(0, os.SEEK_END)
    file.seek(max(size - SAMPLE_BYTES, 0) // 4 * 4)  # at the beginning of a wide character
    return start, file.read(2 * SAMPLE_BYTES)


def _read_texts(file: BinaryIO) -> tuple[str, str]:
    """Returns the beginning of a file without its white space, and the end of the file."""
    start, end = _read_samples(file)
    encoding = _detect_encoding(start)
    return _decode(start, encoding).lstrip(), _decode(end, encoding)


def _is_whole_text(file: BinaryIO, head: str, tail: str, *, allows_lines: bool = False) -> bool:
    """Whether a text ends as its format demands. With `allows_lines` a whole last line of JSON is enough."""
    tail = tail.rstrip()
    if head[0] + tail[-1:] in ("{}", "[]"):
        if file.seek(0, os.SEEK_END) > MAX_PARSED_BYTES:
            return allows_lines or not _is_json(head.partition("\n")[0])
        file.seek(0)
        content = file.read()
        text = _decode(content, _detect_encoding(content))
        return _is_json(text) or (allows_lines and _is_json_lines(text))
    if head.startswith("<"):
        return _is_whole_xml(head, tail)
    return any(head.startswith(begin) and end.search(tail) for begin, end in _TRAILERS.items())


def _detect_encoding(start: bytes) -> str:
    """The encoding with its byte order. UTF-8 stands for all encodings that extend ASCII."""
    encoding = json.detect_encoding(start)
    if encoding in ("utf-16", "utf-32"):
        return encoding + ("-le" if start.startswith(b"\xff") else "-be")
    return encoding


def _decode(content: bytes, encoding: str) -> str:
    """Decodes a part of a file, without the byte order mark and the NULs at its end.

    Some senders reserve the room for a file with NULs.
    """
    return content.decode(encoding, "replace").removeprefix("\ufeff").rstrip("\0")


def _is_binary(head: str) -> bool:
    """Whether the beginning of a file shows that it is not text.

    Other control characters than NUL prove nothing by themselves: some exports separate cells with them.
    """
    has_odd_bytes = "\ufffd" in head and _CONTROL.search(head) is not None
    return has_odd_bytes or "\0" in head or head.startswith("%PDF-")


def _is_json_lines(text: str) -> bool:
    first_line = text.partition("\n")[0]
    last_line = text.rpartition("\n")[2]
    return _is_json(first_line) and _is_json(last_line)


def _is_json(text: str) -> bool:
    try:
        msgspec.json.decode(text, type=msgspec.Raw)
    except msgspec.DecodeError, RecursionError:
        return False
    return True


def _is_whole_xml(head: str, tail: str) -> bool:
    """Whether the text ends with the end of its first element."""
    root = _XML_TAG.search(_XML_REMARK.sub("", head))
    if root is None:
        return False
    end = root[0] if root[0].endswith("/>") else f"</{root[1]}>"
    return _XML_REMARK.sub("", tail).rstrip().endswith(end)
