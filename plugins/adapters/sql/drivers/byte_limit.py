"""Ends a connection that receives too much. The drivers of servers read a whole result before they return a row, and no
LIMIT applies to the size of a row, to RETURNING or to a procedure."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

from esb_plugins.adapters.sql.database import TooLarge

from esb import DeliveryError

WIRE_FACTOR: Final = 2.5
"""A row of small numbers is larger on the wire than in JSON."""
LARGE_PIECE_BYTES: Final = 50_000


class _Meter(asyncio.Protocol):
    """Counts the bytes from a transport to the driver's protocol, and aborts the connection when `room` is used up."""

    def __init__(self, transport: asyncio.Transport, room: float) -> None:
        self._transport = transport
        self.driver: Any = transport.get_protocol()
        self.room = room

    def connection_lost(self, error: Exception | None) -> None:
        self.driver.connection_lost(error)

    def eof_received(self) -> bool:
        return hasattr(self.driver, "eof_received") and bool(self.driver.eof_received())

    def pause_writing(self) -> None:
        self.driver.pause_writing()

    def resume_writing(self) -> None:
        self.driver.resume_writing()

    def data_received(self, data: bytes) -> None:
        self.room -= len(data)
        if len(data) > LARGE_PIECE_BYTES:  # or the loop reads many more, which the driver turns into rows at once
            self._transport.pause_reading()
            asyncio.get_running_loop().call_soon(self._transport.resume_reading)
        if self.room < 0:
            self._transport.abort()
        elif not isinstance(self.driver, asyncio.BufferedProtocol):
            self.driver.data_received(data)
        else:
            while data:
                buffer = memoryview(self.driver.get_buffer(len(data)))
                count = min(len(buffer), len(data))
                buffer[:count], data = data[:count], data[count:]
                self.driver.buffer_updated(count)


@contextmanager
def limit_received(transport: asyncio.Transport, size: int) -> Iterator[None]:
    """Aborts the connection and raises TooLarge if it receives far more than `size` bytes within the block.

    This implements `Database.limit_bytes` for a driver with an asyncio transport.
    """
    meter = _Meter(transport, size * WIRE_FACTOR)
    transport.set_protocol(meter)
    try:
        yield
    except DeliveryError:
        if meter.room >= 0:
            raise
    finally:
        if not transport.is_closing():
            transport.set_protocol(meter.driver)
    if meter.room < 0:
        raise TooLarge
