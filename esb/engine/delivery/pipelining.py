"""Pipelining: a worker sends all deliveries that are ready, and then waits for their results.

Unlike in a batch, each delivery is a request of its own. Pipelining saves a change of task for each.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Collection, Mapping, Sequence
from itertools import takewhile
from typing import Any, Protocol, runtime_checkable

from esb.engine.delivery.connection import TargetConnection
from esb.engine.delivery.delivery_builder import DeliveryBuilder, NeedsAttention
from esb.engine.delivery.grouping import Batch, SingleDeliveries
from esb.engine.delivery.lane_context import DeliveryQueue
from esb.engine.delivery.sender import Result, Sender
from esb.engine.store.outbox.facts import is_file_line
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
"""Remembered rows that may have held up a transaction. Each of them is retried alone."""


@runtime_checkable
class PipelinedTarget(Protocol):
    """A trusted target that can send the next delivery before the last one is confirmed."""

    async def deliver_pipelined(self, deliveries: Mapping[int, Delivery], results: dict[int, Result], /) -> None:
        """Sends deliveries, and puts each result into `results` by its key, also when it is cancelled.

        The bodies are in memory, and the target cannot have them yet. An error that is raised holds for all deliveries
        without a result. A target that appends writes them in their order, and none behind one that it could not
        write to the same file, unless it has rejected that one.
        """


class PipelinedDeliveries(SingleDeliveries):
    """Sends all ready deliveries together, if the open target supports that."""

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
        may_take_followers: Callable[[], bool],
        needs_wrapper: Callable[[str], bool],
        failed_in_parts: Collection[str],
    ) -> None:
        super().__init__(queue, sender, concurrency)
        self._connection = connection
        self._builder = builder
        self._must_send_singly = must_send_singly
        """Returns whether deliveries must go one by one now."""
        self._may_take_followers = may_take_followers
        """Returns whether the rows that wait in the line of an appended file may join the first one now."""
        self._needs_wrapper = needs_wrapper
        """Returns whether deliveries of a media type need the `SendWrapper`, and so always go one by one."""
        self._failed_in_parts = failed_in_parts
        """The ids of the deliveries whose failure within a part the sender still has to report."""
        self._appends = appends
        self._per_worker = 1
        """The most deliveries that a worker takes at once."""
        self._suspects: deque[int] = deque(maxlen=MAX_SUSPECTS)

    def open(self) -> int:
        """Decides how many deliveries a worker takes at once. Returns the number of workers."""
        target: object = self._connection.target
        if not isinstance(target, PipelinedTarget) or (self._concurrency < MIN_CONCURRENCY and not self._appends):
            self._per_worker = 1
            return self._concurrency
        self._per_worker = MAX_APPENDED if self._appends else self._concurrency // WORKERS
        return self._concurrency if self._appends else WORKERS

    async def next(self) -> Batch:
        """Takes the next delivery, and the ready ones behind it up to the first that must go alone."""
        queue = self.queue
        rows = [await queue.next()]
        if self._per_worker > 1 and self._can_pipeline(rows[0]) and not self._must_send_singly():
            self_timed = self._connection.self_timed
            max_count = self._per_worker if self_timed is None else min(self._per_worker, self_timed.most_deliveries)
            rows += queue.take_ready(max_count - 1)
            self._requeue_from_first_single(rows)
            if len(rows) < max_count and self._may_take_followers():
                rows += await self._take_followers(rows, max_count - len(rows))
                self._requeue_from_first_single(rows)
        return Batch(id="", rows=rows)

    def _requeue_from_first_single(self, rows: list[StoredDelivery]) -> None:
        count = len(list(takewhile(self._can_pipeline, rows)))
        while len(rows) > count:
            self.queue.requeue(rows.pop())

    async def _take_followers(self, rows: Sequence[StoredDelivery], count: int) -> Sequence[StoredDelivery]:
        """Takes the next rows of each appended file, so that they share a write, and need no commit between them."""
        heads = [row for row in rows if is_file_line(row.order_key)]
        try:
            return await self.queue.take_followers(heads, count) if heads else ()
        except asyncio.CancelledError:
            for row in reversed(rows):
                self.queue.requeue(row)
            raise

    async def send(self, batch: Batch, task: asyncio.Task[Any]) -> Sequence[Result]:
        """Sends the deliveries in one call. An error of the call is the result of those that have none yet."""
        if len(batch.rows) == 1:
            receipt = await self.sender.send(batch.rows[0], task)
            return (receipt,)
        target: Any = self._connection.target
        if target is None:
            raise Unavailable("the connection was closed in the meantime")
        build = self._builder.build
        results = batch.results
        positions = range(len(batch.rows))
        deliveries: dict[int, Delivery] = {}
        for position, row in enumerate(batch.rows):
            try:
                deliveries[position] = build(row)
            except NeedsAttention as error:
                results[position] = error
        try:
            if deliveries:
                await self._connection.call(target.deliver_pipelined(deliveries, results), task, deliveries.values())
        except Exception as error:
            if self._connection.self_timed is not None:  # the first may be a locked row, which would stop others again
                unanswered = [batch.rows[position].row for position in positions if position not in results]
                self._suspects.extend(unanswered[:1])
            return [results.get(position, error) for position in positions]
        return [results[position] for position in positions]

    def _can_pipeline(self, delivery: StoredDelivery) -> bool:
        """Whether a delivery may be sent together with others.

        Its body must be in memory and complete. No earlier attempt may have an unknown outcome, or have held up other
        deliveries.
        """
        is_unknown = delivery.crashes or delivery.maybe_sent or delivery.maybe_received
        is_whole = delivery.content is not None and ROWS_KEY not in delivery.values
        is_suspect = delivery.attempts and delivery.row in self._suspects
        if self._failed_in_parts and delivery.id in self._failed_in_parts:
            return False
        return is_whole and not (is_unknown or is_suspect) and not self._needs_wrapper(delivery.media)
