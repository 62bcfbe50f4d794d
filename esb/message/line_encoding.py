"""Checks the encoding of a file line by line, so that a wrong byte rejects one row and not the rest of the file."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from esb.message.encoding import as_declared, find_misread_line
from esb.message.encoding_advice import advise_encoding

_WRONG_BYTE: Final = re.compile("[\udc80-\udcff]")
"""The error handler "surrogateescape" keeps a byte that is not in the encoding as such a character."""


class LineEncoding:
    """The encoding of one file of rows. Its chunks pass through `watch`; `find_fault` judges each line."""

    def __init__(self, encoding: str) -> None:
        self._encoding = encoding
        self._is_utf8 = encoding.startswith("utf-8")
        self._has_utf8_letters = False
        self._chunk = b""
        self._advice = ""

    def watch(self, chunks: Iterable[bytes]) -> Iterator[bytes]:
        """The chunks as `as_declared` gives them. Raises DecodeError only for a fault of the whole file."""
        for chunk in as_declared(chunks, self._encoding, by_line=True):
            if self._is_utf8 and not self._has_utf8_letters and not chunk.isascii():
                self._has_utf8_letters = not chunk.decode("utf-8-sig", "ignore").isascii()
                self._chunk = chunk
            yield chunk

    def has_fault(self, lines: Sequence[str]) -> bool:
        """Whether `find_fault` finds a fault in one of these lines."""
        if _WRONG_BYTE.search("".join(lines)):
            return True
        return not self._is_utf8 and any(self.find_fault(line, 0) for line in lines if not line.isascii())

    def find_fault(self, text: str, line: int) -> str:
        """The encoding fault of a line that was decoded with "surrogateescape"; else ""."""
        found = _WRONG_BYTE.search(text)
        if found is None:
            return "" if self._is_utf8 else find_misread_line(text, self._encoding, line)
        fault = f"line {line} is not {self._encoding} (character {found.start() + 1} of the line)"
        if self._has_utf8_letters:
            return f"{fault}; other letters are: the file has letters of two encodings, save it as UTF-8"
        if not self._is_utf8:
            return fault
        self._advice = self._advice or advise_encoding(text.encode("utf-8", "surrogateescape") + b" " + self._chunk)
        return f"{fault}; correct the letter, or {self._advice}"
