"""Writes metrics in the text format of Prometheus. Its library is imported at the first scrape, not at every start."""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator, Sequence
from itertools import accumulate
from typing import TYPE_CHECKING, Any, Literal

from msgspec import Struct

from esb.admin.monitoring.metric_series import BUCKETS_S, Series

if TYPE_CHECKING:
    from prometheus_client.core import Metric


class Gauge(Struct, frozen=True):
    """Values of one scrape, each with the values of the labels. Of samples with the same labels the last one counts."""

    name: str
    about: str
    labels: Sequence[str]
    samples: Iterable[tuple[tuple[str, ...], float]]


class Counted(Struct, frozen=True):
    """A metric that the bus updates. A histogram and a summary need a series of durations."""

    kind: Literal["counter", "histogram", "summary"]
    name: str
    about: str
    series: Series[Any]


def write_metrics(metrics: Iterable[Gauge | Counted]) -> bytes:
    """The text of a scrape."""
    from prometheus_client import generate_latest

    return generate_latest(_Collector(metrics))


class _Collector(Struct, frozen=True):
    metrics: Iterable[Gauge | Counted]

    def collect(self) -> Iterator[Metric]:
        from prometheus_client.core import Metric

        for item in self.metrics:
            if isinstance(item, Gauge):
                family, samples = Metric(item.name, item.about, "gauge"), _gauge_samples(item)
            else:
                family, samples = Metric(item.name, item.about, item.kind), _counted_samples(item)
            for suffix, labels, number in samples:
                family.add_sample(item.name + suffix, labels, number)
            yield family


Sample = tuple[str, dict[str, str], float]
"""The suffix of its name, its labels and its value."""


def _gauge_samples(gauge: Gauge) -> Iterator[Sample]:
    for values, number in dict(gauge.samples).items():
        yield "", dict(zip(gauge.labels, values, strict=True)), float(number)


def _counted_samples(metric: Counted) -> Iterator[Sample]:
    # prometheus_client reads this variable for its own metrics, and has no public way to ask for it.
    shows_created = os.environ.get("PROMETHEUS_DISABLE_CREATED_SERIES", "").lower() not in ("true", "1", "t")
    bounds = [*(str(float(bound)) for bound in BUCKETS_S), "+Inf"]
    for values, item in list(metric.series.items()):
        labels = dict(zip(metric.series.labels, values, strict=True))
        if metric.kind == "histogram":
            for bound, count in zip(bounds, accumulate(item.counts), strict=True):
                yield "_bucket", {**labels, "le": bound}, count
        if metric.kind == "counter":
            yield "_total", labels, item.value
        else:
            yield "_count", labels, item.value
            yield "_sum", labels, item.sum
        if shows_created:
            yield "_created", labels, item.created
