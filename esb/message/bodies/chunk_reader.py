"""A stream of chunks as a readable file, for codecs whose library needs one. One chunk is in memory at a time."""

import io
from collections.abc import Iterable, Iterator
from typing import Any


class _ChunkStream(io.RawIOBase):
    """A raw binary stream that reads from an iterator of chunks."""

    def __init__(self, chunks: Iterator[bytes]) -> None:
        super().__init__()
        self._chunks = chunks
        self._rest = memoryview(b"")

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        while not self._rest:
            chunk = next(self._chunks, None)
            if chunk is None:
                return 0
            self._rest = memoryview(chunk)
        size = min(len(buffer), len(self._rest))
        buffer[:size] = self._rest[:size]
        self._rest = self._rest[size:]
        return size


def file_of(chunks: Iterable[bytes]) -> io.BufferedReader:
    """A file that reads the chunks once. `read(n)` returns fewer than `n` bytes only at the end."""
    return io.BufferedReader(_ChunkStream(iter(chunks)), 65_536)
