"""The topic exchange of a group for events to other buses and programs, and the queue of a subscription to another bus.

Each has a connection of its own, so that neither delays deliveries.
"""

import asyncio
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, suppress

import aio_pika
import aiormq
from aio_pika.abc import AbstractChannel, AbstractExchange, AbstractIncomingMessage

from esb.features.cluster.rabbitmq.connect import (
    CONNECT_TIMEOUT_S,
    Server,
    close_quietly,
    open_connection,
    raise_if_cancelled,
    watch_consumer,
)
from esb.features.cluster.rabbitmq.event_format import BrokerEvent, header_bytes, to_event, to_message
from esb.features.cluster.rabbitmq.topology import Topology
from esb.message.topic_names import topic_matches

CONFIRM_TIMEOUT_S = 15.0
"""Seconds without a confirm after which it is unknown whether the broker has an event. It is published again with the
same id."""
PREFETCH_EVENTS = 200
"""Events that are received before the first of them is acknowledged."""
SMALL_BODY_BYTES = 4096
"""Size of a body that every broker takes."""
RESERVED_HEADER_BYTES = 1024
"""Room in the frame of the headers for the properties, and for the headers that the broker adds."""
MAX_BINDING_HASHES = 2
"""Number of `#` in a binding key that RabbitMQ 4.3 allows."""
REBIND_INTERVAL_S = 10.0
"""Seconds without an event after which a queue is bound again: the broker does not notify a consumer when its binding
is deleted."""


@asynccontextmanager
async def open_exchange(server: Server, number: int, topology: Topology) -> AsyncIterator[TopicExchange]:
    """The exchange that a group publishes to. Raises one of CONNECTION_ERRORS, TimeoutError."""
    async with _open_channel(server, number, f"esb {topology.group} topics") as channel:
        frame_bytes = (await channel.get_underlay_channel()).connection.connection_tune.frame_max or sys.maxsize
        yield TopicExchange(channel, await _declare_exchange(channel, topology), frame_bytes - RESERVED_HEADER_BYTES)


async def _declare_exchange(channel: AbstractChannel, topology: Topology) -> AbstractExchange:
    return await channel.declare_exchange(
        topology.topic_exchange, aio_pika.ExchangeType.TOPIC, durable=True, timeout=CONNECT_TIMEOUT_S
    )


class TopicExchange:
    """The declared exchange, open as long as its connection.

    A broker does not announce its largest message, and closes the channel for a larger one. An event that is larger
    than all before it is therefore published alone, so that a refusal affects no other event.
    """

    def __init__(self, channel: AbstractChannel, exchange: AbstractExchange, max_header_bytes: int) -> None:
        self._channel = channel
        self._exchange = exchange
        self._max_header_bytes = max_header_bytes
        self._confirmed_bytes = SMALL_BODY_BYTES
        self._refused_bytes = sys.maxsize

    async def publish(self, events: Sequence[BrokerEvent]) -> dict[str, str]:
        """Returns when every bound queue has the events, in order, except for those that are too large. The result has
        their ids and the reasons. Raises one of CONNECTION_ERRORS, TimeoutError."""
        refused: dict[str, str] = {}
        batch: list[tuple[aio_pika.Message, str]] = []
        for event in events:
            message = to_message(event)
            if (size := header_bytes(message)) > self._max_header_bytes:
                refused[event.id] = f"its headers have {size} bytes, too many for frame_max of the broker"
            elif len(event.body) <= self._confirmed_bytes:
                batch.append((message, event.topic))
            else:
                await self._send(batch)
                batch = []
                if not await self._send_largest(message, event.topic):
                    refused[event.id] = f"it has {len(event.body)} bytes, more than max_message_size of the broker"
        await self._send(batch)
        return refused

    async def _send_largest(self, message: aio_pika.Message, topic: str) -> bool:
        """Publishes a message that may be too large. Returns whether the broker has it."""
        if len(message.body) >= self._refused_bytes:
            return False
        try:
            await self._send([(message, topic)])
        except aiormq.exceptions.ChannelPreconditionFailed:
            self._refused_bytes = len(message.body)
            await _reopen(self._channel)
            return False
        self._confirmed_bytes = len(message.body)
        return True

    async def _send(self, batch: Sequence[tuple[aio_pika.Message, str]]) -> None:
        try:
            async with asyncio.timeout(CONFIRM_TIMEOUT_S):
                await asyncio.gather(*(self._exchange.publish(*item, mandatory=False) for item in batch))
        except asyncio.CancelledError as error:
            raise_if_cancelled()
            raise ConnectionError("the connection was lost") from error


def binding_key(pattern: str) -> str:
    """A key that every RabbitMQ allows. It matches the topics of the pattern, and possibly more."""
    if pattern.count("#") <= MAX_BINDING_HASHES:
        return pattern
    return f"{pattern.partition('#')[0]}#{pattern.rpartition('#')[2]}"


@asynccontextmanager
async def open_subscription(
    server: Server, number: int, topology: Topology, name: str, bus: str, pattern: str
) -> AsyncIterator[SubscriptionEvents]:
    """The queue of a subscription to the topics of another bus, declared and bound where it is missing. One node of the
    group at a time receives its events, so that they keep their order. Raises one of CONNECTION_ERRORS,
    TimeoutError."""
    async with _open_channel(server, number, f"esb {topology.group} {name}") as channel:
        queue = topology.subscription_queue(name)
        is_new = await _is_missing(channel, queue)
        declared = await channel.declare_queue(
            queue, durable=True, arguments=topology.queue_arguments(queue), timeout=CONNECT_TIMEOUT_S
        )

        async def bind() -> None:
            exchange = await _declare_exchange(channel, Topology(bus))
            await declared.bind(exchange, binding_key(pattern), timeout=CONNECT_TIMEOUT_S)

        await bind()
        await channel.set_qos(prefetch_count=PREFETCH_EVENTS, timeout=CONNECT_TIMEOUT_S)
        queue_events = SubscriptionEvents(pattern, bind, is_new=is_new)
        await watch_consumer(channel, queue_events.end)
        await declared.consume(queue_events.add, timeout=CONNECT_TIMEOUT_S)
        raise_if_cancelled()
        yield queue_events


async def _is_missing(channel: AbstractChannel, queue: str) -> bool:
    try:
        await channel.declare_queue(queue, passive=True, timeout=CONNECT_TIMEOUT_S)
    except aiormq.exceptions.ChannelNotFoundEntity:
        await _reopen(channel)
        return True
    return False


async def _reopen(channel: AbstractChannel) -> None:
    """Opens a channel again that the broker has closed with a refusal."""
    async with asyncio.timeout(CONNECT_TIMEOUT_S):
        await channel.closed()
        await channel.reopen()
    raise_if_cancelled()


@asynccontextmanager
async def open_counter(
    server: Server, number: int, topology: Topology
) -> AsyncIterator[Callable[[str], Awaitable[int]]]:
    """A function that returns how many events wait in the queue of a subscription. Raises one of CONNECTION_ERRORS,
    TimeoutError, also where the queue does not exist."""
    async with _open_channel(server, number, f"esb {topology.group} lag") as channel:

        async def waiting(name: str) -> int:
            queue = topology.subscription_queue(name)
            queue_info = await channel.declare_queue(queue, durable=True, passive=True, timeout=CONNECT_TIMEOUT_S)
            return queue_info.declaration_result.message_count or 0

        yield waiting


class SubscriptionEvents:
    """The events that were received and not acknowledged yet. `is_new`: the queue did not exist before."""

    def __init__(self, pattern: str, bind: Callable[[], Awaitable[None]], *, is_new: bool) -> None:
        self.is_new = is_new
        self._pattern = pattern
        self._bind = bind
        self._received: asyncio.Queue[AbstractIncomingMessage | None] = asyncio.Queue()
        self._last: AbstractIncomingMessage | None = None

    async def add(self, message: AbstractIncomingMessage) -> None:
        """Queues an event that was received."""
        self._received.put_nowait(message)

    def end(self) -> None:
        """Marks the end of the consumer."""
        self._received.put_nowait(None)

    async def next(self) -> Sequence[BrokerEvent]:
        """Waits for events and returns all that are there. Raises ConnectionError when the consumer has ended."""
        received = [await self._wait_for_message()]
        while not self._received.empty():
            received.append(self._received.get_nowait())
        messages = [message for message in received if message is not None]
        if len(messages) < len(received):
            raise ConnectionError("the connection was lost, or the broker cancelled the subscription")
        self._last = messages[-1]
        is_exact = binding_key(self._pattern) == self._pattern
        return [event for event in map(to_event, messages) if is_exact or topic_matches(self._pattern, event.topic)]

    async def _wait_for_message(self) -> AbstractIncomingMessage | None:
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(REBIND_INTERVAL_S):
                    return await self._received.get()
            await self._bind()
            raise_if_cancelled()

    async def acknowledge(self) -> None:
        """Removes the events that `next` returned from the queue."""
        assert self._last is not None
        await self._last.ack(multiple=True)


@asynccontextmanager
async def _open_channel(server: Server, number: int, name: str) -> AsyncIterator[AbstractChannel]:
    """Opens a channel for the block. A cancelled block raises its cancellation, even if aio-pika turned it into another
    error."""
    try:
        connection = await open_connection(server, number, name)
        try:
            channel = await connection.channel(publisher_confirms=True)
            raise_if_cancelled()
            yield channel
        finally:
            await close_quietly(connection)
    finally:
        raise_if_cancelled()
