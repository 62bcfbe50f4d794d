"""The metrics that every message updates. Those of prometheus_client take a lock for each value; these are updated
only by the event loop."""

from __future__ import annotations

import os
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import accumulate
from time import time
from typing import Final

from prometheus_client.core import CounterMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.registry import Collector
from prometheus_client.utils import floatToGoString

BUCKETS_S: Final = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30, 60, 300, 3600)
_BOUNDS: Final = [*map(floatToGoString, BUCKETS_S), "+Inf"]


class Durations:
    """How many durations fell into each bucket, and their sum."""

    __slots__ = ("counts", "created", "sum")

    def __init__(self) -> None:
        self.counts = [0] * len(_BOUNDS)
        self.sum = 0.0
        self.created = time()

    def add(self, seconds: float) -> None:
        self.counts[bisect_left(BUCKETS_S, seconds)] += 1
        self.sum += seconds

    def add_repeated(self, seconds: float, count: int) -> None:
        self.counts[bisect_left(BUCKETS_S, seconds)] += count
        self.sum += seconds * count

    def add_all(self, durations: Sequence[float]) -> None:
        counts = self.counts
        for seconds in durations:
            counts[bisect_left(BUCKETS_S, seconds)] += 1
        self.sum += sum(durations)


class DurationMetric(Collector):
    """A histogram. `series` are its durations, by the values of the labels. `counter` are the name and the help of a
    counter of the same events."""

    def __init__(self, name: str, about: str, labels: Sequence[str], counter: tuple[str, str] | None = None) -> None:
        self._name, self._about, self._labels, self._counter = name, about, labels, counter
        self.series: defaultdict[tuple[str, ...], Durations] = defaultdict(Durations)
        # prometheus_client reads this variable for its own metrics, and has no public way to ask for it.
        self._shows_created = os.environ.get("PROMETHEUS_DISABLE_CREATED_SERIES", "").lower() not in ("true", "1", "t")

    def collect(self) -> Iterator[Metric]:
        histogram = HistogramMetricFamily(self._name, self._about, labels=self._labels)
        for values, item in list(self.series.items()):
            histogram.add_metric(values, list(zip(_BOUNDS, accumulate(item.counts), strict=True)), item.sum)
            if self._shows_created:
                labels = dict(zip(self._labels, values, strict=True))
                histogram.add_sample(f"{self._name}_created", labels, item.created)
        yield histogram
        if self._counter is not None:
            counter = CounterMetricFamily(*self._counter, labels=self._labels)
            for values, item in list(self.series.items()):
                counter.add_metric(values, sum(item.counts), item.created if self._shows_created else None)
            yield counter
