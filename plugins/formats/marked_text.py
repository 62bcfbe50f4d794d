"""Reads a file with a byte order mark in a format whose declared encoding may lack its letters.

The codec hands such a file to its `twin`, which has the same options and the encoding UTF-8.
"""

from codecs import BOM_UTF8
from collections.abc import Callable, Iterable, Iterator
from itertools import chain
from typing import Final

from msgspec.structs import replace

from esb import BadPart, HeaderRule, Part

_MARK_BYTES: Final = 4

type ReadParts = Callable[[Iterable[bytes], str], Iterator[Part | BadPart]]


def has_other_mark(start: bytes, declared: str) -> bool:
    """Whether a file or a stored part has the byte order mark of another encoding than the declared one."""
    return HeaderRule.find_encoding(start, declared) != declared


def read_parts(
    chunks: Iterable[bytes], path: str, declared: str, own: ReadParts, twin: ReadParts
) -> Iterator[Part | BadPart]:
    """Returns the parts of a file. Those that the twin reads get a mark, by which they can be read again."""
    stream = iter(chunks)
    start = b""
    for chunk in stream:
        start += chunk
        if len(start) >= _MARK_BYTES:
            break
    whole = chain([start], stream)
    if not has_other_mark(start, declared):
        return own(whole, path)
    return (replace(part, raw=BOM_UTF8 + part.raw) for part in twin(whole, path))
