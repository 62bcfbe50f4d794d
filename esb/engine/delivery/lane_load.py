"""Counts the workers of a lane by their present activity."""

from __future__ import annotations

import asyncio
from typing import Any

from esb.engine.delivery.lane_context import DeliveryQueue
from esb.plugin.unsent_attempts import PooledAttempt


class LaneLoad:
    """`wanting_slot` includes the workers that are `holding_slot`. `pooled` has the attempts that use a shared pool."""

    def __init__(self, queue: DeliveryQueue) -> None:
        self._queue = queue
        self.workers = 1
        self.under_way = 0
        self.wanting_slot = 0
        self.holding_slot = 0
        self.pooled: dict[asyncio.Task[Any], PooledAttempt] = {}

    @property
    def waits_for_rate(self) -> bool:
        return self.holding_slot > self.under_way

    def is_saturated(self) -> bool:
        """Whether a delivery waits for nothing but the end of another attempt, in this process or another."""
        waits_for_pool = not all(attempt.is_recorded for attempt in self.pooled.values())
        if self.waits_for_rate or waits_for_pool:
            return False
        return self.wanting_slot > self.holding_slot or (self.under_way >= self.workers and self._has_ready_row())

    def _has_ready_row(self) -> bool:
        """A delivery that waits for its order key, or for a retry, is not in the queue."""
        row = self._queue.next_ready()
        if row is not None:
            self._queue.requeue(row)
        return row is not None
