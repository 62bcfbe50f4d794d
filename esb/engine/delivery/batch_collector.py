"""Collects the deliveries of a batch from the queue of a target."""

from collections.abc import Callable, Sequence

from esb.clock import Clock, sleep_or_event
from esb.config.specs.targets import BatchSpec
from esb.engine.delivery.lane_context import DeliveryQueue
from esb.engine.store.records import StoredDelivery


class BatchCollector:
    """Collects deliveries until a batch is full, its `wait` is over, or `is_stopping` returns true.

    With `overwrites` a delivery that has waited for its key does not wait again: else each value of a busy key would
    take a whole `wait`.
    """

    def __init__(
        self, queue: DeliveryQueue, spec: BatchSpec, clock: Clock, is_stopping: Callable[[], bool], *, overwrites: bool
    ) -> None:
        self._overwrites = overwrites
        self._queue = queue
        self._spec = spec
        self._clock = clock
        self._is_stopping = is_stopping
        self.waiting = 0
        """The number of deliveries that wait for others."""

    async def collect(self) -> tuple[Sequence[StoredDelivery], bool]:
        """Takes the rows of the next batch, in order.

        Also returns whether they are the complete rest of a batch that was sent before.
        """
        first = await self._queue.next()
        rows = [first]
        is_complete = False
        try:
            if first.batch:
                others, is_complete = await self._queue.rest_of_batch(first)
                rows += others
            else:
                await self._fill(rows)
        except BaseException:
            for row in rows:
                self._queue.release(row)
            self._queue.refresh()
            raise
        finally:
            self.waiting = 0
        return sorted(rows, key=lambda row: abs(row.row)), is_complete  # rows from a broker have negative numbers

    async def _fill(self, rows: list[StoredDelivery]) -> None:
        """Adds the deliveries that are ready or arrive in time."""
        spec = self._spec
        size = rows[0].size
        until = self._clock.now() + float(self._spec.wait)
        while len(rows) < spec.count and size < spec.size:
            row = self._queue.next_ready()
            if row is None:
                remaining_s = until - self._clock.now()
                if remaining_s <= 0 or self._is_stopping() or (self._overwrites and any(map(_has_waited, rows))):
                    return
                self.waiting = len(rows)
                await sleep_or_event(self._clock, remaining_s, self._queue.arrival())
                self.waiting = 0
            elif row.batch or size + row.size > spec.size:
                self._queue.requeue(row)
                return
            else:
                rows.append(row)
                size += row.size


def _has_waited(delivery: StoredDelivery) -> bool:
    """Whether a delivery has waited behind another one with its order key."""
    return delivery.order_key is not None and delivery.due > delivery.accepted_at and not delivery.is_released
