"""The frames and control characters of E1381. No I/O."""

import re
from typing import Final, NamedTuple

from esb import EncodeError

STX = b"\x02"
ETX = b"\x03"
EOT = b"\x04"
ENQ = b"\x05"
ACK = b"\x06"
NAK = b"\x15"
ETB = b"\x17"
MAX_FRAME_BYTES: Final = 64_000 + 7
"""The limit of the standard since 2002. Some analysers do not count the 7 bytes around the text."""
_BLANKS: Final = b" \t\r\n\0"
_TEXT_END: Final = re.compile(rb"[\x03\x17]")
_RESTRICTED: Final = re.compile(rb"[\x01-\x06\x10-\x17]")


class Frame(NamedTuple):
    """A frame of E1381, with its number and text.

    `is_last`: the frame ends with ETX. `fault` says why it cannot be accepted.
    """

    number: int = 0
    text: bytes = b""
    is_last: bool = True
    fault: str = ""

    def __bytes__(self) -> bytes:
        counted = b"%d%s%s" % (self.number, self.text, ETX if self.is_last else ETB)
        return b"%s%s%s\r\n" % (STX, counted, _checksum(counted))


Token = Frame | bytes
"""A frame, or one byte outside of frames."""


def _checksum(counted: bytes | bytearray) -> bytes:
    return b"%02X" % (sum(counted) % 256)


def frames_of(message: bytes, size: int) -> list[Frame]:
    """Splits a message into the frames of one session. Raises EncodeError.

    Each record begins a new frame, and a frame has at most `size` bytes of text.
    """
    if found := _RESTRICTED.search(message):
        raise EncodeError(f"byte {found.start()} is {found[0].hex()}, which a frame cannot contain")
    if message.lstrip()[:1] in (b"", b"{", b"[", b"<"):
        raise EncodeError('the body has no records. Add write = "astm"')
    frames: list[Frame] = []
    for record in (line + b"\r" for line in message.splitlines() if line):
        for at in range(0, len(record), size):
            frames.append(Frame((len(frames) + 1) % 8, record[at : at + size], at + size >= len(record)))
    return frames


class Scanner:
    """Splits received bytes into tokens: whole frames, and single bytes outside of frames."""

    def __init__(self) -> None:
        self._bytes = bytearray()
        self._searched = 0
        self._is_too_long = False

    @property
    def is_begun(self) -> bool:
        """Whether a part of a frame has arrived. It is exact after `next` has returned None."""
        return bool(self._bytes)

    def feed(self, data: bytes) -> None:
        self._bytes += data

    def clear(self) -> None:
        self._remove(len(self._bytes))

    def next(self, *, is_quiet: bool = False) -> Token | None:
        """The next token; None when it is not complete. `is_quiet`: no byte has come for a while."""
        while self._bytes and not self._bytes.startswith(STX):
            byte = self._remove(1)
            if byte.strip(_BLANKS):
                return byte
        found = _TEXT_END.search(self._bytes, self._searched)
        self._searched = len(self._bytes) if found is None else found.start()
        if found is not None and len(self._bytes) >= found.end() + 2:
            # The reply waits for CR LF, but not every analyser sends them.
            is_whole = is_quiet or bytes(self._bytes[found.end() + 2 : found.end() + 4]) not in (b"", b"\r")
            return self._take_frame(found.end()) if is_whole else None
        if is_quiet and self._bytes.endswith((ENQ, EOT)):
            # Only before a pause these two end a frame. Elsewhere they are noise, which the checksum finds.
            self._remove(len(self._bytes.rstrip(ENQ + EOT)))
            return self.next()
        if found is None and len(self._bytes) > MAX_FRAME_BYTES:
            del self._bytes[1:-2]
            self._searched = 0
            self._is_too_long = True
        return None

    def _take_frame(self, end: int) -> Frame:
        is_too_long = self._is_too_long or end + 4 > MAX_FRAME_BYTES
        raw = self._remove(end + 2)
        counted = raw[1:end]
        number = raw[1:2]
        if is_too_long:
            return Frame(fault="a frame has more than 64,000 bytes")
        if raw[end:].upper() != _checksum(counted):
            return Frame(fault="the checksum of a frame is wrong")
        if not b"0" <= number <= b"7":
            return Frame(fault="a frame has no number")
        return Frame(int(number), counted[1:-1], counted.endswith(ETX))

    def _remove(self, count: int) -> bytes:
        found = bytes(self._bytes[:count])
        del self._bytes[:count]
        self._searched = 0
        self._is_too_long = False
        return found
