"""The window of the source `amqp`: the messages that the broker may send before they are acknowledged."""

import asyncio
import sys
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from datetime import datetime
from time import monotonic
from typing import Final, Literal

from esb_plugins.adapters.amqp.client import Client, ConnectionEnded, ReceivedMessage
from esb_plugins.adapters.amqp.methods import Consume, DeclareQueue
from pamqp import commands

WINDOW_BYTES: Final = 8_000_000
"""The size that the messages of one window should have together."""
MIN_PREFETCH = 2
FIRST_PREFETCH = 100
MAX_PREFETCH = 1000
RESIZE_INTERVAL_S = 5.0
"""The pause after each attempt to change the prefetch."""
HOLD_TIMEOUT_S = 2.0
"""Acknowledgements that are held back are sent when no message was stored for this long."""
FILL_TIMEOUT_S = 2.0
"""The longest wait for the messages that are on their way at a stop."""
CANCEL_TIMEOUT_S: Final = 5.0
"""The time limit for that wait and for the end of the consumer together."""
OFFSET_HEADER: Final = "x-stream-offset"
PRECONDITION_FAILED: Final = 406

StreamOffset = int | datetime | Literal["first", "next"]


class NotAStream(Exception):
    """The broker has refused the offset of a consumer, and closed the channel. AMQP has no other way to tell a queue
    from a stream."""


async def start_consumer(client: Client, queue: str, prefetch: int, offset: StreamOffset | None) -> str:
    """Starts a consumer with this prefetch, and returns its tag. Raises ConnectionEnded or NotAStream."""
    await client.call(commands.Basic.Qos(prefetch_size=0, prefetch_count=prefetch, global_=False), commands.Basic.QosOk)
    consume = Consume(queue=queue, arguments=None if offset is None else {OFFSET_HEADER: offset})
    try:
        return (await client.call(consume, commands.Basic.ConsumeOk)).consumer_tag or ""
    except ConnectionEnded as end:
        if end.code == PRECONDITION_FAILED and f"'{OFFSET_HEADER}'" in str(end):
            raise NotAStream from end
        raise


class RecentSizes:
    """The mean size of a queue's last messages, by which the AMQP prefetch is chosen.

    It covers about a thousand messages, or fewer large ones.
    """

    def __init__(self) -> None:
        self._count = self._bytes = 0.0

    def add(self, count: int, size: int) -> None:
        """Counts messages with their total size. The earlier ones lose half their weight from time to time."""
        if self._count > MAX_PREFETCH or self._bytes > 2 * WINDOW_BYTES:
            self._count, self._bytes = self._count / 2, self._bytes / 2
        self._count += count
        self._bytes += size

    @property
    def fitting_prefetch(self) -> int:
        """The number of such messages that fill WINDOW_BYTES. It is FIRST_PREFETCH until enough were seen."""
        if self._count < FIRST_PREFETCH and self._bytes < WINDOW_BYTES:
            return FIRST_PREFETCH
        return max(MIN_PREFETCH, min(MAX_PREFETCH, int(WINDOW_BYTES * self._count / max(self._bytes, 1))))


def choose_prefetch(current: int, fitting: int, *, ready: int, consumers: int) -> int:
    """Returns the next prefetch. It changes only while the `ready` messages can fill the window at once.

    If the queue has other consumers, the prefetch only moves towards FIRST_PREFETCH. They get their share then, and a
    queue with a single active consumer is not handed to another one."""
    if ready < current:
        return current
    return fitting if consumers == 1 else min(FIRST_PREFETCH, max(fitting, current))


def acknowledge(client: Client, stored: Sequence[int], others: Collection[int]) -> None:
    """Acknowledges the stored tags: with one `multiple` up to the first tag that is not stored, then one by one."""
    first_open = min(others, default=sys.maxsize)
    stored = sorted(stored)  # a message that had to wait for room is stored after later ones
    leading = [tag for tag in stored if tag < first_open]
    if leading:
        client.acknowledge(leading[-1], multiple=True)
    for tag in stored[len(leading) :]:
        client.acknowledge(tag)


class Window:
    """Acknowledges the messages of one connection, and adapts the prefetch to their sizes unless it is `fixed`.

    RabbitMQ has no limit in bytes, and a consumer keeps its prefetch, so a change needs a new consumer. That one starts
    when a whole window is stored and not yet acknowledged: a message that was still on its way to the old consumer
    could return to the queue, and lose its order. `open_tags` were fetched, and are neither stored nor rejected."""

    def __init__(self, client: Client, queue: str, fixed: int | None, sizes: RecentSizes) -> None:
        self.prefetch = fixed or min(FIRST_PREFETCH, sizes.fitting_prefetch)
        self.is_fixed = fixed is not None
        self.open_tags: set[int] = set()
        self._client = client
        self._queue = queue
        self._sizes = sizes
        self._consumer_tag = ""
        self._stored_tags: list[int] = []
        self._has_stored = asyncio.Event()
        self._is_holding = False
        self._resizing: asyncio.Task[None] | None = None
        self._resizing_call = asyncio.Lock()
        """Is held while a change of the prefetch waits for the broker, whose reply would confuse a later call."""
        self._postponed_prefetch = 0

    def begin_with_one(self) -> None:
        """Lets the broker send one message at a time until `widen`. If a message ends the connection, the queue
        counts no return of the others."""
        self._postponed_prefetch = self.prefetch
        self.prefetch = 1

    async def widen(self) -> None:
        """Restores the prefetch after `begin_with_one` has limited it to one message, while that message is not yet
        acknowledged.
        """
        if self._postponed_prefetch:
            self.prefetch = self._postponed_prefetch
            self._postponed_prefetch = 0
            with suppress(ConnectionEnded):  # the session reports the end of its connection
                await self.consume()

    async def consume(self, offset: StreamOffset | None = None) -> None:
        """Starts a consumer, and then cancels the one before: a queue may be deleted with its last consumer. Raises
        ConnectionEnded, and NotAStream."""
        new_tag = await start_consumer(self._client, self._queue, self.prefetch, offset)
        if self._consumer_tag:
            self._client.send(commands.Basic.Cancel(self._consumer_tag, nowait=True))
        self._consumer_tag = new_tag

    def acknowledge(self, messages: Sequence[ReceivedMessage]) -> None:
        """Acknowledges stored messages, and starts a change of the prefetch if that no longer fits their sizes.

        The acknowledgements are held back while the consumer is replaced."""
        tags = [message.tag for message in messages]
        self.open_tags.difference_update(tags)
        self._stored_tags += tags
        self._has_stored.set()
        if not self._is_holding:
            self._send_acknowledgements()
        if self._postponed_prefetch:
            return
        is_fitting = self.prefetch / 2 < self._sizes.fitting_prefetch < self.prefetch * 2
        if not (self.is_fixed or is_fitting) and (self._resizing is None or self._resizing.done()):
            self._resizing = asyncio.create_task(self._resize())

    async def cancel(self, count_unfetched: Callable[[], int]) -> None:
        """Ends the consumer, once its window is full or its queue is empty.

        A quorum queue would take back a message that is still on its way, and mark it as returned."""
        self.is_fixed = True
        with suppress(ConnectionEnded, TimeoutError):  # the messages on their way then return
            async with asyncio.timeout(CANCEL_TIMEOUT_S), self._resizing_call:
                await self.close()
                await self._wait_until_filled(count_unfetched)
                await self._client.call(commands.Basic.Cancel(self._consumer_tag), commands.Basic.CancelOk)

    async def _wait_until_filled(self, count_unfetched: Callable[[], int]) -> None:
        """Waits until the broker has nothing more to send. Raises ConnectionEnded.

        It gives up only between two calls, because the reply to a cancelled call would confuse the next one."""
        deadline = monotonic() + FILL_TIMEOUT_S
        while len(self.open_tags) + count_unfetched() < self.prefetch and monotonic() < deadline:
            queue = await self._read_queue()
            if not queue.message_count:
                return

    async def close(self) -> None:
        """Sends the acknowledgements that were held back, and ends a change of the prefetch."""
        self._send_acknowledgements()
        if self._resizing is not None:
            self._resizing.cancel()
            await asyncio.wait([self._resizing])

    def _send_acknowledgements(self) -> None:
        acknowledge(self._client, self._stored_tags, self.open_tags)
        self._stored_tags = []
        self._is_holding = False

    async def _read_queue(self) -> commands.Queue.DeclareOk:
        """Returns the numbers of the queue's ready messages and of its consumers. Raises ConnectionEnded."""
        return await self._client.call(DeclareQueue(queue=self._queue, passive=True), commands.Queue.DeclareOk)

    async def _resize(self) -> None:
        """Adapts the AMQP prefetch by replacing the consumer, if the state of the queue allows a better one. Then it
        pauses.
        """
        with suppress(ConnectionEnded, TimeoutError):  # the session reports the end of its connection
            async with self._resizing_call:
                queue = await self._read_queue()
            ready = queue.message_count or 0
            consumers = queue.consumer_count or 0
            wanted = choose_prefetch(self.prefetch, self._sizes.fitting_prefetch, ready=ready, consumers=consumers)
            if wanted != self.prefetch and not self.is_fixed:
                await self._replace_consumer(wanted)
        await asyncio.sleep(RESIZE_INTERVAL_S)

    async def _replace_consumer(self, prefetch: int) -> None:
        """Changes the AMQP prefetch by starting a new consumer, once all messages that the old one may get are stored.

        Acknowledgements are held back until then. Raises TimeoutError when the window does not fill, and
        ConnectionEnded when the connection ends.
        """
        self._is_holding = True
        try:
            while len(self._stored_tags) < self.prefetch:
                self._has_stored.clear()
                async with asyncio.timeout(HOLD_TIMEOUT_S):
                    await self._has_stored.wait()
            async with self._resizing_call:
                self.prefetch = prefetch
                await self.consume()
        finally:
            self._send_acknowledgements()
