"""Remembers the backlog of each target for a day, in memory, and measures how fast it shrinks."""

from collections import deque
from collections.abc import Callable, Iterable, Mapping
from itertools import takewhile
from typing import Final

from esb.clock import Clock
from esb.engine.delivery.lane import Lane
from esb.engine.store.store import Store

MAX_SAMPLES: Final = 12
"""A minute of maintenance runs."""
MIN_SPAN_S: Final = 2.0
HISTORY_MINUTES: Final = 24 * 60


def shrinkage_per_s(samples: Iterable[tuple[float, int]], now: float, count: int) -> float:
    """How fast a number has fallen to `count` since the largest of its samples (time, number), so that an outage before
    that one does not lower the rate. 0 when it does not shrink."""
    peak, at = max([(number, at) for at, number in samples if now - at >= MIN_SPAN_S], default=(0, 0.0))
    return (peak - count) / (now - at) if peak > count else 0.0


class BacklogTrend:
    """Samples the backlog of each target, as a job of the maintenance, and measures how fast it shrinks. The rate is
    net of new deliveries, so that it predicts when the backlog is gone.
    """

    def __init__(self, store: Store, clock: Clock, lanes: Callable[[], Mapping[str, Lane]]) -> None:
        self._lanes = lanes
        self._paused_at: dict[str, float] = {}
        self._store = store
        self._clock = clock
        self._samples: deque[tuple[float, Mapping[str, int]]] = deque(maxlen=MAX_SAMPLES)
        self._peaks: dict[int, dict[str, int]] = {}

    async def sample(self) -> None:
        """Remembers the present backlog."""
        now = self._clock.now()
        counts = self._store.backlog.count_waiting()
        self._samples.append((now, counts))
        self._paused_at |= {name: now for name, lane in self._lanes().items() if lane.flow.current_pause is not None}
        self._note_peaks()

    def _note_peaks(self) -> None:
        """Adds the peaks of the store to the present minute. A backlog may come and go between two samples."""
        peaks = self._peaks.setdefault(int(self._clock.now() // 60), {})
        latest = self._store.backlog.take_peaks()
        peaks |= {target: count for target, count in latest.items() if count > peaks.get(target, 0)}
        if len(self._peaks) > HISTORY_MINUTES + 1:
            del self._peaks[next(iter(self._peaks))]

    def series(self, target: str) -> dict[str, int]:
        """The largest backlog of each minute that had one, by the number of the minute since 1970."""
        self._note_peaks()
        return {str(minute): peaks[target] for minute, peaks in self._peaks.items() if target in peaks}

    def watched_s(self, target: str) -> float:
        """For how much of the last minute the target has had a backlog, and no pause."""
        times = [at for at, _ in takewhile(lambda sample: sample[1].get(target), reversed(self._samples))]
        times = [at for at in times if at > self._paused_at.get(target, 0.0)]
        return self._clock.now() - times[-1] if times else 0.0

    def shrinkage_per_s(self, target: str) -> float:
        """How many deliveries a second the backlog of a target has lost since its peak in the last minute."""
        samples = [(at, counts.get(target, 0)) for at, counts in self._samples]
        return shrinkage_per_s(samples, self._clock.now(), self._store.backlog.count_waiting().get(target, 0))
