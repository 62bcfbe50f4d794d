"""Reads a file with a byte order mark in a format whose declared encoding may lack its letters.

The codec hands such a file to its `twin`, which has the same options and the encoding UTF-8. A format that finds its
separators in the bytes converts a file in UTF-16 or UTF-32 first.
"""

from codecs import BOM_UTF8
from collections.abc import Callable, Iterable, Iterator
from itertools import chain
from typing import Final

from msgspec.structs import replace

from esb import BadPart, HeaderRule, Part, as_declared

_MARK_BYTES: Final = 4
_WIDE_STARTS: Final = (b"\xff\xfe", b"\xfe\xff", b"\0\0")

type ReadParts = Callable[[Iterable[bytes], str], Iterator[Part | BadPart]]


def has_other_mark(start: bytes, declared: str) -> bool:
    """Whether a file or a stored part has the byte order mark of another encoding than the declared one."""
    return HeaderRule.find_encoding(start, declared) != declared


def read_parts(
    chunks: Iterable[bytes], path: str, declared: str, own: ReadParts, twin: ReadParts
) -> Iterator[Part | BadPart]:
    """Returns the parts of a file. Those that the twin reads get a mark, by which they can be read again."""
    start, whole = _with_start(chunks)
    if not has_other_mark(start, declared):
        return own(whole, path)
    return (replace(part, raw=BOM_UTF8 + part.raw) for part in twin(whole, path))


def narrowed_chunks(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Converts a file with the mark of UTF-16 or UTF-32 to UTF-8 with a mark. Raises DecodeError."""
    start, whole = _with_start(chunks)
    if start[:2] in _WIDE_STARTS and has_other_mark(start, "utf-8"):
        return chain([BOM_UTF8], as_declared(whole, "utf-8"))
    return whole


def narrowed(body: bytes) -> bytes:
    """Like `narrowed_chunks`, for a whole body."""
    return b"".join(narrowed_chunks([body])) if body[:2] in _WIDE_STARTS else body


def _with_start(chunks: Iterable[bytes]) -> tuple[bytes, Iterator[bytes]]:
    """Returns enough of a file to show its mark, and all its chunks."""
    stream = iter(chunks)
    start = b""
    for chunk in stream:
        start += chunk
        if len(start) >= _MARK_BYTES:
            break
    return start, chain([start], stream)
