"""Removes the Ctrl-Z with which programs of DOS times end a text."""

from collections.abc import Iterable, Iterator
from typing import Final

_END_MARK: Final = b"\x1a"
_BLANKS_AT_END: Final = b"\x1a\r\n \0"
_MAX_END_BYTES: Final = 65_536


def without_end_mark(chunks: Iterable[bytes], encoding: str) -> Iterable[bytes]:
    """The chunks of a text without a Ctrl-Z at its end. For UTF-16, `encoding` must name the byte order."""
    mark = "\x1a".encode(encoding, "ignore")
    if encoding.startswith("utf-16-"):
        return _without_wide_end_mark(chunks, mark)
    return _without_end_mark(chunks) if mark == _END_MARK or encoding == "utf-8-sig" else chunks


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
