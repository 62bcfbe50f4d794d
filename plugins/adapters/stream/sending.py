"""Sends a delivery as one frame, and waits for the response if the dialect has one."""

import asyncio
from contextlib import suppress
from typing import Final, Literal

from esb_plugins.adapters.stream.framing import Dialect

from esb import Connection, ConnectionPool, Delivery, Receipt, Rejected, Reply, Unavailable

CLOSE_WAIT_S: Final = 5.0
"""Time that a peer with one message per connection has to close it, or to cut it off."""
PAUSE_FACTOR: Final = 1.5
"""The pause after a message is longer than `quiet` by this factor, so that the peer surely sees it."""
MEDIA_TYPE: Final = "application/octet-stream"

OnNak = Literal["retry", "reject"]


class StreamTarget:
    """Sends each delivery as a frame, and waits for `ack` if the dialect has one.

    With `answer`, the next frame after the message and its `ack` is the reply.
    """

    def __init__(self, pool: ConnectionPool, dialect: Dialect, *, answer: bool, on_nak: OnNak) -> None:
        self._pool = pool
        self._dialect = dialect
        self._wants_answer = answer
        self._on_nak = on_nak

    async def deliver(self, delivery: Delivery) -> Receipt:
        body = await delivery.body()
        async with self._pool.connection(delivery) as connection:
            await connection.send(body)
            if not self._dialect.ends_with_connection:
                return await self._wait_for_outcome(connection)
            try:
                connection.end_sending()
                return await self._wait_for_outcome(connection)
            finally:
                connection.close()

    async def _wait_for_outcome(self, connection: Connection) -> Receipt:
        ack = self._dialect.ack
        nak = self._dialect.nak
        quiet = self._dialect.frames.quiet
        if ack and await connection.receive_mark([ack, nak] if nak else [ack]) != ack:
            if self._on_nak == "reject":
                raise Rejected(f"{connection.peer} answered nak", evidence=nak).without_words()
            raise Unavailable(f"{connection.peer} answered nak", evidence=nak).without_words()
        if self._wants_answer:
            return Receipt(note="answered", reply=Reply(body=await connection.receive(), media_type=MEDIA_TYPE))
        if ack:
            return Receipt(note="acknowledged")
        if self._dialect.ends_with_connection:
            with suppress(TimeoutError):
                async with asyncio.timeout(CLOSE_WAIT_S):
                    await connection.wait_for_end()
        elif quiet is not None:
            await asyncio.sleep(quiet * PAUSE_FACTOR)
        return Receipt(note="sent, not acknowledged")
