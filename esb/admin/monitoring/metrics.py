"""Prometheus metrics. Counters are updated as the bus works; gauges are read from the status on each scrape."""

import collections
from collections.abc import Iterable, Iterator, Sequence
from copy import copy
from functools import partial
from typing import TypedDict

from msgspec import Struct
from prometheus_client import CollectorRegistry, Counter, Metric, Summary, generate_latest

from esb.admin.api.name_fields import RouteName, SubjectName, TargetName, translate_names
from esb.admin.monitoring.bus_status import BusStatus
from esb.admin.monitoring.status_gauges import status_gauges
from esb.admin.monitoring.timed_counter import TimedCounter
from esb.message.part_names import NO_NAMES, Names
from esb.redaction import printable


def failed_logins_counter(registry: CollectorRegistry | None = None) -> Counter:
    """Creates the counter of failed logins, for the process that serves `[bus] admin`: a bus, or the supervisor of its
    workers.
    """
    return Counter("esb_failed_logins", "Refused keys and passwords at the admin address", registry=registry)


class Metrics:
    """Implements the counters that the bus updates."""

    def __init__(self) -> None:
        self.registry = registry = CollectorRegistry()
        counter = partial(Counter, registry=registry)
        route = ["route"]
        link = ["route", "target"]
        self._duplicates = counter("esb_duplicates", "Duplicates recognised by key or source message id", route)
        self._refused = counter("esb_refused", "Messages refused, by code", [*route, "code"])
        self._failed = counter("esb_failed", "Failed attempts, by class", [*link, "class"])
        self._retries = counter("esb_retries", "Attempts after the first", link)
        self._ended = counter("esb_ended", "Deliveries that became dead letters or were parked", [*link, "state"])
        accepted = TimedCounter(
            "esb_accepted", "Messages accepted", route, {"esb_accept_seconds": "From a message to its commit"}
        )
        times = {
            "esb_deliver_seconds": "One attempt that succeeded",
            "esb_waited_seconds": "From acceptance to delivery",
        }
        delivered = TimedCounter("esb_delivered", "Deliveries accepted by their target", link, times)
        registry.register(accepted)
        registry.register(delivered)
        self._route_series = accepted.series
        self._link_series = delivered.series
        self._stalls = Summary(
            "esb_loop_stall_seconds", "Code that blocked the event loop", ["what"], registry=registry
        )
        self.failed_logins = failed_logins_counter(registry)

    def accepted(self, route: str, seconds: float, /) -> None:
        [duration] = self._route_series(route)
        duration.add(seconds)

    def duplicate(self, route: str, /) -> None:
        self._duplicates.labels(route).inc()

    def refused(self, route: str, code: str, /) -> None:
        self._refused.labels(route, code).inc()

    def delivered(self, route: str, target: str, seconds: float, waited: float, /) -> None:
        duration, wait = self._link_series(route, target)
        duration.add(seconds)
        wait.add(waited)

    def delivered_all(self, route: str, target: str, seconds: float, waited: Sequence[float], /) -> None:
        duration, wait = self._link_series(route, target)
        duration.add(seconds, len(waited))
        for waited_s, count in collections.Counter(waited).items():  # the messages of a batch have waited alike
            wait.add(waited_s, count)

    def failed(self, route: str, target: str, kind: str, is_retried: bool = True, /) -> None:
        self._failed.labels(route, target, kind).inc()
        self._retries.labels(route, target).inc(int(is_retried))

    def ended(self, route: str, target: str, state: str, /) -> None:
        self._ended.labels(route, target, state).inc()

    def stalled(self, name: str, seconds: float, /) -> None:
        self._stalls.labels(printable(name)).observe(seconds)

    def render(self, status: BusStatus, gauges: Iterable[Metric] = (), names: Names = NO_NAMES) -> bytes:
        """The counters, the gauges of a status, and further gauges, in the text format and with the written names."""
        of_status = status_gauges(translate_names(status, BusStatus, names))
        return write_metrics([*_show_names(self.registry.collect(), names), *of_status, *_show_names(gauges, names)])


class _Labels(TypedDict):
    """The labels that name a route or a target."""

    route: RouteName
    target: TargetName
    subject: SubjectName


def _show_names(metrics: Iterable[Metric], names: Names) -> Iterator[Metric]:
    for metric in metrics:
        shown = copy(metric)
        shown.samples = [item._replace(labels=translate_names(item.labels, _Labels, names)) for item in metric.samples]
        yield shown


class _Collected(Struct, frozen=True):
    """Wraps metrics that are collected already as a Prometheus collector."""

    metrics: Iterable[Metric]

    def collect(self) -> Iterable[Metric]:
        return self.metrics


def write_metrics(metrics: Iterable[Metric]) -> bytes:
    """Collected metrics in the text format."""
    return generate_latest(_Collected(metrics))
