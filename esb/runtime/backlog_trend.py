"""Measures how fast the backlog of each target shrinks."""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from typing import Final

from esb.clock import Clock
from esb.store import Store

MAX_SAMPLES: Final = 12
"""A minute of maintenance runs."""
MIN_SPAN_S: Final = 2.0


class BacklogTrend:
    """A job of the maintenance. The rate is net of new deliveries, so that it predicts when the backlog is gone."""

    def __init__(self, store: Store, clock: Clock) -> None:
        self._store = store
        self._clock = clock
        self._samples: deque[tuple[float, Mapping[str, int]]] = deque(maxlen=MAX_SAMPLES)

    async def sample(self) -> None:
        """Remembers the present backlog."""
        self._samples.append((self._clock.now(), self._store.count_waiting()))

    def shrinkage_per_s(self, target: str) -> float:
        """Deliveries a second since the largest backlog of the last minute, so that an outage before it does not lower
        the rate. 0 when the backlog does not shrink."""
        now, rows = self._clock.now(), self._store.count_waiting().get(target, 0)
        earlier = [(counts.get(target, 0), at) for at, counts in self._samples if now - at >= MIN_SPAN_S]
        peak, at = max(earlier, default=(0, 0.0))
        return (peak - rows) / (now - at) if peak > rows else 0.0
