"""The framing of messages in a stream of bytes, and the buffer that finds them. This module does no I/O."""

from collections.abc import Sequence
from typing import Final, Literal

from msgspec import Struct

from esb.errors import DecodeError, EncodeError

HEAD_BYTES: Final = 4096
"""The beginning of a broken frame that is kept, so that a refusal can name the message."""
_TAIL_BYTES: Final = 16
"""The end of a frame in which a `short_end` is looked for."""
_VIEW_BYTES: Final = 65_536
"""A larger frame is copied out of the buffer once, not twice."""
_BLANKS: Final = b" \t\r\n\0"


class BrokenFrame(DecodeError):
    """A frame was too large or ended too early. `head` is its beginning. `awaits_answer`: the sender has sent all of
    it. `is_fatal`: the next frame cannot be found, so that the connection must be closed."""

    code = "M700"

    def __init__(self, message: str, head: bytes, *, awaits_answer: bool = False, is_fatal: bool = False) -> None:
        super().__init__(message)
        self.head = bytes(head[:HEAD_BYTES])
        self.awaits_answer = awaits_answer
        self.is_fatal = is_fatal


class LengthPrefix(Struct, frozen=True, forbid_unknown_fields=True):
    """The length before a message: `size` bytes as a big-endian or little-endian number, or as decimal digits.
    `inclusive`: the length counts the prefix too."""

    size: int = 4
    order: Literal["big", "little", "digits"] = "big"
    inclusive: bool = False

    def __post_init__(self) -> None:
        if not 1 <= self.size <= 10:
            raise ValueError("a length prefix has 1 to 10 bytes")

    def read(self, prefix: bytes) -> int | None:
        """The length of the message; None when the prefix is no length."""
        if self.order != "digits":
            number = int.from_bytes(prefix, self.order)
        else:
            number = int(prefix) if prefix.lstrip(b" ").isdigit() else -1
        number -= self.size if self.inclusive else 0
        return number if number >= 0 else None

    def write(self, length: int) -> bytes:
        """The prefix of a message. Raises EncodeError when the length does not fit."""
        number = length + (self.size if self.inclusive else 0)
        if number >= (10 if self.order == "digits" else 256) ** self.size:
            raise EncodeError(f"a length of {number} does not fit into a prefix of {self.size} bytes")
        return b"%0*d" % (self.size, number) if self.order == "digits" else number.to_bytes(self.size, self.order)


class Frames(Struct, frozen=True, kw_only=True):
    """The framing of a protocol: `start`, the `length` prefix, the message, `end`. Each part is optional.

    `length` may be the number of bytes of a big-endian prefix. `size` is for messages of one fixed length. Without
    `end`, `length` and `size`, a message ends with the connection, or after `quiet` seconds without a byte. `limit` is
    the size of the largest message. `patience` is the time in seconds for which a begun frame may get no byte.
    `keep_rest`: a frame without a length that breaks off still counts as a message, such as a printer's last page.
    `short_end` ends a frame too, but only when the next frame, a pause or the end of the connection follows it.
    `limit_option` is the option that sets `limit`, for errors.
    """

    start: bytes = b""
    end: bytes = b""
    length: LengthPrefix | int | None = None
    size: int | None = None
    quiet: float | None = None
    keep_rest: bool = False
    limit: int = 10_000_000
    patience: float = 30.0
    short_end: bytes = b""
    limit_option: str = ""

    def __post_init__(self) -> None:
        if self.length is not None and self.size is not None:
            raise ValueError("a frame has a length prefix or a fixed size, not both")
        if self.size is not None and self.size < 1:
            raise ValueError("a fixed size is at least 1")
        if self.quiet is not None and not self.is_open_ended:
            raise ValueError("a pause ends a frame only when it has no end, length or size")

    @property
    def prefix(self) -> LengthPrefix | None:
        return LengthPrefix(self.length) if isinstance(self.length, int) else self.length

    @property
    def is_open_ended(self) -> bool:
        """Whether the framing has no end mark, length or size."""
        return not self.end and self.length is None and self.size is None

    def wrap(self, message: bytes) -> bytes:
        """The frame of a message. Raises EncodeError when the receiver would not get exactly this message."""
        if (prefix := self.prefix) is not None:
            return self.start + prefix.write(len(message)) + message + self.end
        if self.size is not None and len(message) != self.size:
            raise EncodeError(f"the message has {len(message)} bytes, and a frame has {self.size}")
        if self.size is None and self.end:
            for name, mark in (("start", self.start), ("end", self.end)):
                at = (message + self.end).find(mark) if mark else -1
                if 0 <= at < len(message):
                    raise EncodeError(f"the message contains the {name} of a frame ({mark.hex(' ')}) at byte {at}")
        return self.start + message + self.end


class FrameBuffer:
    """Collects bytes and returns the messages in them. `skipped` counts the bytes outside of frames, without blanks
    and line ends. `outside` is the beginning of these bytes."""

    def __init__(self, frames: Frames) -> None:
        self.skipped = 0
        self.outside = bytearray()
        self._has_short_ends = False
        self._frames = frames
        self._prefix = frames.prefix
        self._bytes = bytearray()
        self._is_inside = False
        self._searched = 0
        self._too_large: bytes | None = None

    def __len__(self) -> int:
        return len(self._bytes)

    @property
    def is_begun(self) -> bool:
        """Whether a part of a frame has arrived. It is exact after `next` has returned None."""
        return self._is_inside if self._frames.start else bool(self._bytes) or self._too_large is not None

    @property
    def is_empty(self) -> bool:
        """Whether nothing has arrived but blanks between frames."""
        return not self.is_begun and not self._bytes.strip(_BLANKS)

    @property
    def head(self) -> bytes:
        """The beginning of the bytes that are no message yet."""
        return self._too_large or bytes(self._bytes[:HEAD_BYTES])

    @property
    def has_short_end(self) -> bool:
        """Whether the begun frame is complete if no more bytes come."""
        return self._find_short_end(len(self._bytes)) >= 0

    def take_all(self) -> bytes:
        """Removes and returns all bytes, whatever their frames are."""
        return self._remove(len(self._bytes))

    def feed(self, data: bytes) -> None:
        self._bytes += data

    def next(self) -> bytes | None:
        """The next message; None when it is not complete yet. Raises BrokenFrame, and skips that frame."""
        if not self._bytes or not (self._is_inside or self._find_start()):
            return None
        if self._prefix is not None or self._frames.size is not None:
            return self._next_counted()
        if self._frames.end:
            return self._next_delimited()
        if len(self._bytes) > self._frames.limit:
            raise BrokenFrame(self._size_fault(), self._remove(len(self._bytes)), is_fatal=True)
        return None

    def finish(self, cause: str) -> bytes | None:
        """Ends the begun frame, because no more bytes come. Returns it if it is open-ended, and None if there is none.
        Otherwise raises BrokenFrame with the cause."""
        if not self.is_begun:
            return None
        if self._frames.is_open_ended:
            return self._remove(len(self._bytes))
        if (at := self._find_short_end(len(self._bytes))) >= 0:
            self._has_short_ends = True
            return self._end_frame(at, len(self._bytes) - at)
        is_line = not self._frames.start and self._prefix is None and self._frames.size is None
        if is_line and self._too_large is None and not self._bytes.strip(_BLANKS):
            self._remove(len(self._bytes))
            return None
        if self._frames.keep_rest and self._too_large is None and self._prefix is None and self._frames.size is None:
            return self._remove(len(self._bytes))
        raise self.abandon(cause)

    def next_mark(self, marks: Sequence[bytes]) -> bytes | None:
        """The next mark outside of a frame; None when it is not complete yet. Blanks before it are
        skipped. Raises BrokenFrame for other bytes."""
        while self._bytes:
            for mark in marks:
                if self._bytes.startswith(mark):
                    return self._remove(len(mark))
            if any(mark.startswith(self._bytes) for mark in marks):
                break
            if self._bytes[0] not in _BLANKS:
                expected = " or ".join(mark.hex(" ") for mark in marks)
                raise BrokenFrame(f"{self._bytes[:8].hex(' ')} is not {expected}", bytes(self._bytes), is_fatal=True)
            del self._bytes[0]
        return None

    def abandon(self, cause: str) -> BrokenFrame:
        """Removes the begun frame, and returns the error for it."""
        head, self._too_large = self._too_large, None
        rest = self._remove(len(self._bytes))
        if end := self._frames.end:
            cause += f", and its end ({end.hex(' ')}) is missing"
        fault = self._size_fault() if head else f"a frame broke off after {len(rest)} bytes: {cause}"
        return BrokenFrame(fault, head or rest, is_fatal=not self._frames.start)

    def _find_start(self) -> bool:
        """Skips everything up to the start of a frame. Returns whether it was found."""
        start = self._frames.start
        at = self._bytes.find(start)
        if at:
            count = at if at > 0 else len(self._bytes) - _partial_mark(self._bytes, start)
            self.skipped += len(self._bytes[:count].translate(None, _BLANKS))
            if self.outside or self._bytes[:count].strip(_BLANKS):
                self.outside += self._bytes[: min(count, HEAD_BYTES - len(self.outside))]
            del self._bytes[:count]
        if at >= 0:
            del self._bytes[: len(start)]
            self._is_inside = True
        return at >= 0

    def _next_delimited(self) -> bytes | None:
        """Returns the next message that ends with the end mark, or None.

        Raises BrokenFrame for a cut or too large one.
        """
        start = self._frames.start
        end = self._frames.end
        at = self._bytes.find(end, self._searched)
        again = self._bytes.find(start, self._searched, len(self._bytes) if at < 0 else at) if start else -1
        if again >= 0 and (at >= 0 or again < len(self._bytes) - _partial_mark(self._bytes, end)):
            if (short := self._find_short_end(again)) >= 0:
                return self._end_frame(short, again - short)
            head, self._too_large = self._too_large, None
            rest = self._remove(again)
            raise BrokenFrame(f"a frame broke off after {again} bytes: the next one began", head or rest)
        if at < 0:
            if self._has_short_ends and self.has_short_end:  # this peer's frames need no pause
                return self.finish("")
            overlap = _TAIL_BYTES if self._frames.short_end else 0
            self._searched = max(0, len(self._bytes) - max(len(start), len(end), overlap) + 1)
            if self._searched > self._frames.limit or self._too_large is not None:
                self._too_large = self._too_large or bytes(self._bytes[:HEAD_BYTES])
                del self._bytes[: self._searched]
                self._searched = 0
            return None
        return self._end_frame(at, len(end))

    def _find_short_end(self, before: int) -> int:
        """Returns the position of a `short_end` mark that only blanks separate from `before`, or -1."""
        mark = self._frames.short_end
        begin = max(0, before - _TAIL_BYTES)
        tail = self._bytes[begin:before].rstrip(_BLANKS)
        return begin + len(tail) - len(mark) if mark and tail.endswith(mark) else -1

    def _end_frame(self, at: int, behind: int) -> bytes:
        head, self._too_large = self._too_large, None
        message = self._remove(at, behind)
        if head is not None or at > self._frames.limit:
            raise BrokenFrame(self._size_fault(), head or message, awaits_answer=True)
        return message

    def _next_counted(self) -> bytes | None:
        """Returns the next message that has a length prefix or a fixed size, or None. Raises BrokenFrame."""
        skip = 0
        length = self._frames.size
        end = self._frames.end
        if self._prefix is not None:
            skip = self._prefix.size
            if len(self._bytes) < skip:
                return None
            length = self._prefix.read(bytes(self._bytes[:skip]))
        if length is None:
            raise self._lose_frame(f"{self._bytes[:skip].hex(' ')} is not a length")
        if length > self._frames.limit:
            raise self._lose_frame(f"{self._size_fault()}: its length is {length}")
        if len(self._bytes) < skip + length + len(end):
            return None
        if not self._bytes.startswith(end, skip + length):
            raise self._lose_frame(f"a frame does not end after {length} bytes")
        del self._bytes[:skip]
        return self._remove(length, len(end))

    def _lose_frame(self, fault: str) -> BrokenFrame:
        """Leaves a frame whose length is wrong, and returns the error for it. Only a start mark leads to the next
        frame.
        """
        self._is_inside = False
        return BrokenFrame(fault, bytes(self._bytes[:HEAD_BYTES]), is_fatal=not self._frames.start)

    def _remove(self, count: int, behind: int = 0) -> bytes:
        """Removes and returns the first bytes, which end the frame."""
        found = bytes(self._bytes[:count] if count < _VIEW_BYTES else memoryview(self._bytes)[:count])
        del self._bytes[: count + behind]
        self._is_inside = False
        self._searched = 0
        return found

    def _size_fault(self) -> str:
        option = f" (option {self._frames.limit_option})" if self._frames.limit_option else ""
        return f"a frame is larger than the limit of {self._frames.limit} bytes{option}"


def _partial_mark(data: bytearray, mark: bytes) -> int:
    """The number of bytes at the end of the data that may be the beginning of the mark."""
    return next((count for count in range(len(mark) - 1, 0, -1) if data.endswith(mark[:count])), 0)
