"""The frames of STOMP 1.2. This module does no I/O."""

import re
from collections.abc import Iterator, Mapping
from typing import Final

from msgspec import Struct

MAX_HEAD_BYTES: Final = 16_000_000
"""The headers of a message with a longer head are skipped. Any other frame with such a head is not STOMP."""
MAX_NEEDED_LINE_BYTES: Final = 10_000
_NEEDED_HEADERS: Final = (b"subscription:", b"message-id:", b"ack:", b"content-length:")
"""These are enough to find the end of a message, and to name it."""
_NOT_ESCAPED: Final = ("CONNECT", "CONNECTED")
_ESCAPES: Final = str.maketrans({"\\": "\\\\", "\n": "\\n", "\r": "\\r", ":": "\\c"})
_UNESCAPED: Final = frozendict({"\\\\": "\\", "\\n": "\n", "\\r": "\r", "\\c": ":"})
_ESCAPE: Final = re.compile(r"\\[\\nrc]")
_SPECIAL: Final = re.compile(r"[\\\n\r:]")
_HEAD_END: Final = re.compile(rb"\n\r?\n")
_HEARTBEATS: Final = re.compile(rb"[\r\n]*")
_END_OF_TEXT: Final = re.compile(rb"\0\n++(?:(?:MESSAGE|RECEIPT|ERROR)\n|\Z|([A-Z]{1,7})\Z)")
"""Classic sends a text without a length, also one with a NUL. It ends at NUL and LF, before nothing or the next frame.
The group is a word that further bytes may make a command."""


class Frame(Struct, frozen=True):
    """A STOMP frame.

    `is_too_large`: the body was over the limit, and is left out. `repeats` has the second value of a header.
    `has_long_head`: the headers were over their limit, and most are left out.
    """

    command: str
    headers: Mapping[str, str] = {}
    body: bytes = b""
    is_too_large: bool = False
    repeats: Mapping[str, str] = {}
    has_long_head: bool = False


def is_utf_8(body: bytes) -> bool:
    try:
        return body.isascii() or bool(body.decode())
    except UnicodeDecodeError:
        return False


def is_classic(server: str) -> bool:
    """Whether the header `server` names ActiveMQ Classic."""
    return server.startswith("ActiveMQ/")


def encode(command: str, headers: Mapping[str, str], body: bytes = b"") -> bytes:
    """The bytes of a frame. Raises ValueError for a header that STOMP cannot carry; its text has no value."""
    if command in _NOT_ESCAPED:
        if broken := [name for name, value in headers.items() if "\n" in value or "\r" in value]:
            raise ValueError(f'the header "{broken[0]}" has a line break')
        lines = [f"{name}:{value}\n" for name, value in headers.items()]
    else:
        lines = [f"{_escape(name)}:{_escape(value)}\n" for name, value in headers.items()]
    head = f"{command}\n{''.join(lines)}\n"
    if "\0" in head:
        raise ValueError("a header has the character NUL")
    return b"".join((head.encode("utf-8", "backslashreplace"), body, b"\0"))


def _escape(text: str) -> str:
    return text.translate(_ESCAPES) if _SPECIAL.search(text) else text


def _unescape(text: str) -> str:
    """Decodes the escapes in a header.

    An escape that STOMP does not define stays as it is: an error would stop the queue at this message.
    """
    return _ESCAPE.sub(lambda found: _UNESCAPED[found[0]], text)


def _parse_head(head: str) -> Frame:
    """Parses the command and the headers of a frame. Of a repeated header the first value wins."""
    command, *lines = head.replace("\r\n", "\n").removesuffix("\r").split("\n")
    headers: dict[str, str] = {}
    repeats: dict[str, str] = {}
    for line in lines:
        name, _, value = line.partition(":")
        if "\\" in line and command not in _NOT_ESCAPED:
            name, value = _unescape(name), _unescape(value)
        (repeats if name in headers else headers).setdefault(name, value)
    return Frame(command, headers, repeats=repeats)


class FrameParser:
    """Finds the frames in a stream. A body over `max_body_bytes` is skipped without being held."""

    def __init__(self, max_body_bytes: int) -> None:
        self._limit = max_body_bytes
        self._bytes = bytearray()
        self._head: Frame | None = None
        self._length: int | None = None
        self._searched = self._skipped = 0
        self._ends_with_lf: bool | None = False
        """None until the byte behind the first frame of Classic has shown it."""
        self._has_long_head = False

    @property
    def has_unread_bytes(self) -> bool:
        """Whether a frame has begun and is not complete."""
        return self._head is not None or bool(self._bytes)

    def feed(self, data: bytes) -> Iterator[Frame]:
        """Yields the frames that are complete now. Raises ValueError for bytes that are no frame."""
        self._bytes += data
        while (head := self._head or self._read_head()) is not None:
            end = self._find_end()
            if end is None:
                return
            is_too_large = self._skipped + end > self._limit
            body = b"" if is_too_large else bytes(self._bytes[:end])
            del self._bytes[: end + 1]
            self._head = None
            self._searched = 0
            self._skipped = 0
            if head.command == "CONNECTED" and is_classic(head.headers.get("server", "")):
                self._ends_with_lf = None
            has_long_head = self._has_long_head
            self._has_long_head = False
            yield Frame(head.command, head.headers, body, is_too_large, head.repeats, has_long_head)

    def _read_head(self) -> Frame | None:
        if self._ends_with_lf is None and self._bytes:
            self._ends_with_lf = self._bytes.startswith(b"\n")
        if heartbeats := _HEARTBEATS.match(self._bytes):
            del self._bytes[: heartbeats.end()]
        if self._bytes and not self._bytes[:1].isupper():
            raise ValueError(f"a frame begins with {self._bytes[:8].hex(' ')}")
        if (found := _HEAD_END.search(self._bytes, self._searched)) is None:
            if len(self._bytes) > MAX_HEAD_BYTES:
                self._shorten_head()
            self._searched = max(0, len(self._bytes) - 2)
            return None
        head = _parse_head(self._bytes[: found.start()].decode("utf-8", "backslashreplace"))
        del self._bytes[: found.end()]
        length = head.headers.get("content-length", "").strip()
        self._head = head
        self._searched = 0
        self._length = int(length) if length.isascii() and length.isdigit() else None
        return head

    def _shorten_head(self) -> None:
        """Drops the headers that are not needed from an incomplete head. Raises ValueError unless it is a message."""
        if not self._bytes.startswith((b"MESSAGE\n", b"MESSAGE\r\n")):
            raise ValueError(f"the headers of a frame have over {MAX_HEAD_BYTES} bytes")
        command, *lines, incomplete = bytes(self._bytes).split(b"\n")
        needed = dict.fromkeys(line for line in lines if line.startswith(_NEEDED_HEADERS))
        kept = [line[:MAX_NEEDED_LINE_BYTES] for line in (command, *needed, incomplete)]
        self._bytes = bytearray(b"\n".join(kept))
        self._has_long_head = True
        if len(self._bytes) > MAX_HEAD_BYTES:
            raise ValueError(f"the headers of a frame have over {MAX_HEAD_BYTES} bytes")

    def _find_end(self) -> int | None:
        """The place of the NUL behind the body; None while it has not arrived."""
        if self._length is None and self._ends_with_lf and self._head and self._head.command == "MESSAGE":
            return self._find_end_of_text()
        end = self._bytes.find(0, self._searched) if self._length is None else self._length - self._skipped
        if 0 <= end < len(self._bytes):
            if self._bytes[end]:
                raise ValueError(f"a frame does not end after its content-length of {self._length}")
            return end
        self._pass_over(len(self._bytes))
        return None

    def _find_end_of_text(self) -> int | None:
        found = _END_OF_TEXT.search(self._bytes, self._searched)
        if found is not None and not found[1]:
            return found.start()
        self._pass_over(max(0, len(self._bytes) - 1) if found is None else found.start())
        return None

    def _pass_over(self, size: int) -> None:
        """Notes that the first `size` bytes belong to the body, and drops them if the body is over the limit."""
        self._searched = size
        if self._skipped + size > self._limit:
            self._skipped, self._searched = self._skipped + size, 0
            del self._bytes[:size]
