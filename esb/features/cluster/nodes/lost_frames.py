"""Sends deliveries again whose frame is in no queue and at no node: the queue was purged, or the broker lost it."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping

from msgspec import Struct

from esb.errors import StoreError, describe
from esb.features.cluster.nodes.consumer import MAX_HOLD_S
from esb.features.cluster.nodes.sent_deliveries import SentDeliveries
from esb.features.cluster.rabbitmq.interfaces import Broker

log = logging.getLogger("esb.cluster")

CHECK_INTERVAL_S = 10.0
MIN_WAIT_S = 2 * MAX_HOLD_S
"""Seconds within which a node has started or returned every delivery of a received frame, plus a margin."""
WAIT_TIMEOUTS = 4
"""Further wait, in timeouts of the target: the members of a target group are tried one after the other."""


class Suspects(Struct, frozen=True):
    """The deliveries that had no receipt when their queue was seen empty. They count as lost at `until`."""

    sendings: frozenset[tuple[int, int]]
    until: float


class LostFrames:
    """Detects lost frames and requeues their deliveries. `queues` has the target of each queue. A target with a rate
    limit is not watched, because a node may hold its deliveries for any time."""

    def __init__(self, queues: Mapping[str, str], sent_deliveries: SentDeliveries, broker: Broker) -> None:
        self._queues = queues
        self._sent_deliveries = sent_deliveries
        self._broker = broker
        self._suspects: dict[str, Suspects] = {}

    async def run(self) -> None:
        """Runs until cancelled."""
        while True:
            await asyncio.sleep(CHECK_INTERVAL_S)
            if not self._broker.connected:
                self._suspects.clear()
            for queue, target in list(self._queues.items()):
                try:
                    await self._check(queue, target)
                except StoreError as error:
                    log.warning("queue %s cannot be checked for lost deliveries now: %s", queue, describe(error))

    async def _check(self, queue: str, target: str) -> None:
        spec, suspects = self._sent_deliveries.targets.get(target), self._suspects.get(queue)
        now = asyncio.get_running_loop().time()
        if spec is None or spec.limit is not None or (suspects is not None and now < suspects.until):
            return
        self._suspects.pop(queue, None)
        if not self._broker.is_empty(queue):
            return
        rows = await self._sent_deliveries.list_in_queue(target, queue)
        if lost := [row for sending, row in rows.items() if suspects is not None and sending in suspects.sendings]:
            log.error("%d deliveries are sent again: they are not in queue %s, and no node has them", len(lost), queue)
            await self._sent_deliveries.take_back(lost)
        elif rows:
            until = now + MIN_WAIT_S + WAIT_TIMEOUTS * float(spec.timeout)
            self._suspects[queue] = Suspects(frozenset(rows), until)
