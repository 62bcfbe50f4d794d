"""Walks through BER, in which Java's libraries cut a large value into thousands of chunks.

asn1crypto joins such chunks in quadratic time (its issue 227), and has no limit for their number.
"""

from collections.abc import Iterator
from typing import Final

from esb_plugins.adapters.as2.mime import Unreadable

MIN_CHUNK_BYTES: Final = 200
"""A large structure may have one value for so many bytes. The usual chunk has 1,000."""
MAX_SMALL_VALUES: Final = 20_000
"""The other values of a structure, such as those of its certificates."""
_CONSTRUCTED: Final = 0x20
_LONG_LENGTH: Final = 0x80


def iter_values(encoded: bytes) -> Iterator[memoryview]:
    """Yields the content of each value that has no values within it. Raises Unreadable if there are too many."""
    view = memoryview(encoded)
    position = 0
    for _ in range(MAX_SMALL_VALUES + len(view) // MIN_CHUNK_BYTES):
        if position + 2 > len(view):
            return
        tag = view[position]
        length = view[position + 1]
        position += 2
        if length >= _LONG_LENGTH:
            length_end = position + length - _LONG_LENGTH
            length = int.from_bytes(view[position:length_end])
            position = length_end
        if not tag & _CONSTRUCTED:
            yield view[position : position + length]
            position += length
    raise Unreadable("the CMS structure has too many values")


def check_size(encoded: bytes) -> None:
    """Raises Unreadable for a structure with so many values that parsing it would take long."""
    for _ in iter_values(encoded):
        pass
