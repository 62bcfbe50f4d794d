"""Unpacks gzip and deflate, for requests, responses and files alike."""

import zlib
from collections.abc import Iterable, Iterator
from typing import Final

_PIECE_BYTES: Final = 262_144
_GZIP_WINDOW = 31
_ZLIB_WINDOW = 15
_RAW_WINDOW = -15


class Decompressor:
    """Unpacks one of `CODINGS` in small pieces, so that the caller can stop at its size limit. Raises ValueError for
    damaged data."""

    CODINGS: Final = ("gzip", "x-gzip", "deflate")

    def __init__(self, coding: str) -> None:
        self._coding = coding
        self._stream: zlib._Decompress | None = None

    def unpack(self, chunks: Iterable[bytes]) -> Iterator[bytes]:
        """Yields the content of all packed data."""
        for chunk in chunks:
            yield from self.feed(chunk)
        self.end()

    def feed(self, data: bytes) -> Iterator[bytes]:
        """Unpacks the next bytes, and yields their content in pieces.

        Several gzip members may follow each other, with NULs behind each.
        """
        while True:
            if self._stream is None or self._stream.eof:
                data = data if self._stream is None else data.lstrip(b"\0")
                if not data:
                    return
                self._stream = zlib.decompressobj(self._window(data[0]))
            try:
                piece = self._stream.decompress(data, _PIECE_BYTES)
            except zlib.error as error:
                raise ValueError(f"the data is not {self._coding}, or is damaged") from error
            data = self._stream.unused_data if self._stream.eof else self._stream.unconsumed_tail
            if piece:
                yield piece
            elif not data:
                return

    def end(self) -> None:
        """Raises ValueError when the packed data is incomplete. Even an empty content has packed bytes."""
        if self._stream is None:
            raise ValueError("it has zero bytes, which is no packed data. The sender must pack an empty content too")
        if not self._stream.eof:
            raise ValueError("the packed data ends too early")

    def _window(self, first_byte: int) -> int:
        """The `wbits` of zlib for this data. Some programs send `deflate` without the zlib header, which begins with
        the method 8."""
        if self._coding != "deflate":
            return _GZIP_WINDOW
        return _ZLIB_WINDOW if first_byte & 0x0F == 8 else _RAW_WINDOW
