"""The target `mllp`: sends a message, reads its answers, and reports a refusal that comes after the delivery."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final
from weakref import WeakKeyDictionary

from esb_plugins.adapters.mllp.options import TargetOptions, frames_of
from esb_plugins.formats.hl7.acknowledgements import is_acknowledgement
from esb_plugins.formats.hl7.sender import History, ResultWait, Sender

from esb import BrokenFrame, Connection, ConnectionPool, Context, Delivery, MaybeSent, Receipt

PAUSE_S: Final = 0.05
"""An answer without a frame is complete after a pause of this length."""
MAX_UNFRAMED_BYTES: Final = 4000
"""A connection keeps only the beginning of bytes outside of frames, so a longer answer may be incomplete."""
MAX_ARRIVED: Final = 1000
LATE_REFUSAL_S: Final = 24 * 3600
"""The target is degraded for at least this time after a late refusal."""


class MllpTarget:
    """Sends each delivery as an HL7 message, and waits for its acknowledgement.

    Open `pool` before the first delivery.
    """

    def __init__(self, options: TargetOptions, context: Context) -> None:
        self.pool = ConnectionPool(options, frames_of(options.frame), context, on_unasked=self._read_unasked)
        self._options = options
        self._context = context
        self._wait = ResultWait(options, context.timeout)
        self._histories: WeakKeyDictionary[Connection, History] = WeakKeyDictionary()
        self._late_refusals = 0
        self._degraded_until = 0.0

    async def deliver(self, delivery: Delivery) -> Receipt | None:
        sender = Sender(await delivery.body(), delivery.id, self._options)
        while sender.receipt is None:
            async with self.pool.connection(delivery) as connection:
                if (history := self._histories.get(connection)) is None:
                    history = self._histories[connection] = History(self._read_late)
                if sender.control_id in history:  # a second answer to the earlier message would pass for ours
                    connection.close()
                    continue
                try:
                    await self._exchange(sender, history, connection, delivery)
                finally:
                    history.add(sender.control_id, delivery.id, sender.code)
                    if not self._options.match_id:
                        connection.close()
        if self._late_refusals and self._context.clock.now() > self._degraded_until:
            self._late_refusals = 0
            self._context.health("up")
        return sender.receipt

    async def _exchange(self, sender: Sender, history: History, connection: Connection, delivery: Delivery) -> None:
        """Sends a message and reads its answers.

        After a commit acknowledgement (CA) it may wait for the final result.
        """
        await connection.send(sender.message)
        while sender.receipt is None:
            for answer in await _receive(connection):
                sender.read(answer, history)
            delivery.exchange.skipped = sender.skipped
        if sender.code != "CA":
            return
        seconds = self._wait.seconds(sender, self._context.clock.now() - delivery.created)
        if seconds:
            try:
                async with asyncio.timeout(seconds):
                    while sender.code == "CA":
                        for answer in await _receive(connection):
                            sender.read(answer, history)
            except TimeoutError:
                self._wait.sends_results = False
            except OSError, BrokenFrame, MaybeSent:
                connection.close()  # the peer has stored the message
            else:
                self._wait.sends_results = True

    def _read_unasked(self, connection: Connection) -> None:
        """Reads the answers that arrived on a connection while no delivery was waiting for them."""
        if (history := self._histories.get(connection)) is not None:
            for answer in (*connection.take_arrived(MAX_ARRIVED), connection.outside, connection.unfinished):
                history.read(answer)
            connection.take_skipped()

    def _read_late(self, refusal: str) -> None:
        """Handles an HL7 acknowledgement that came after its delivery had ended; a refusal degrades the health.

        `refusal` is "" for a success.
        """
        self._wait.sends_results = True
        if refusal:
            self._late_refusals += 1
            self._degraded_until = self._context.clock.now() + LATE_REFUSAL_S
            self._context.health("degraded", f"D780 late refusal number {self._late_refusals}: {refusal}")


async def _receive(connection: Connection) -> list[bytes]:
    """The answers that have arrived, with a frame or without one; waits for the first."""
    frames: list[bytes] = []
    outside = b""
    while not frames:
        try:
            frames = [await connection.receive(PAUSE_S), *connection.take_arrived(MAX_ARRIVED)]
        except TimeoutError:
            pass
        except ConnectionError:
            outside = connection.outside
            if not _is_whole(outside):
                raise
        before, outside = outside, connection.outside
        if outside and (frames or outside == before) and _is_whole(outside):
            connection.take_skipped()
            return [outside, *frames]
    return frames


def _is_whole(outside: bytes) -> bool:
    """Whether bytes that came outside of a frame are a complete acknowledgement."""
    return len(outside) <= MAX_UNFRAMED_BYTES and is_acknowledgement(outside)


@asynccontextmanager
async def open_target(options: TargetOptions, context: Context) -> AsyncIterator[MllpTarget]:
    target = MllpTarget(options, context)
    async with target.pool:
        yield target
