"""Control messages between the nodes of a group over RabbitMQ: a broadcast reaches all nodes, a reply the sender.

The channel has a connection of its own, so that trouble here never affects deliveries. Messages are not stored: a node
that was away asks again when it is back.
"""

import asyncio
import logging
import random
from collections.abc import Awaitable, Callable
from contextlib import suppress
from uuid import uuid4

import aio_pika
import aiormq
from aio_pika.abc import AbstractChannel, AbstractConnection, AbstractExchange, AbstractIncomingMessage

from esb.clock import wait_for_event
from esb.engine.peers import Disconnected
from esb.errors import describe
from esb.features.cluster.rabbitmq.connect import (
    CONNECT_TIMEOUT_S,
    CONNECTION_ERRORS,
    Server,
    close_quietly,
    is_blocked,
    is_cancelled,
    open_connection,
    raise_if_cancelled,
    watch_consumer,
)
from esb.features.cluster.rabbitmq.encrypted_frames import FrameCipher
from esb.features.cluster.rabbitmq.interfaces import ControlMessage

log = logging.getLogger("esb.cluster")

PREFETCH_MESSAGES = 64
"""Control messages that are handled at once."""
SEND_TIMEOUT_S = 3.0
"""Seconds for sending one message. A broker that is short of memory accepts none and reports nothing."""
BLOCKED_POLL_S = 1.0
"""Seconds between two checks of whether the broker reads again."""
MIN_RECONNECT_DELAY_S = 0.2
MAX_RECONNECT_DELAY_S = 3.0
LOST = "the connection was lost"
"""This reason is not logged, because the next attempt either succeeds or has a better one."""


class RabbitMQControlChannel:
    """Implements `interfaces.ControlChannel` over RabbitMQ. `run` keeps it connected until it is cancelled.
    `on_message` receives every broadcast, including this node's own."""

    def __init__(
        self,
        server: Server,
        group: str,
        node: str,
        health: Callable[[str, str, str], None],
        frames: FrameCipher | None = None,
    ) -> None:
        self._frames = frames or FrameCipher()
        self._server = server
        self._name = f"{group}.control"
        self._node = node
        self._health = health
        self._host = random.randrange(max(1, len(server.hosts)))
        self._connection: AbstractConnection | None = None
        self._channel: AbstractChannel | None = None
        self._exchange: AbstractExchange | None = None
        self._queue = ""
        self._lost = asyncio.Event()
        self._was_blocked = False
        self.on_message: Callable[[ControlMessage], Awaitable[None]] = _ignore_message
        self.on_connected: Callable[[], Awaitable[None]] = _do_nothing
        self.on_closing: Callable[[], Awaitable[None]] = _do_nothing

    @property
    def connected(self) -> bool:
        return self._exchange is not None and not self._lost.is_set() and not self._was_blocked

    @property
    def address(self) -> str:
        """The `reply_to` of this node, until the connection ends."""
        return self._queue

    def reconnect(self) -> None:
        """Closes the connection and opens a new one."""
        self._lost.set()

    async def broadcast(self, kind: str, body: bytes, *, seconds: float, about: str = "") -> None:
        """Sends a message to all nodes; the broker drops it after `seconds`. Replies carry `about`. Raises
        Disconnected."""
        await self._send(self._exchange, self._name, kind, body, seconds, about)

    async def reply(self, to: ControlMessage, kind: str, body: bytes, *, seconds: float) -> None:
        """Sends a message to the sender of `to`. Raises Disconnected."""
        exchange = None if self._channel is None else self._channel.default_exchange
        await self._send(exchange, to.reply_to, kind, body, seconds, to.about)

    async def _send(
        self, exchange: AbstractExchange | None, key: str, kind: str, body: bytes, seconds: float, about: str
    ) -> None:
        if exchange is None or not self.connected:
            raise Disconnected("not connected")
        if await self._is_blocked():
            raise Disconnected("the broker accepts nothing now")
        message = aio_pika.Message(
            self._frames.seal(body, kind),
            type=kind,
            expiration=seconds,
            reply_to=self._queue,
            correlation_id=about or None,
        )
        try:
            async with asyncio.timeout(SEND_TIMEOUT_S):
                await exchange.publish(message, routing_key=key, mandatory=False)
            raise_if_cancelled()
        except (*CONNECTION_ERRORS, TimeoutError, asyncio.CancelledError) as error:
            raise_if_cancelled()
            self.reconnect()
            reason = LOST if isinstance(error, asyncio.CancelledError) else describe(error)
            raise Disconnected(reason) from error

    async def run(self) -> None:
        """Connects, and reconnects after every loss, until cancelled. Logs each reason once for an outage."""
        pause = MIN_RECONNECT_DELAY_S
        known_reasons = {LOST}
        while True:
            try:
                await self._connect()
                pause = MIN_RECONNECT_DELAY_S
                known_reasons = {LOST}
                await self.on_connected()
                raise_if_cancelled()
                await self._wait_until_lost()
                reason = LOST
            except asyncio.CancelledError:
                if is_cancelled():
                    await self._shut_down()
                    raise
                reason = LOST
            except aiormq.exceptions.ChannelClosed as error:
                reason = describe(error)
                self._health("control", "degraded", f"the broker refuses the channel between the nodes: {reason}")
            except (*CONNECTION_ERRORS, Disconnected, TimeoutError) as error:
                reason = describe(error)
            if reason not in known_reasons:
                known_reasons.add(reason)
                log.info("the connection to the other nodes is lost: %s", self._server.without_password(reason))
            await self._close()
            raise_if_cancelled()
            await asyncio.sleep(pause * random.uniform(0.5, 1.0))
            pause = min(pause * 2, MAX_RECONNECT_DELAY_S)

    async def _wait_until_lost(self) -> None:
        """Returns when the connection is lost. A broker that is short of memory or disk keeps it open; `on_connected`
        is called again once it reads, because no node received the messages in between."""
        while not self._lost.is_set():
            await wait_for_event(self._lost, BLOCKED_POLL_S)
            if self._was_blocked and not await self._is_blocked():
                self._was_blocked = False
                await self.on_connected()

    async def _is_blocked(self) -> bool:
        """Whether the broker reads nothing now. The channel then counts as disconnected until `on_connected` was called
        again."""
        blocked = self._connection is not None and await is_blocked(self._connection)
        self._was_blocked = self._was_blocked or blocked
        return blocked

    async def _connect(self) -> None:
        """Declares the exchange and the queue on each new connection: the queue ends with its connection."""
        self._lost.clear()
        self._was_blocked = False
        self._host += 1
        self._connection = await open_connection(self._server, self._host, f"esb {self._name}")
        self._connection.close_callbacks.add(lambda *_: self._lost.set())
        channel = await self._connection.channel(publisher_confirms=False)
        await watch_consumer(channel, self._lost.set)
        await channel.set_qos(prefetch_count=PREFETCH_MESSAGES, timeout=CONNECT_TIMEOUT_S)
        exchange = await channel.declare_exchange(
            self._name, aio_pika.ExchangeType.FANOUT, durable=True, timeout=CONNECT_TIMEOUT_S
        )
        # The name is new each time: the queue of a connection that was just lost is still locked. The type is given
        # because a virtual host may default to quorum queues, which cannot be exclusive.
        queue = await channel.declare_queue(
            f"{self._name}.{self._node}.{uuid4().hex[:8]}",
            exclusive=True,
            auto_delete=True,
            arguments={"x-queue-type": "classic"},
            timeout=CONNECT_TIMEOUT_S,
        )
        await queue.bind(exchange, timeout=CONNECT_TIMEOUT_S)
        await queue.consume(self._receive, timeout=CONNECT_TIMEOUT_S)
        self._channel = channel
        self._exchange = exchange
        self._queue = queue.name
        self._health("control", "up", "")

    async def _receive(self, message: AbstractIncomingMessage) -> None:
        opened = self._frames.open(message.body)
        received = ControlMessage(
            message.type or "", opened.data, message.reply_to or "", str(message.correlation_id or "")
        )
        try:
            if opened.is_whole or opened.data:
                await self.on_message(received)
        except Disconnected as error:
            log.info("a reply to another node was lost: %s", error)
        finally:
            with suppress(*CONNECTION_ERRORS):
                await message.ack()

    async def _shut_down(self) -> None:
        """Calls `on_closing`, then closes the connection."""
        if self.connected:
            with suppress(Disconnected, TimeoutError, asyncio.CancelledError):
                async with asyncio.timeout(SEND_TIMEOUT_S):
                    await self.on_closing()
        await self._close()

    async def _close(self) -> None:
        self._exchange = self._channel = None
        connection, self._connection = self._connection, None
        if connection is not None:
            with suppress(asyncio.CancelledError):
                await close_quietly(connection)


async def _ignore_message(message: ControlMessage) -> None:
    """The default for `on_message`."""


async def _do_nothing() -> None:
    """The default for `on_connected` and `on_closing`."""
