"""The values behind the metrics that the bus updates. Those of prometheus_client take a lock for each value; these are
updated only by the event loop."""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Sequence
from time import time
from typing import Final, TypeVar

BUCKETS_S: Final = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30, 60, 300, 3600)


class Count:
    """How often something has happened."""

    __slots__ = ("created", "value")

    def __init__(self) -> None:
        self.value = 0
        self.created = time()

    def add(self) -> None:
        self.value += 1


class Durations:
    """How many durations fell into each bucket, and their sum. The last bucket has no limit."""

    __slots__ = ("counts", "created", "sum")

    def __init__(self) -> None:
        self.counts = [0] * (len(BUCKETS_S) + 1)
        self.sum = 0.0
        self.created = time()

    @property
    def value(self) -> int:
        return sum(self.counts)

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


S = TypeVar("S", bound=Count | Durations)


class Series(defaultdict[tuple[str, ...], S]):
    """The series of one metric, by the values of its `labels`."""

    def __init__(self, kind: type[S], *labels: str) -> None:
        super().__init__(kind)
        self.labels = labels
