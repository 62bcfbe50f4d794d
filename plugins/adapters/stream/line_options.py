"""The options that the source and the target `serial` have in common."""

from typing import Literal

from esb_plugins.adapters.stream.framing import Dialect, Frame, FrameName, read_dialect
from msgspec import Struct

from esb import OptionError


class LineOptions(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The settings of a serial line, and the framing of its messages."""

    device: str
    frame: Frame | FrameName
    baud: int = 9600
    data_bits: Literal[5, 6, 7, 8] = 8
    parity: Literal["none", "even", "odd", "mark", "space"] = "none"
    stop_bits: Literal[1, 2] = 1
    flow: Literal["none", "rts-cts", "xon-xoff"] = "none"
    ack: str = ""
    nak: str = ""

    def dialect(self) -> Dialect:
        return read_dialect(self.frame, self.ack, self.nak)

    def check(self) -> None:
        """Raises OptionError for an invalid device or speed, and for a frame that has no end."""
        if not self.device.strip() or "://" in self.device:
            hint = 'write for example "/dev/ttyS0". For a device server on the network, use the adapter tcp'
            raise OptionError("device", f'"{self.device}" is not a device', hint)
        if self.baud < 1:
            raise OptionError("baud", f"{self.baud} is not a speed", "write for example 9600")
        if self.dialect().ends_with_connection:
            raise OptionError("frame", "nothing ends a message on this line", "give end, length, size or quiet")

    def exclusive_names(self) -> list[str]:
        return [f"serial line {self.device}"]
