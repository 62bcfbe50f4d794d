"""A connection and its channels that always close with a reason.

aiormq raises the reason of a closure in every waiting request, and a bare `Exception` if there is none. It has none
when the stream ends between two frames, as when the broker dies, and when aio-pika closes a channel.

aiormq also logs each loss, with a traceback for each connection. Those records are dropped, because the health of the
broker reports the loss once, with its reason.
"""

import asyncio
import logging
from typing import Any

import aio_pika
import aiormq
from aio_pika.abc import UnderlayConnection
from aiormq.abc import ExceptionType, TimeoutType

_LINES_OF_A_LOSS = (
    "error when creating transport",
    "Unexpected connection close",
    "Server connection %r was stuck",
    "Closing channel %r",
)


def is_repeated_by_esb(record: logging.LogRecord) -> bool:
    """Tells whether a log record of aiormq reports only a lost or refused connection."""
    if record.exc_info and record.name == "aiormq.connection":
        return isinstance(record.exc_info[1], OSError)
    return str(record.msg).startswith(_LINES_OF_A_LOSS)


for _name in ("aiormq.connection", "aiormq.channel"):
    logging.getLogger(_name).addFilter(lambda record: not is_repeated_by_esb(record))


class _Connection(aiormq.Connection):
    """An aiormq connection that always closes with a reason."""

    async def close(self, exc: ExceptionType | None = asyncio.CancelledError, timeout: TimeoutType = None) -> None:
        await super().close(exc or ConnectionError("the connection was closed"), timeout)


class _Transport(UnderlayConnection):
    """An aio-pika transport that opens a `_Connection`."""

    @classmethod
    async def make_connection(cls, url: Any, timeout: TimeoutType = None, **kwargs: Any) -> aiormq.Connection:
        connection = _Connection(url, **kwargs)
        await asyncio.wait_for(connection.connect(), timeout)
        return connection


class _Channel(aio_pika.Channel):
    """An aio-pika channel that always closes with a reason."""

    async def close(self, exc: ExceptionType | None = None) -> None:
        if self.is_initialized:  # aio-pika does not pass the reason on
            channel = await self.get_underlay_channel()
            await channel.close(exc or ConnectionError("the channel was closed"))
        await super().close(exc)


class BrokerConnection(aio_pika.Connection):
    """An aio-pika connection whose requests raise ConnectionError in place of a bare Exception."""

    CHANNEL_CLASS = _Channel

    async def connect(self, timeout: TimeoutType = None) -> None:
        self.transport = await _Transport.connect(self.url, self._report_closure, timeout, **self.kwargs)
        self.connected.set()

    async def _report_closure(self, closing: asyncio.Future[None]) -> None:
        self.connected.clear()
        await self.close_callbacks(None if closing.cancelled() else closing.exception())

    def __del__(self) -> None:
        """Leaves the connection alone. Every open connection is closed explicitly; one that never came up would be
        closed by whichever thread collects it, which has no event loop."""
