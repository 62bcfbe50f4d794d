"""Consuming queues: each consumer is recorded here and started again on every new connection."""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

import aiormq
from aio_pika.abc import AbstractChannel, AbstractConnection, AbstractIncomingMessage
from msgspec import Struct

from esb.errors import describe
from esb.features.cluster.rabbitmq.connect import (
    CONNECT_TIMEOUT_S,
    CONNECTION_ERRORS,
    close_quietly,
    keeping_cancellation,
    raise_if_cancelled,
)
from esb.features.cluster.rabbitmq.interfaces import FrameHandler, ReceivedFrame

log = logging.getLogger("esb.cluster")

CONSUME_TIMEOUT_S = 2.0
"""Seconds for the reply to a consume request. A quorum queue that is recovering (RabbitMQ 3.10) may never reply, but
replies to the next request."""
MAX_UNANSWERED = 3
"""Consume requests in a row without a reply after which the queue is reported as degraded."""
REFUSED_DELAY_S = 30.0
"""Seconds before a queue that the broker refuses is tried again."""


class QueueConsumer(Struct, eq=False):
    """The consumer of one queue, over all connections. `generation` counts its channels, so that a delivery tag is used
    only on the channel that it came from."""

    queue: str
    handler: FrameHandler
    prefetch: int
    channel: AbstractChannel | None = None
    generation: int = 0
    is_wanted: bool = True
    tag: str = ""
    unanswered: int = 0
    problem: str = ""
    retry_at: float = 0.0

    @property
    def is_open(self) -> bool:
        return self.channel is not None and not self.channel.is_closed

    @property
    def is_consuming(self) -> bool:
        return self.is_open and bool(self.tag)

    async def is_cancelled(self) -> bool:
        """Whether the broker ended the consumer while its channel is open: the queue was deleted, or (RabbitMQ 4.3) a
        frame was not acknowledged in time."""
        if not self.is_open or not self.tag:
            return False
        assert self.channel is not None
        underlay: Any = await self.channel.get_underlay_channel()
        return self.tag not in underlay.consumers


class Consumers:
    """The consumers of one node by queue, each on a channel of its own. `is_usable` returns whether a queue can be
    consumed; `wake` makes the broker's supervisor check soon."""

    def __init__(
        self, is_usable: Callable[[str], bool], health: Callable[[str, str, str], None], wake: Callable[[], None]
    ) -> None:
        self._is_usable = is_usable
        self._health = health
        self._wake = wake
        self.by_queue: dict[str, QueueConsumer] = {}
        self._connection: AbstractConnection | None = None

    def consume(self, queue: str, handler: FrameHandler, *, prefetch: int) -> None:
        consumer = self.by_queue.get(queue)
        if consumer is None:
            self.by_queue[queue] = QueueConsumer(queue, handler, prefetch)
        else:
            consumer.is_wanted = True
            consumer.handler = handler
            consumer.prefetch = prefetch
        self._wake()

    async def stop(self, queue: str) -> None:
        consumer = self.by_queue.get(queue)
        if consumer is None:
            return
        consumer.is_wanted = False
        if consumer.is_consuming:
            assert consumer.channel is not None
            tag, consumer.tag = consumer.tag, ""
            with keeping_cancellation(), suppress(*CONNECTION_ERRORS, TimeoutError):
                async with asyncio.timeout(CONSUME_TIMEOUT_S):
                    await (await consumer.channel.get_underlay_channel()).basic_cancel(tag)

    async def cancel(self, queue: str) -> None:
        consumer = self.by_queue.get(queue)
        if consumer is not None:
            consumer.is_wanted = False
            await self._close(consumer)

    def forget_queue(self, queue: str) -> None:
        """Clears the health entry of a queue that this node no longer uses."""
        if queue in self.by_queue:
            self._report_problem(self.by_queue[queue], "")

    async def acknowledge(self, frame: ReceivedFrame) -> None:
        await self._respond(frame, lambda channel: channel.basic_ack(frame.tag))

    async def discard(self, frame: ReceivedFrame) -> None:
        await self._respond(frame, lambda channel: channel.basic_reject(frame.tag, requeue=False))

    async def _respond(self, frame: ReceivedFrame, call: Callable[[Any], Awaitable[Any]]) -> None:
        """Sends an acknowledgement or a rejection on the channel that the frame came from. On a later channel its tag
        would be unknown, and the broker would close that channel."""
        consumer = self.by_queue.get(frame.queue)
        if consumer is None or consumer.generation != frame.channel or not consumer.is_open:
            return
        assert consumer.channel is not None
        try:
            await call(await consumer.channel.get_underlay_channel())
        except asyncio.CancelledError:
            raise_if_cancelled()
        except CONNECTION_ERRORS as error:
            log.info("an acknowledgement of %s was lost: %s", frame.queue, describe(error))

    def on_connected(self, connection: AbstractConnection) -> None:
        """Takes over a new connection, on which nothing is consumed yet."""
        self._connection = connection
        for consumer in self.by_queue.values():
            consumer.retry_at = 0.0

    def on_disconnected(self) -> None:
        """Drops all channels: they ended with their connection."""
        self._connection = None
        for consumer in self.by_queue.values():
            consumer.channel = None
            consumer.generation += 1

    async def check(self, queue: str, consumer_count: int | None) -> bool:
        """Returns whether the consumer of a queue was lost, and then closes it so that it is started again. A queue
        that should be consumed and reports no consumer has lost this one without notice.
        """
        consumer = self.by_queue.get(queue)
        if consumer is None:
            return False
        if (not consumer_count and consumer.is_wanted and consumer.is_consuming) or await consumer.is_cancelled():
            log.warning("the broker ended the consumer of queue %s: esb subscribes again", queue)
            await self._close(consumer)
            return True
        return False

    async def restart(self, queue: str) -> None:
        """Ends the consumer of a queue, so that `start_missing` starts another."""
        await self._close(self.by_queue[queue])

    async def start_missing(self) -> None:
        """Starts every wanted consumer that does not run."""
        now = asyncio.get_running_loop().time()
        waiting = [
            self._start(consumer)
            for consumer in self.by_queue.values()
            if consumer.is_wanted
            and self._is_usable(consumer.queue)
            and not consumer.is_consuming
            and now >= consumer.retry_at
        ]
        await asyncio.gather(*waiting)

    async def _start(self, consumer: QueueConsumer) -> None:
        """Starts a consumer on a new channel, or on its open one where frames are still to be acknowledged. A refusal
        by the broker affects this queue alone."""
        if not consumer.is_open:
            assert self._connection is not None
            consumer.channel = await self._connection.channel(publisher_confirms=False)
            consumer.generation += 1
        channel = consumer.channel
        generation = consumer.generation
        assert channel is not None

        async def arrived(message: AbstractIncomingMessage) -> None:
            frame = ReceivedFrame(
                consumer.queue, message.body, message.delivery_tag or 0, generation, bool(message.redelivered)
            )
            await consumer.handler(frame)

        try:
            await channel.set_qos(prefetch_count=consumer.prefetch, timeout=CONNECT_TIMEOUT_S)
            queue = await channel.get_queue(consumer.queue, ensure=False)
            consumer.tag = await queue.consume(arrived, timeout=CONSUME_TIMEOUT_S)
        except TimeoutError:
            await self._close(consumer)
            self._count_unanswered(consumer)
        except aiormq.exceptions.ChannelClosed as error:
            consumer.retry_at = asyncio.get_running_loop().time() + REFUSED_DELAY_S
            self._report_problem(consumer, describe(error))
        else:
            consumer.unanswered = 0
            self._report_problem(consumer, "")
            if not consumer.is_wanted:
                await self._close(consumer)  # cancelled while it started

    def _count_unanswered(self, consumer: QueueConsumer) -> None:
        """Counts a consume request without a reply, and reports the queue after several. A recovering queue replies at
        the next attempt. A queue whose broker was killed within a second of its declaration never does (RabbitMQ 3.10,
        tested): it has to be deleted, which loses nothing."""
        consumer.unanswered += 1
        log.info("queue %s did not respond to a consume request: sent again", consumer.queue)
        if consumer.unanswered >= MAX_UNANSWERED:
            reason = (
                f"the queue does not respond. Delete it with rabbitmqctl delete_queue {consumer.queue}. "
                "Its deliveries are then sent again"
            )
            self._report_problem(consumer, reason)
        self._wake()

    def _report_problem(self, consumer: QueueConsumer, reason: str) -> None:
        if reason != consumer.problem:
            consumer.problem = reason
            self._health(f"queue.{consumer.queue}", "degraded" if reason else "up", reason)

    async def _close(self, consumer: QueueConsumer) -> None:
        channel, consumer.channel = consumer.channel, None
        consumer.tag = ""
        consumer.generation += 1
        if channel is not None:
            await close_quietly(channel, CONNECT_TIMEOUT_S)
