"""The options of the source and the target `mllp`: those of HL7, and the bytes of a frame."""

from typing import Final

from esb_plugins.adapters.stream.framing import read_bytes
from esb_plugins.formats.hl7.headers import MLLP
from esb_plugins.formats.hl7.receiver import ReceiverOptions
from esb_plugins.formats.hl7.sender import SenderOptions
from msgspec import Struct

from esb import Frames, OptionError, Size

MAX_MESSAGE_BYTES: Final = Size(64_000_000)
"""The default of the format `hl7`."""


class Marks(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The option `frame`: the bytes before and after each message."""

    start: str = "<VT>"
    end: str = "<FS><CR>"


def frames_of(marks: Marks | None) -> Frames:
    """Returns the bytes that begin and end an MLLP message, from the option `frame`.

    A usual frame may lack its last byte. Raises OptionError.
    """
    given = marks or Marks()
    start = read_bytes(given.start, "frame")
    end = read_bytes(given.end, "frame")
    if not end.strip(b"\r\n") or start == end:
        raise OptionError(
            "frame",
            "nothing ends a message: end is empty, only a line break, or the same as start",
            'write for example end = "<FS>"',
        )
    return Frames(start=start, end=end, short_end=end[:1] if end == MLLP.end else b"")


class SourceOptions(ReceiverOptions, frozen=True, kw_only=True):
    """The options of the source `mllp`."""

    frame: Marks | None = None
    max_body: Size = MAX_MESSAGE_BYTES

    def check(self) -> None:
        ReceiverOptions.check(self)
        frames_of(self.frame)


class TargetOptions(SenderOptions, frozen=True, kw_only=True):
    """The options of the target `mllp`."""

    frame: Marks | None = None
    max_reply: Size = MAX_MESSAGE_BYTES

    def check(self) -> None:
        SenderOptions.check(self)
        frames_of(self.frame)
