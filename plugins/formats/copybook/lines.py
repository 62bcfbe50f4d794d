"""Reads records that are lines of text. A line of the wrong length spoils only its own record."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator

from esb import DecodeError


def line_end_pattern(encoding: str) -> re.Pattern[bytes]:
    """Finds the line ends of a code page. EBCDIC has a character "new line" besides the line feed."""
    return re.compile(rb"\r\n?|\n" if "\n".encode(encoding) == b"\n" else rb"\r?[\x25\x15]|\r\n")


def split_lines(chunks: Iterable[bytes], line_end: re.Pattern[bytes], max_bytes: int) -> Iterator[tuple[bytes, bytes]]:
    """Yields the content and the end of each line. Raises DecodeError for a line that is too long."""
    rest = b""
    for chunk in chunks:
        rest, at = rest + chunk, 0
        for found in line_end.finditer(rest.removesuffix(b"\r")):  # its line feed can be in the next chunk
            yield rest[at : found.start()], found[0]
            at = found.end()
        rest = rest[at:]
        if len(rest) > max_bytes:
            raise DecodeError(f"no line end within {max_bytes} bytes (option ends)", code="M387")
    yield (rest[:-1], b"\r") if rest.endswith(b"\r") else (rest, b"")
