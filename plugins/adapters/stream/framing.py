"""The options `frame`, `ack` and `nak`, and the bytes that they stand for."""

import re
from typing import Any, Final, Literal

from msgspec import Struct

from esb import Duration, Frames, LengthPrefix, OptionError, Trait

_CONTROL_NAMES: Final = (
    "NUL", "SOH", "STX", "ETX", "EOT", "ENQ", "ACK", "BEL", "BS", "HT", "LF", "VT", "FF", "CR", "SO", "SI",
    "DLE", "DC1", "DC2", "DC3", "DC4", "NAK", "SYN", "ETB", "CAN", "EM", "SUB", "ESC", "FS", "GS", "RS", "US",
)  # fmt: skip
_NAMED_BYTE: Final = re.compile(rf"<(?:({'|'.join(_CONTROL_NAMES)})|0x([0-9a-f]{{2}}))>", re.IGNORECASE)
_MISSPELT_BYTE: Final = re.compile(r"\\[rnxu0]|^0x[0-9a-fA-F]{2}|^(?:STX|ETX|EOT|CR|LF|CRLF|FF)$")


class Frame(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The option `frame` as a table: how the start and the end of a message are recognised. See `Frames`."""

    start: str = ""
    end: str = ""
    length: LengthPrefix | int | None = None
    size: int | None = None
    quiet: Duration | None = None
    keep_rest: bool = False


FrameName = Literal["stx-etx", "lf", "crlf", "cr", "astm", "astm-64000"]
_ASTM_TEXT_BYTES: Final = frozendict({"astm": 240, "astm-64000": 63_993})
_NAMED_FRAMES: Final = {
    "stx-etx": Frame(start="<STX>", end="<ETX>"),
    "lf": Frame(end="<LF>"),
    "crlf": Frame(end="<CR><LF>"),
    "cr": Frame(end="<CR>"),
}


class Dialect(Struct, frozen=True):
    """The protocol of a line: the frames, and the bytes that acknowledge and refuse a message. `astm` is the most text
    in a frame of ASTM E1381, which has its own acknowledgements; 0 for any other protocol."""

    frames: Frames
    ack: bytes
    nak: bytes
    astm: int = 0

    @property
    def ends_with_connection(self) -> bool:
        """Whether each message has a connection of its own."""
        return self.frames.is_open_ended and self.frames.quiet is None and not self.astm


def is_astm(frame: Frame | FrameName | None) -> bool:
    return frame in _ASTM_TEXT_BYTES


def source_traits(options: Any) -> list[Trait]:
    """The traits of a source with the options `frame` and `ack`. ASTM has its own acknowledgements."""
    if is_astm(options.frame):
        return ["line"]
    return [] if options.ack else ["unconfirmed"]


def target_traits(options: Any) -> list[Trait]:
    """The traits of a target. A response confirms its request."""
    return ["ordered"] if options.answer else ["ordered", *source_traits(options)]


def read_dialect(frame: Frame | FrameName | None, ack: str, nak: str, *, answer: bool = False) -> Dialect:
    """The dialect of these options. Raises OptionError."""
    if isinstance(frame, str) and is_astm(frame):
        if option := "ack" if ack else "nak" if nak else "answer" if answer else "":
            raise OptionError(option, f'{option} has no effect with frame = "{frame}"', "leave it out")
        return Dialect(Frames(), b"", b"", _ASTM_TEXT_BYTES[frame])
    given = _NAMED_FRAMES[frame] if isinstance(frame, str) else frame or Frame()
    if given.quiet is not None and not given.quiet:
        raise OptionError("frame", "a pause of 0 cannot end a message", 'write for example quiet = "200ms"')
    try:
        frames = Frames(
            start=read_bytes(given.start, "frame"),
            end=read_bytes(given.end, "frame"),
            length=given.length,
            size=given.size,
            quiet=given.quiet,
            keep_rest=given.keep_rest,
        )
        prefix = frames.prefix
    except ValueError as error:
        raise OptionError("frame", str(error)) from error
    if given.keep_rest and (prefix is not None or given.size is not None):
        raise OptionError("frame", "keep_rest has no effect with length or size", "leave it out")
    if prefix is None and given.size is None and frames.start and frames.start == frames.end:
        raise OptionError("frame", "start and end are the same", "write end alone, because empty frames are skipped")
    yes = read_bytes(ack, "ack")
    no = read_bytes(nak, "nak")
    if no and not yes:
        raise OptionError("nak", "nak needs ack", 'write ack = "<ACK>"')
    if no and (yes.startswith(no) or no.startswith(yes)):
        raise OptionError("nak", "ack and nak cannot be told apart", "neither may be the beginning of the other")
    return Dialect(frames, yes, no)


def read_bytes(text: str, option: str) -> bytes:
    """The bytes of a text such as `OK<CR><LF>` or `<0xFF>`. Raises OptionError for that option."""
    if not text.isascii() or _MISSPELT_BYTE.search(text):
        hint = 'write bytes by name or number, for example "<CR><LF>" or "<0xFF>"'
        raise OptionError(option, f'it is not clear which bytes "{text}" means', hint)
    return _NAMED_BYTE.sub(_character, text).encode("latin-1")


def _character(found: re.Match[str]) -> str:
    return chr(_CONTROL_NAMES.index(found[1].upper()) if found[1] else int(found[2], 16))
