"""The queues of the bus at the broker: declared at each connection, checked regularly, and declared again when one is
gone."""

import asyncio
import hashlib
import logging
from collections.abc import Callable, Iterable, Sequence

import aio_pika
import aiormq
from aio_pika.abc import AbstractChannel, AbstractConnection, AbstractExchange

from esb.errors import StoreError, describe
from esb.features.cluster.rabbitmq.connect import CONNECT_TIMEOUT_S, ReopenedChannel, is_blocked
from esb.features.cluster.rabbitmq.consumers import Consumers
from esb.features.cluster.rabbitmq.interfaces import LostQueuesHandler
from esb.features.cluster.rabbitmq.topology import Topology
from esb.features.cluster.rabbitmq.wire_format import DELIVERIES, RECEIPTS, encode_deliveries, encode_receipts

REPLY_TIMEOUT_S = 2.0
"""Seconds to wait for a confirm. A queue that does not confirm, or refuses the frame, counts as unchanged."""

log = logging.getLogger("esb.cluster")

IDENTITY_INTERVAL_S = 60.0
"""Seconds between two checks of whether a consumed queue is still the same. RabbitMQ 3.10 may not notify a consumer
that its queue was deleted when the queue is declared again at once (tested)."""


class QueueIdentity:
    """Detects queues that were deleted and declared again, and so have lost their content.

    A binding is deleted with its queue. Each node therefore binds its receipt queue and the queues of all targets to an
    exchange, and publishes an empty frame by each binding. When the broker cannot route the frame, the queue is a new
    one. Call `on_connected` first, after every connection.
    """

    def __init__(self, topology: Topology, node: str) -> None:
        self._topology = topology
        self._node = node
        self._checked: set[str] = set()
        self._suspects: set[str] = set()
        self._connection: AbstractConnection | None = None
        self._exchange: AbstractExchange | None = None

    async def on_connected(self, connection: AbstractConnection) -> None:
        """Declares the exchange. Every queue is checked again."""
        self._checked.clear()
        self._connection = connection
        channel = await connection.channel(publisher_confirms=True, on_return_raises=True)
        self._exchange = await channel.declare_exchange(
            self._topology.identity_exchange, aio_pika.ExchangeType.DIRECT, durable=True, timeout=CONNECT_TIMEOUT_S
        )

    def recheck(self, queue: str) -> None:
        """Checks this queue again at the next pass: this node has not watched it for a while."""
        self._checked.discard(queue)

    def suspect(self, queue: str) -> None:
        """Notes that a queue may have been deleted. The broker does not say why it cancels a consumer."""
        if self._holds_deliveries(queue):
            self._suspects.add(queue)

    async def check_suspects(self, queues: Iterable[str]) -> Sequence[str]:
        """Returns those of these queues that were suspected of deletion, and were indeed declared again.

        A queue stays a suspect until it has replied.
        """
        assert self._connection is not None
        suspects = [queue for queue in queues if queue in self._suspects]
        if not suspects or await is_blocked(self._connection):
            return []
        results = dict(zip(suspects, await asyncio.gather(*map(self._is_known, suspects)), strict=True))
        self._suspects -= {queue for queue in suspects if results[queue]}
        return [queue for queue in suspects if results[queue] is False]

    async def find_replaced(self, queues: Iterable[str]) -> Sequence[str]:
        """The queues among these that were declared again since this node bound them."""
        unchecked = [queue for queue in queues if queue not in self._checked and self._holds_deliveries(queue)]
        results = await asyncio.gather(*(self._is_known(queue) for queue in unchecked))
        self._checked.update(unchecked)
        return [queue for queue, is_known in zip(unchecked, results, strict=True) if is_known is False]

    async def _is_known(self, queue: str) -> bool | None:
        """Whether the queue still has the binding of this node; None without a reply."""
        assert self._exchange is not None
        if queue == self._topology.receipt_queue(self._node):
            message = aio_pika.Message(encode_receipts(self._node, []), content_type=RECEIPTS)
        else:
            message = aio_pika.Message(encode_deliveries(self._node, "", []), content_type=DELIVERIES)
        try:
            async with asyncio.timeout(REPLY_TIMEOUT_S):
                await self._exchange.publish(message, routing_key=self._routing_key(queue), mandatory=True)
        except aiormq.exceptions.PublishError:
            return False
        except aiormq.exceptions.DeliveryError:
            return True
        except TimeoutError:
            return None
        return True

    async def remember(self, queues: Iterable[str], channel: AbstractChannel) -> None:
        """Adds a binding to each of these queues, whose absence later shows that the queue was deleted.

        Call it once their lost content was handled. `channel` must not be used for publishing: a broker that is short
        of memory or disk blocks a publishing channel, including its bindings.
        """
        assert self._exchange is not None
        for name in queues:
            if self._holds_deliveries(name):
                queue = await channel.get_queue(name, ensure=False)
                await queue.bind(self._exchange, self._routing_key(name), timeout=CONNECT_TIMEOUT_S)
                self._checked.add(name)
                self._suspects.discard(name)

    def _holds_deliveries(self, queue: str) -> bool:
        """Whether the queue can hold deliveries or receipts of this node. Requests for idempotency keys are repeated
        anyway."""
        return self._topology.has_deliveries(queue) or queue == self._topology.receipt_queue(self._node)

    def _routing_key(self, queue: str) -> str:
        return hashlib.sha256(f"{self._node} {queue}".encode()).hexdigest()


class DeclaredQueues:
    """The queues that one node checks. `on_lost` is called with queues that were missing."""

    def __init__(
        self,
        topology: Topology,
        node: str,
        queues: Sequence[str],
        health: Callable[[str, str, str], None],
        on_lost: LostQueuesHandler,
    ) -> None:
        self._topology = topology
        self._queues = list(queues)
        self.unchecked: set[str] = set()
        """The queues that were not checked yet."""
        self._health = health
        self._on_lost = on_lost
        self._identity = QueueIdentity(topology, node)
        self._channel = ReopenedChannel()
        self._counting_channel = ReopenedChannel()
        self._counting_turn = asyncio.Lock()
        self.refused: dict[str, str] = {}
        """The reason for each queue that cannot be used."""
        self.empty: set[str] = set()
        """The queues with a consumer and no waiting frame."""
        self.lost_count = 0
        """The number of queues that disappeared while this node was connected."""
        self._identity_due = 0.0

    async def on_connected(self, publishing: AbstractConnection, other: AbstractConnection) -> None:
        """Declares every queue with its arguments. A queue that exists with other arguments is refused; the other
        queues still work."""
        self._channel = ReopenedChannel(other)
        self._counting_channel = ReopenedChannel(other)
        self._identity_due = asyncio.get_running_loop().time() + IDENTITY_INTERVAL_S
        await self._identity.on_connected(publishing)
        queues = self._all()
        missing = [queue for queue in queues if await self._count_consumers(queue) is None]
        for queue in queues:
            await self._declare(queue)
        await self._resend_lost(queues, missing)

    def add(self, queues: Sequence[str], *, is_new: bool) -> None:
        """Adds queues to those that are regularly checked for having disappeared from the broker.

        Missing ones are no loss when they are new. Nothing is published to a new queue before it was checked: it would
        count as lost and be sent twice.
        """
        self._queues += queues
        if is_new:
            self.unchecked.update(queues)

    def forget(self, queue: str) -> None:
        """Stops checking a queue."""
        self._queues.remove(queue)
        self.unchecked.discard(queue)
        if self.refused.pop(queue, None) is not None:
            self._health(f"queue.{queue}", "up", "")

    def is_usable(self, queue: str) -> bool:
        """Whether the queue exists as far as is known. The broker refuses for a while to consume a missing queue."""
        return queue not in self.refused and queue not in self.unchecked

    def recheck(self, queue: str) -> None:
        """Checks this queue again at the next pass: this node has not watched it for a while."""
        self._identity.recheck(queue)

    async def restore_missing(self, consumers: Consumers) -> None:
        """Declares every missing queue again, and reports the lost ones."""
        missing: list[str] = []
        queues = self._all()
        for queue in queues:
            count = await self._count_consumers(queue)
            if count is None and queue in self.unchecked:
                await self._declare(queue)
            elif count is None:
                log.error("queue %s was deleted and is created again", queue)
                missing.append(queue)
                await self._declare(queue)
            if await consumers.check(queue, count):
                self._identity.suspect(queue)
        missing += await self._find_replaced([queue for queue in queues if queue not in missing], consumers)
        self.lost_count += len(set(missing))
        await self._resend_lost(queues, missing)

    async def _find_replaced(self, queues: Sequence[str], consumers: Consumers) -> Sequence[str]:
        """The queues that another node declared again while this one consumed them. Their consumers start again."""
        now = asyncio.get_running_loop().time()
        if now >= self._identity_due:
            self._identity_due = now + IDENTITY_INTERVAL_S
            for consumer in consumers.by_queue.values():
                if consumer.is_consuming:
                    self._identity.suspect(consumer.queue)
        replaced = await self._identity.check_suspects([queue for queue in queues if self.is_usable(queue)])
        for queue in replaced:
            log.error("queue %s was deleted and created again by another node", queue)
            await consumers.restart(queue)
        return replaced

    async def _resend_lost(self, queues: Sequence[str], missing: Sequence[str]) -> None:
        """Reports the missing queues and the queues that another node declared again meanwhile, so that their
        deliveries are sent again. All of `queues` count as checked afterwards. A queue that was added meanwhile is not
        among them and may not exist yet."""
        unchecked = [queue for queue in queues if queue in self.unchecked]
        existing = [queue for queue in queues if queue not in {*self.refused, *missing, *unchecked}]
        lost = [*missing, *await self._identity.find_replaced(existing)]
        if lost:
            try:
                await self._on_lost(lost)
            except StoreError as error:
                # These queues stay unbound, so that the next connection detects them as replaced.
                raise ConnectionError(
                    f"deliveries that the broker has lost cannot be sent again now: {describe(error)}"
                ) from error
        checked = [queue for queue in (*lost, *unchecked) if queue not in self.refused]
        await self._identity.remember(checked, await self._channel.get())
        self.unchecked.difference_update(queues)

    async def count(self, queue: str) -> tuple[int, int]:
        """The waiting frames and the consumers of a queue. It has its own channel, since a refusal closes that."""
        async with self._counting_turn:
            channel = await self._counting_channel.get()
            found = (await channel.declare_queue(queue, passive=True, timeout=CONNECT_TIMEOUT_S)).declaration_result
        return found.message_count or 0, found.consumer_count or 0

    def _all(self) -> list[str]:
        return [self._topology.dead_frame_queue, *self._queues]

    async def _count_consumers(self, queue: str) -> int | None:
        """The number of consumers of a queue; None when the queue is missing."""
        channel = await self._channel.get()
        try:
            declared = await channel.declare_queue(queue, durable=True, passive=True, timeout=CONNECT_TIMEOUT_S)
        except aiormq.exceptions.ChannelNotFoundEntity:
            self.empty.discard(queue)
            return None
        found = declared.declaration_result
        (self.empty.add if found.consumer_count and not found.message_count else self.empty.discard)(queue)
        return found.consumer_count or 0

    async def _declare(self, queue: str) -> None:
        channel = await self._channel.get()
        try:
            await channel.declare_queue(
                queue, durable=True, arguments=self._topology.queue_arguments(queue), timeout=CONNECT_TIMEOUT_S
            )
            if self.refused.pop(queue, None) is not None:
                self._health(f"queue.{queue}", "up", "")
        except aiormq.exceptions.ChannelClosed as error:
            self.refused[queue] = describe(error)
            self._health(f"queue.{queue}", "down", self.refused[queue])
            log.error("queue %s cannot be used: %s", queue, self.refused[queue])
