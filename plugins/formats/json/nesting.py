"""Checks how deep a JSON text nests, without parsing it. The recursive parser could overflow the stack."""

import re
from collections.abc import Iterator
from itertools import accumulate
from typing import Final

_PIECE_BYTES: Final = 262_144
_NO_BACKSLASH: Final = re.compile(rb"[^\\]")
_ESCAPES: Final = (rb"\\", rb"\"")
_OTHER_BYTES: Final = bytes(byte for byte in range(256) if byte not in b'[]{}"')
_CURLY_TO_SQUARE: Final = bytes.maketrans(b"{}", b"[]")


def count_byte(body: bytes, byte: bytes) -> int:
    """Counts a rare byte. `replace` jumps from one to the next, and is several times faster than `count`."""
    return len(body) - len(body.replace(byte, b"")) if len(body) < _PIECE_BYTES else body.count(byte)


def is_deeper(body: bytes, depth: int) -> bool:
    """Returns whether brackets nest deeper than `depth`. For invalid JSON the result can be either."""
    if len(body) <= depth:
        return False
    opened = count_byte(body, b"[") + count_byte(body, b"{")
    if opened <= depth or opened - body.count(b"},{") <= depth:  # the next row of a list adds no level
        return False
    structure = b"".join(_brackets_and_quotes(body))
    brackets = b"".join(structure.split(b'"')[::2]).translate(_CURLY_TO_SQUARE)
    for _ in range(depth):
        remaining = brackets.replace(b"[]", b"")  # removes the innermost level
        if len(remaining) == len(brackets):
            return _opens_deeper(brackets, depth)
        brackets = remaining
    return bool(brackets)


def _brackets_and_quotes(body: bytes) -> Iterator[bytes]:
    """Yields the brackets, and the quotes of texts that have brackets. A large body is copied only in pieces, none of
    which ends within an escape."""
    start = 0
    while start < len(body):
        last = _NO_BACKSLASH.search(body, start + _PIECE_BYTES)
        piece = body[start : last.end() if last else None]
        start += len(piece)
        if b"\\" in piece:
            for escape in _ESCAPES:
                piece = piece.replace(escape, b"")
        yield piece.translate(None, _OTHER_BYTES).replace(b'""', b"")  # joining takes 80 bytes for each text left


def _opens_deeper(brackets: bytes, depth: int) -> bool:
    """Returns whether unbalanced brackets, from which all pairs are removed, reach a level over `depth`."""
    levels = accumulate(1 if byte == 0x5B else -1 for byte in brackets)
    return any(level > depth for level in levels)
