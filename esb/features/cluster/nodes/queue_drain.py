"""Drains queues that no lane of this node uses any more: their deliveries return to the outbox of this node.

From there they are sent again or parked, as the current configuration says. The queues stay at the broker, because
another node may still run the earlier configuration.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Callable, Sequence

from esb.features.cluster.nodes.consumer import DeliveryConsumer
from esb.features.cluster.nodes.sent_deliveries import SentDeliveries


class QueueDrain:
    """Drains the queues that no lane uses.

    `queues` are the queues of this node with their targets. `make_consumer` returns a consumer for queues of a target.
    `forget_queue` is called with a queue that has no delivery of this node any more.
    """

    def __init__(
        self,
        queues: dict[str, str],
        sent_deliveries: SentDeliveries,
        make_consumer: Callable[[str, Sequence[str]], DeliveryConsumer],
        forget_queue: Callable[[str], None],
    ) -> None:
        self._queues = queues
        self._sent_deliveries = sent_deliveries
        self._make_consumer = make_consumer
        self._forget_queue = forget_queue
        self._locks: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._consumers: list[DeliveryConsumer] = []

    def attach(self, consumer: DeliveryConsumer) -> None:
        """Marks the queues of a consumer as used by a lane, until `detach`."""
        self._consumers.append(consumer)

    async def detach(self, consumer: DeliveryConsumer) -> None:
        """Drains the queues of an ended lane that no other lane uses. Returns when they have no delivery of this
        node."""
        self._consumers.remove(consumer)
        await asyncio.gather(*(self.drain(consumer.target, queue) for queue in consumer.queues))

    async def drain(self, target: str, queue: str) -> None:
        """Returns when a queue has no delivery of this node, or when a lane uses it."""

        async def is_needed() -> bool:
            return not self.is_used(queue) and await self._sent_deliveries.has_in_queue(target, queue)

        async with self._locks[queue]:
            if await is_needed():
                await self._make_consumer(target, [queue]).drain(is_needed)
            if queue in self._queues and not self.is_used(queue):
                del self._queues[queue]
                self._forget_queue(queue)

    async def wait_until_free(self, queue: str) -> None:
        """Returns when a queue is not being drained any more."""
        async with self._locks[queue]:
            pass

    def is_used(self, queue: str) -> bool:
        """Whether a lane uses the queue."""
        return any(queue in consumer.queues for consumer in self._consumers)
