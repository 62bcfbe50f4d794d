"""Pipelining: a worker sends all deliveries that are ready, and then waits for their outcomes. Unlike in a batch, each
is a request of its own. That saves a change of task for each delivery."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Any, Protocol, runtime_checkable

from esb.delivery.connection import TargetConnection
from esb.delivery.delivery_builder import DeliveryBuilder, NeedsAttention
from esb.delivery.grouping import Batch, Result
from esb.delivery.lane_context import DeliveryQueue
from esb.delivery.outcomes import OutcomeWriter
from esb.delivery.sender import Sender
from esb.message.message import Delivery
from esb.store.records import StoredDelivery

WORKERS = 4
"""Workers that share the `concurrency` of a target. While some wait for outcomes, another one can send."""
MIN_CONCURRENCY = 32
"""With less the target's response time limits the rate, and a worker for each delivery costs little."""


@runtime_checkable
class PipelinedTarget(Protocol):
    """A shipped target that can send the next delivery before the last one is confirmed."""

    async def deliver_pipelined(self, deliveries: Sequence[Delivery], results: dict[int, Result], /) -> None:
        """Sends deliveries whose bodies are in memory and which the target cannot have yet. Puts each result into
        `results` by its index, also when it is cancelled. An error that it raises holds for all without a result."""


class PipelinedDeliveries:
    """Sends what is ready together, where the open target can do so. `is_careful` tells whether deliveries must go
    one by one now."""

    waiting = 0

    def __init__(
        self,
        queue: DeliveryQueue,
        sender: Sender,
        connection: TargetConnection,
        builder: DeliveryBuilder,
        *,
        concurrency: int,
        is_careful: Callable[[], bool],
    ) -> None:
        self.queue = queue
        self.sender = sender
        self._connection = connection
        self._builder = builder
        self._concurrency = concurrency
        self._is_careful = is_careful
        self._per_worker = 1

    def open(self) -> int:
        target: object = self._connection.target
        if not isinstance(target, PipelinedTarget):
            self._per_worker = 1
            return self._concurrency
        self._per_worker = self._concurrency // WORKERS
        return WORKERS

    async def next(self) -> Batch:
        queue = self.queue
        rows = [await queue.next()]
        if self._per_worker > 1 and _is_ordinary(rows[0]) and not self._is_careful():
            while len(rows) < self._per_worker and (row := queue.next_ready()) is not None:
                if not _is_ordinary(row):
                    queue.requeue(row)
                    break
                rows.append(row)
        return Batch("", rows)

    def regroup(self, rows: Sequence[StoredDelivery]) -> Batch:
        return Batch("", rows)

    async def send(self, batch: Batch, task: asyncio.Task[Any]) -> Sequence[Result]:
        target: Any = self._connection.target
        if len(batch.rows) == 1 or target is None:
            return [await self.sender.send(row, task) for row in batch.rows]
        try:
            deliveries = [self._builder.build(row) for row in batch.rows]
        except NeedsAttention:
            return [await self._send_alone(row, task) for row in batch.rows]
        results: dict[int, Result] = {}
        try:
            await self._connection.call(target.deliver_pipelined(deliveries, results), task, deliveries)
        except Exception as error:
            return [results.get(index, error) for index in range(len(deliveries))]
        return [results[index] for index in range(len(deliveries))]

    async def _send_alone(self, row: StoredDelivery, task: asyncio.Task[Any]) -> Result:
        try:
            return await self.sender.send(row, task)
        except Exception as error:
            return error

    def failed(self, batch: Batch, error: BaseException, started: float, outcomes: OutcomeWriter) -> None:
        for row in batch.rows:
            outcomes.failed(row, error, started)

    def close(self) -> None:
        """Nothing waits here."""


def _is_ordinary(row: StoredDelivery) -> bool:
    """Whether the body is in memory, and no earlier attempt has an unknown outcome."""
    return row.content is not None and not (row.crashes or row.maybe_sent or row.maybe_received)
