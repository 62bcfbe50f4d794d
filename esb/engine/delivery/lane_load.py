"""Counts the workers of a lane by their present activity."""

import asyncio
from typing import Any

from esb.engine.delivery.lane_context import DeliveryQueue
from esb.plugin.unsent_attempts import PooledAttempt


class LaneLoad:
    """Counts the activities of a lane's workers, so that the status can name the limit of a target's rate."""

    def __init__(self, queue: DeliveryQueue) -> None:
        self._queue = queue
        self.workers = 1
        self.in_flight = 0
        """The running attempts."""
        self.wanting_slot = 0
        """The workers that wait for a slot of the target's `concurrency`, or hold one."""
        self.holding_slot = 0
        self.pooled: dict[asyncio.Task[Any], PooledAttempt] = {}
        """The running attempts that use a shared pool, by their worker."""

    @property
    def waits_for_rate(self) -> bool:
        """Whether a worker has a slot, but may not start its attempt yet."""
        return self.holding_slot > self.in_flight

    def is_saturated(self) -> bool:
        """Whether a delivery waits for nothing but the end of another attempt, in this process or another."""
        waits_for_pool = not all(attempt.is_recorded for attempt in self.pooled.values())
        if self.waits_for_rate or waits_for_pool:
            return False
        return self.wanting_slot > self.holding_slot or (self.in_flight >= self.workers and self._has_ready_row())

    def _has_ready_row(self) -> bool:
        """Whether a delivery is ready in the queue, which is left as it was.

        A delivery that waits for its order key, or for a retry, is not in the queue.
        """
        row = self._queue.next_ready()
        if row is not None:
            self._queue.requeue(row)
        return row is not None
