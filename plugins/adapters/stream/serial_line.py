"""Opens a serial device as a `Connection`."""

import asyncio
import errno
import os
import termios
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import serial
from esb_plugins.adapters.stream.line_options import LineOptions
from serial_asyncio_fast import SerialTransport

from esb import Connection, Frames, Unavailable

READ_AHEAD_BYTES: Final = 16_000_000
"""A line without flow control cannot be made to wait, so much more is read ahead than from a socket."""
SENT_CHECK_S: Final = 0.005


class _Device(serial.Serial):  # type: ignore[misc]
    """A serial port whose `write` and `close` do not block."""

    def write(self, data: bytes) -> int:
        """Writes as many bytes as the device takes, and returns their number.

        Raises BlockingIOError when the device takes nothing. The library's own method would spin until it does.
        """
        return os.write(self.fd, data)

    def close(self) -> None:
        """Closes the port, and discards the bytes that flow control holds back.

        The system would otherwise wait for them for 30 seconds.
        """
        if self.is_open and (self.rtscts or self.xonxoff):
            with suppress(termios.error):  # the device may be gone
                self.reset_output_buffer()
        super().close()


class _LineConnection(Connection):
    """A `Connection` on a serial line. The transport of the library may be ended only once."""

    read_ahead = READ_AHEAD_BYTES

    async def send_raw(self, data: bytes) -> None:
        """Sends bytes, and returns when they have left the machine, which takes long at the speed of a line."""
        await super().send_raw(data)
        while not self._transport.is_closing():
            if not self.detail("serial").out_waiting:
                return
            await asyncio.sleep(SENT_CHECK_S)
        raise ConnectionResetError("the line was closed")

    def close(self) -> None:
        self.abort()

    def abort(self) -> None:
        if not self._transport.is_closing():
            super().abort()


class SerialLine:
    """Opens connections on one serial device, one at a time.

    `open` closes the previous connection, and leaving the block closes the last one.
    """

    def __init__(self, options: LineOptions, frames: Frames, folder: Path) -> None:
        self._options = options
        self._frames = frames
        self._path = folder / options.device
        self._connection: Connection | None = None

    async def __aenter__(self) -> SerialLine:
        return self

    async def __aexit__(self, *error: object) -> None:
        await self._close()

    async def open(self) -> Connection:
        """Opens the device for this process alone. Raises Unavailable."""
        await self._close()
        opening = asyncio.ensure_future(asyncio.to_thread(self._open_device))
        try:
            device = await asyncio.shield(opening)
        except asyncio.CancelledError:
            opening.add_done_callback(_close_unused)
            raise
        connection = self._connection = _LineConnection(self._frames, self._options.device)
        SerialTransport(asyncio.get_running_loop(), connection, device)
        await asyncio.sleep(0)  # the transport calls connection_made in the next turn of the loop
        return connection

    async def _close(self) -> None:
        if self._connection is not None:
            await self._connection.aclose()
            self._connection = None

    def _open_device(self) -> _Device:
        options = self._options
        try:
            return _Device(
                str(self._path),
                options.baud,
                options.data_bits,
                options.parity[0].upper(),
                options.stop_bits,
                timeout=0,
                write_timeout=0,
                xonxoff=options.flow == "xon-xoff",
                rtscts=options.flow == "rts-cts",
                exclusive=True,
            )
        except (OSError, ValueError, termios.error) as error:
            number = getattr(error, "errno", None)
            reason = os.strerror(number).lower() if number else str(error)
            reason = "another program has it" if number in (errno.EAGAIN, errno.EBUSY) else reason
            raise Unavailable(f"{options.device} cannot be opened: {reason}", code="D411") from error


def _close_unused(opening: asyncio.Future[Any]) -> None:
    if not opening.cancelled() and opening.exception() is None:
        opening.result().close()


def check_device(path: Path) -> str:
    """Checks that the device may be opened. Raises Unavailable."""
    if not path.is_char_device():
        raise Unavailable(f"{path} is not a device", code="D411")
    if not os.access(path, os.R_OK | os.W_OK):
        raise Unavailable(f"{path} may not be read and written by this user", code="D411")
    return f"{path} is there, and may be read and written"
