"""Pipelining: a worker sends all deliveries that are ready, and then waits for their outcomes. Unlike in a batch, each
is a request of its own. That saves a change of task for each delivery."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from itertools import takewhile
from typing import Any, Protocol, runtime_checkable

from esb.engine.delivery.connection import TargetConnection
from esb.engine.delivery.delivery_builder import DeliveryBuilder, NeedsAttention
from esb.engine.delivery.grouping import Batch, SingleDeliveries
from esb.engine.delivery.lane_context import DeliveryQueue
from esb.engine.delivery.sender import Result, Sender
from esb.engine.store.records import StoredDelivery
from esb.errors import Unavailable
from esb.message.delivery_marks import ROWS_KEY
from esb.message.message import Delivery

WORKERS = 4
"""Workers that share the `concurrency` of a target. While some wait for outcomes, another one can send."""
MIN_CONCURRENCY = 32
"""With a lower concurrency the target's response time limits the rate, and a worker for each delivery costs little."""
MAX_APPENDED = 500
"""Deliveries that a worker takes at once for a target that appends. Its `concurrency` counts workers."""
MAX_SUSPECTS = 64


@runtime_checkable
class PipelinedTarget(Protocol):
    """A trusted target that can send the next delivery before the last one is confirmed."""

    async def deliver_pipelined(self, deliveries: Mapping[int, Delivery], results: dict[int, Result], /) -> None:
        """Sends deliveries whose bodies are in memory and which the target cannot have yet. Puts each result into
        `results` by its key, also when it is cancelled. An error that it raises holds for all without a result."""


class PipelinedDeliveries(SingleDeliveries):
    """Sends all ready deliveries together, if the open target supports that. `must_send_singly` returns whether
    deliveries must go one by one now, `needs_wrapper` whether those of a media type always must."""

    def __init__(
        self,
        queue: DeliveryQueue,
        sender: Sender,
        connection: TargetConnection,
        builder: DeliveryBuilder,
        *,
        concurrency: int,
        appends: bool,
        must_send_singly: Callable[[], bool],
        needs_wrapper: Callable[[str], bool],
    ) -> None:
        super().__init__(queue, sender, concurrency)
        self._connection = connection
        self._builder = builder
        self._must_send_singly = must_send_singly
        self._needs_wrapper = needs_wrapper
        self._appends = appends
        self._per_worker = 1
        self._suspects: deque[int] = deque(maxlen=MAX_SUSPECTS)

    def open(self) -> int:
        target: object = self._connection.target
        if not isinstance(target, PipelinedTarget) or (self._concurrency < MIN_CONCURRENCY and not self._appends):
            self._per_worker = 1
            return self._concurrency
        self._per_worker = MAX_APPENDED if self._appends else self._concurrency // WORKERS
        return self._concurrency if self._appends else WORKERS

    async def next(self) -> Batch:
        queue = self.queue
        rows = [await queue.next()]
        if self._per_worker > 1 and self._is_ordinary(rows[0]) and not self._must_send_singly():
            timed = self._connection.self_timed
            most = self._per_worker if timed is None else min(self._per_worker, timed.most_deliveries)
            rows += queue.take_ready(most - 1)
            count = len(list(takewhile(self._is_ordinary, rows)))
            while len(rows) > count:
                queue.requeue(rows.pop())
        return Batch("", rows)

    async def send(self, batch: Batch, task: asyncio.Task[Any]) -> Sequence[Result]:
        if len(batch.rows) == 1:
            return (await self.sender.send(batch.rows[0], task),)
        target: Any = self._connection.target
        if target is None:
            raise Unavailable("it was closed in the meantime")
        build, results, places = self._builder.build, batch.results, range(len(batch.rows))
        deliveries: dict[int, Delivery] = {}
        for place, row in enumerate(batch.rows):
            try:
                deliveries[place] = build(row)
            except NeedsAttention as error:
                results[place] = error
        try:
            if deliveries:
                await self._connection.call(target.deliver_pipelined(deliveries, results), task, deliveries.values())
        except Exception as error:
            if self._connection.self_timed is not None:  # the first may be a locked row, which would stop others again
                self._suspects.extend([batch.rows[place].row for place in places if place not in results][:1])
            return [results.get(place, error) for place in places]
        return [results[place] for place in places]

    def _is_ordinary(self, row: StoredDelivery) -> bool:
        """Whether the body is in memory and complete, and no earlier attempt has an unknown outcome or has held up
        other deliveries."""
        is_unknown = row.crashes or row.maybe_sent or row.maybe_received
        is_whole = row.content is not None and ROWS_KEY not in row.values
        is_suspect = row.attempts and row.row in self._suspects
        return is_whole and not (is_unknown or is_suspect) and not self._needs_wrapper(row.media)
