"""Reads a stream of JSON token by token and holds at most one value in memory."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

from esb import DecodeError

MAX_LEVELS: Final = 1000
"""Levels that are followed in a stream. `Reader` enforces the lower limit of the option `depth`."""

WHITESPACE: Final = b" \t\r\n"
_TOKEN: Final = re.compile(rb'[ \t\r\n]*(?:("[^"\\]*(?:\\.[^"\\]*)*")|([{}\[\],:])|([^\s{}\[\],:"]+))', re.DOTALL)
_NO_BRACKETS: Final = rb'[^"{}\[\]]++|"[^"\\]*+(?>\\.[^"\\]*+)*+"'
_ONE_LEVEL: Final = rb"%b|\{(?>%b)*+\}|\[(?>%b)*+\]" % (_NO_BRACKETS, _NO_BRACKETS, _NO_BRACKETS)
_TWO_LEVELS: Final = re.compile(
    rb"(?>%b|\{(?>%b)*+\}|\[(?>%b)*+\])*+" % (_NO_BRACKETS, _ONE_LEVEL, _ONE_LEVEL), re.DOTALL
)
"""Matches up to the first bracket that is not closed within two levels. One match replaces a Python loop over texts."""

_SPACE_RUN: Final = re.compile(rb"[ \t\r\n]*")


class TokenReader:
    """A window over the stream. `offset` and `line` are the position of the first byte that `consume` will return.
    Consumed bytes are freed when more are read."""

    def __init__(self, chunks: Iterator[bytes]) -> None:
        self._chunks = chunks
        self._buffer = b""
        self._start = 0
        self._position = 0
        self.offset = 0
        self.line = 1

    def next_token(self, limit: int) -> bytes:
        """Reads the next string, punctuation mark or word; b"" at the end. `limit`: bytes that may be held for it."""
        while True:
            match = _TOKEN.match(self._buffer, self._position)
            if match is not None and not (match[3] and match.end() == len(self._buffer)):
                break
            if not self._read_more(limit):
                break
        if match is None:
            if self._buffer[self._position :].strip(WHITESPACE):
                raise self.error("not JSON: a text that does not end, or a character that means nothing here")
            return b""
        self._position = match.end()
        return match[match.lastindex or 0]

    def peek_token(self, limit: int) -> bytes:
        """The next token, without moving on."""
        ahead = self._position - self._start
        token = self.next_token(limit)
        self._position = self._start + ahead
        return token

    def skip_space(self) -> None:
        """Moves to the next token and consumes everything before it."""
        while True:
            self._position = _SPACE_RUN.match(self._buffer, self._position).end()  # type: ignore[union-attr]  # matches nothing, too
            self.consume()
            if self._position < len(self._buffer) or not self._read_more(1):
                return

    def skip_value(self, limit: int) -> None:
        """Moves behind the next value."""
        first = self.next_token(limit)
        if first in (b"{", b"["):
            self._skip_to_close(limit)
        elif first in (b"", b"}", b"]", b",", b":"):
            raise self.error("not JSON: a value is missing")

    def _skip_to_close(self, limit: int) -> None:
        """Moves behind the bracket that closes the one just read."""
        level = 1
        while True:
            self._position = _TWO_LEVELS.match(self._buffer, self._position).end()  # type: ignore[union-attr]  # matches nothing, too
            bracket = self._buffer[self._position : self._position + 1]
            if bracket in (b"", b'"'):  # the end of the window, or a text that goes on behind it
                if not self._read_more(limit):
                    raise self.error("not JSON: the document ends in the middle of a value")
                continue
            self._position += 1
            level += 1 if bracket in b"{[" else -1
            if not level:
                return
            if level > MAX_LEVELS:
                raise self.error(f"nested deeper than {MAX_LEVELS} levels", "M214")

    def consume(self) -> bytes:
        """Removes and returns everything up to the current position."""
        consumed = self._buffer[self._start : self._position]
        self._start = self._position
        self.offset += len(consumed)
        self.line += consumed.count(b"\n")
        return consumed

    def read_to_end(self, limit: int) -> bool:
        """Reads the rest and moves to its end. False when it has over `limit` bytes."""
        while len(self._buffer) - self._start <= limit:
            if not self._read_more(limit):
                self._position = len(self._buffer)
                return True
        return False

    def _read_more(self, limit: int) -> bool:
        """Reads at least as many bytes as are held, so that a long value is scanned at most twice. False at the end."""
        held = len(self._buffer) - self._start
        if held > limit:
            raise self.error(f"a value of over {limit / 1_000_000:g} MB", "M215")
        chunks, size = [self._buffer[self._start :]], 0
        for chunk in self._chunks:
            chunks.append(chunk)
            size += len(chunk)
            if size and size >= held:
                break
        self._buffer = b"".join(chunks)
        self._position -= self._start
        self._start = 0
        return size > 0

    def error(self, message: str, code: str = "M210") -> DecodeError:
        """A DecodeError at the current position."""
        line = self.line + self._buffer.count(b"\n", self._start, self._position)
        offset = self.offset + self._position - self._start
        return DecodeError(f"{message} (line {line})", code=code, line=line, offset=offset)
