"""Prometheus metrics. Counters are updated as the bus works; gauges are read from the status on each scrape."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import cache, partial
from typing import TYPE_CHECKING, Final

from msgspec import Struct
from prometheus_client import CollectorRegistry, Counter, Histogram, Metric, Summary, generate_latest

from esb.admin.monitoring.status_gauges import status_gauges
from esb.redaction import printable

if TYPE_CHECKING:
    from esb.admin.monitoring.status import BusStatus


BUCKETS_S: Final = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30, 60, 300, 3600)


def failed_logins_counter(registry: CollectorRegistry | None = None) -> Counter:
    """The counter of the process that serves `[bus] admin`: a bus, or the supervisor of its workers."""
    return Counter("esb_failed_logins", "Refused keys and passwords at the admin address", registry=registry)


class Metrics:
    """Implements the counters that the bus updates."""

    def __init__(self) -> None:
        self.registry = registry = CollectorRegistry()
        counter, histogram = (
            partial(Counter, registry=registry),
            partial(Histogram, registry=registry, buckets=BUCKETS_S),
        )
        route, link = ["route"], ["route", "target"]
        self._duplicates = counter("esb_duplicates", "Duplicates recognised by key or source message id", route)
        self._refused = counter("esb_refused", "Messages refused, by code", [*route, "code"])
        self._failed = counter("esb_failed", "Failed attempts, by class", [*link, "class"])
        self._retries = counter("esb_retries", "Attempts after the first", link)
        self._ended = counter("esb_ended", "Deliveries that became dead letters or were parked", [*link, "state"])
        accepting = histogram("esb_accept_seconds", "From a message to its commit", route)
        accepted = counter("esb_accepted", "Messages accepted", route)
        delivering = histogram("esb_deliver_seconds", "One attempt that succeeded", link)
        delivered = counter("esb_delivered", "Deliveries accepted by their target", link)
        waiting = histogram("esb_waited_seconds", "From acceptance to delivery", link)
        self._stalls = Summary(
            "esb_loop_stall_seconds", "Code that blocked the event loop", ["what"], registry=registry
        )
        self.failed_logins = failed_logins_counter(registry)
        # `labels` costs more than counting, so the series that every message needs are looked up once.
        self._route_series = cache(lambda name: (accepted.labels(name), accepting.labels(name)))
        self._link_series = cache(
            lambda *names: (delivered.labels(*names), delivering.labels(*names), waiting.labels(*names))
        )

    def accepted(self, route: str, seconds: float, /) -> None:
        count, duration = self._route_series(route)
        count.inc()
        duration.observe(seconds)

    def duplicate(self, route: str, /) -> None:
        self._duplicates.labels(route).inc()

    def refused(self, route: str, code: str, /) -> None:
        self._refused.labels(route, code).inc()

    def delivered(self, route: str, target: str, seconds: float, waited: float, /) -> None:
        count, duration, wait = self._link_series(route, target)
        count.inc()
        duration.observe(seconds)
        wait.observe(waited)

    def delivered_all(self, route: str, target: str, seconds: float, waited: Sequence[float], /) -> None:
        count, duration, wait = self._link_series(route, target)
        count.inc(len(waited))
        for item in waited:
            duration.observe(seconds)
            wait.observe(item)

    def failed(self, route: str, target: str, kind: str, /) -> None:
        self._failed.labels(route, target, kind).inc()
        self._retries.labels(route, target).inc()

    def ended(self, route: str, target: str, state: str, /) -> None:
        self._ended.labels(route, target, state).inc()

    def stalled(self, name: str, seconds: float, /) -> None:
        self._stalls.labels(printable(name)).observe(seconds)

    def render(self, status: BusStatus, gauges: Iterable[Metric] = ()) -> bytes:
        """The counters, the gauges of a status, and further gauges, in the text format."""
        return write_metrics([*self.registry.collect(), *status_gauges(status), *gauges])


class _Collected(Struct, frozen=True):
    metrics: Iterable[Metric]

    def collect(self) -> Iterable[Metric]:
        return self.metrics


def write_metrics(metrics: Iterable[Metric]) -> bytes:
    """Collected metrics in the text format."""
    return generate_latest(_Collected(metrics))
