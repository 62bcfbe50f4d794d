"""Counters and histograms for the events of every message. The classes of prometheus_client take two locks and search
their buckets one by one for each value, which costs a tenth of the time of a small message."""

import time
from bisect import bisect_left
from collections.abc import Iterator, Mapping, Sequence
from itertools import accumulate
from typing import Final

from msgspec import Struct
from prometheus_client import Counter, Metric
from prometheus_client.core import CounterMetricFamily, HistogramMetricFamily
from prometheus_client.utils import floatToGoString

BUCKETS_S: Final = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30, 60, 300, 3600)
_BOUNDS: Final = [*map(floatToGoString, BUCKETS_S), "+Inf"]


class Durations:
    """One series of a histogram. Only the event loop changes it."""

    def __init__(self) -> None:
        self.counts = [0] * len(_BOUNDS)
        self.sum_s = 0.0
        self.created = time.time()

    def add(self, seconds: float, count: int = 1) -> None:
        self.counts[bisect_left(BUCKETS_S, seconds)] += count
        self.sum_s += seconds * count


class TimedCounter(Struct, frozen=True, eq=False):
    """Counts events, and has histograms of their durations. `histograms` are their names with their descriptions."""

    name: str
    description: str
    labels: Sequence[str]
    histograms: Mapping[str, str]
    _series: dict[tuple[str, ...], list[Durations]] = {}

    def series(self, *values: str) -> list[Durations]:
        """The series of each histogram for these values of the labels. The first one counts the events."""
        if (found := self._series.get(values)) is None:
            found = self._series[values] = [Durations() for _ in self.histograms]
        return found

    def collect(self) -> Iterator[Metric]:
        series = list(self._series.items())
        has_created = _has_creation_times()
        counter = CounterMetricFamily(self.name, self.description, labels=self.labels)
        for values, (first, *_) in series:
            counter.add_metric(values, sum(first.counts), first.created if has_created else None)
        yield counter
        for at, (name, description) in enumerate(self.histograms.items()):
            histogram = HistogramMetricFamily(name, description, labels=self.labels)
            for values, durations in series:
                own = durations[at]
                histogram.add_metric(values, list(zip(_BOUNDS, accumulate(own.counts), strict=True)), own.sum_s)
                if has_created:
                    histogram.add_sample(f"{name}_created", dict(zip(self.labels, values, strict=True)), own.created)
            yield histogram


def _has_creation_times() -> bool:
    """Whether the library writes the series `_created`: the environment can switch them off."""
    [metric] = Counter("trial", "", registry=None).collect()
    return any(sample.name.endswith("_created") for sample in metric.samples)
