"""Detects queues that were deleted and declared again, and so have lost their content.

A binding is deleted with its queue. Each node therefore binds its receipt queue and the queues of all targets to an
exchange, and publishes an empty frame by each binding. When the broker cannot route the frame, the queue is a new one.
"""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import Iterable, Sequence

import aio_pika
import aiormq
from aio_pika.abc import AbstractChannel, AbstractConnection, AbstractExchange

from esb.features.cluster.rabbitmq.connect import CONNECT_TIMEOUT_S, is_blocked, open_channel
from esb.features.cluster.rabbitmq.topology import Topology
from esb.features.cluster.rabbitmq.wire_format import DELIVERIES, RECEIPTS, encode_deliveries, encode_receipts

REPLY_TIMEOUT_S = 2.0
"""Seconds to wait for a confirm. A queue that does not confirm, or refuses the frame, counts as unchanged."""


class QueueIdentity:
    """The bindings of one node. Call `on_connected` first, after every connection."""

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
        channel = await open_channel(connection, publisher_confirms=True, on_return_raises=True)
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
        """The suspects among these queues that were declared again. A queue stays a suspect until it has replied."""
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
        """Binds these queues once their lost content was handled. `channel` must not be used for publishing: a broker
        that is short of memory or disk blocks a publishing channel, including its bindings."""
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
