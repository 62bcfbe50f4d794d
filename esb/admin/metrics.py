"""Prometheus metrics. Counters are updated as the bus works; gauges are read from the status on each scrape."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import datetime
from time import time
from typing import Any

from prometheus_client import CollectorRegistry, Counter, Gauge, Summary, generate_latest

from esb.admin.alerts.gauges import Details, Scrape
from esb.admin.fast_metrics import DurationMetric
from esb.admin.incidents import find_incidents
from esb.redaction import printable

_PROBLEM_HELP = "1 for each component with a problem, as in esb status"
SILENT_WORKER = f'# HELP esb_problem {_PROBLEM_HELP}\n# TYPE esb_problem gauge\nesb_problem{{component="worker"}} 1.0\n'
"""Stands for the metrics of a worker that does not respond."""


def count_failed_logins(registry: CollectorRegistry) -> Counter:
    """The counter of the process that serves `[bus] admin`: a bus, or the supervisor of its workers."""
    return Counter("esb_failed_logins", "Refused keys and passwords at the admin address", registry=registry)


class Metrics:
    """Implements the counters that the bus updates. Each bus has a registry of its own."""

    def __init__(self) -> None:
        registry = CollectorRegistry()
        self._registry = registry
        by_route, by_both = ["route"], ["route", "target"]
        self._duplicates = Counter(
            "esb_duplicates", "Duplicates recognised by key or source message id", by_route, registry=registry
        )
        self._refused = Counter("esb_refused", "Messages refused, by code", ["route", "code"], registry=registry)
        self._failed = Counter("esb_failed", "Failed attempts, by class", [*by_both, "class"], registry=registry)
        self._retries = Counter("esb_retries", "Attempts after the first", by_both, registry=registry)
        self._ended = Counter(
            "esb_ended", "Deliveries that became dead letters or were parked", [*by_both, "state"], registry=registry
        )
        accepted = ("esb_accepted", "Messages accepted")
        delivered = ("esb_delivered", "Deliveries accepted by their target")
        self._accepting = DurationMetric("esb_accept_seconds", "From a message to its commit", by_route, accepted)
        self._delivering = DurationMetric("esb_deliver_seconds", "One attempt that succeeded", by_both, delivered)
        self._waiting = DurationMetric("esb_waited_seconds", "From acceptance to delivery", by_both)
        for metric in (self._accepting, self._delivering, self._waiting):
            registry.register(metric)
        self._stalls = Summary(
            "esb_loop_stall_seconds", "Code that blocked the event loop", ["what"], registry=registry
        )
        self._depth = Gauge("esb_outbox_depth", "Waiting deliveries, with the reasons", ["target"], registry=registry)
        self._oldest = Gauge(
            "esb_outbox_oldest_seconds", "Age of the oldest waiting delivery", ["target"], registry=registry
        )
        self._dead = Gauge("esb_dead_letters", "Dead deliveries", ["target"], registry=registry)
        self._parked = Gauge("esb_parked", "Parked deliveries", ["target"], registry=registry)
        self._held = {
            "quarantine": Gauge("esb_quarantined_messages", "Messages in quarantine", by_route, registry=registry),
            "parked": Gauge("esb_parked_messages", "Messages that no case has matched", by_route, registry=registry),
            "dead": Gauge("esb_dead_messages", "Messages that failed before any delivery", by_route, registry=registry),
        }
        self._open = Gauge("esb_open_messages", "Messages with open deliveries", by_route, registry=registry)
        self._lag = Gauge(
            "esb_subscription_lag", "Unread events of a subscription", ["subscription"], registry=registry
        )
        self._repaired = Gauge("esb_repaired", "Messages with a repaired field", ["route", "field"], registry=registry)
        self._lost = Gauge("esb_log_lines_lost", "Log lines that could not be written", registry=registry)
        self._disk = Gauge("esb_disk_free_bytes", "Bytes left on the disk of the store", registry=registry)
        self._problem = Gauge("esb_problem", _PROBLEM_HELP, ["component"], registry=registry)
        self._trial = Gauge("esb_canary", "1 for the state of the tested configuration", ["state"], registry=registry)
        self._tried = Gauge(
            "esb_canary_messages", "Messages that the tested configuration planned too", ["outcome"], registry=registry
        )
        self._silent = Gauge(
            "esb_node_silent", "1 for another node that does not respond, 0 for others", ["node"], registry=registry
        )
        self._gone = Gauge(
            "esb_queues_gone", "Queues that were deleted at the broker since the start", registry=registry
        )
        self._probe = Gauge("esb_probe", "1 for a probe whose last run passed, else 0", ["probe"], registry=registry)
        self._compared = Gauge(
            "esb_compared", "Compared responses of a new and an old target", ["target", "outcome"], registry=registry
        )
        self._connections = Gauge(
            "esb_open_connections", "Open connections of a source or target", ["component"], registry=registry
        )
        self.failed_logins = count_failed_logins(registry)

    def accepted(self, route: str, seconds: float, /) -> None:
        self._accepting.series[route,].add(seconds)

    def duplicate(self, route: str, /) -> None:
        self._duplicates.labels(route).inc()

    def refused(self, route: str, code: str, /) -> None:
        self._refused.labels(route, code).inc()

    def delivered(self, route: str, target: str, seconds: float, waited: float, /) -> None:
        self._delivering.series[route, target].add(seconds)
        self._waiting.series[route, target].add(waited)

    def delivered_all(self, route: str, target: str, seconds: float, waited: Sequence[float], /) -> None:
        self._delivering.series[route, target].add_repeated(seconds, len(waited))
        self._waiting.series[route, target].add_all(waited)

    def failed(self, route: str, target: str, kind: str, /) -> None:
        self._failed.labels(route, target, kind).inc()
        self._retries.labels(route, target).inc()

    def ended(self, route: str, target: str, state: str, /) -> None:
        self._ended.labels(route, target, state).inc()

    def stalled(self, name: str, seconds: float, /) -> None:
        self._stalls.labels(printable(name)).observe(seconds)

    def render(self, status: Mapping[str, Any], details: Details = Details()) -> bytes:
        """The metrics in the text format, after the gauges have been set from the status."""
        for gauge in (self._depth, self._dead, self._parked, self._oldest, self._open):
            gauge.clear()  # a removed route or target must not keep its last value
        for target in status["targets"]:
            name = target["name"]
            self._depth.labels(name).set(target["waiting"])
            self._dead.labels(name).set(target["dead"])
            self._parked.labels(name).set(target["parked"])
            oldest = target["oldest"]
            age = 0.0 if oldest is None else max(time() - datetime.fromisoformat(oldest).timestamp(), 0.0)
            self._oldest.labels(name).set(age)
        self._disk.set(status["disk_free"])
        self._set_problems(status)
        self._trial.clear()
        self._tried.clear()
        trial = status.get("canary")
        if trial is not None:
            self._trial.labels(trial["state"]).set(1)
            for outcome in ("same", "fails", "differ", "missed"):
                self._tried.labels(outcome).set(trial[outcome])
        self._silent.clear()
        for node in status["nodes"]:
            self._silent.labels(node["name"]).set(node["silent"])
        self._probe.clear()
        for probe in status["probes"]:
            self._probe.labels(probe["name"]).set(probe["ok"])
        for item in status["compared"]:
            for outcome in ("alike", "differ", "missed"):
                self._compared.labels(item["name"], outcome).set(item[outcome])
        self._gone.set(status["queues_gone"])
        self._lost.set(status["log_lines_lost"])
        self._connections.clear()
        for item in status.get("connections", ()):
            self._connections.labels(item["name"]).set(item["open"])
        self._lag.clear()
        for item in status.get("subscriptions", ()):
            if item["lag"] is not None:
                self._lag.labels(item["name"]).set(item["lag"])
        for route in status["routes"]:
            self._open.labels(route["name"]).set(route["open"])
            for field, count in route.get("repaired", {}).items():
                self._repaired.labels(route["name"], printable(field)).set(count)
        return generate_latest(self._registry) + generate_latest(Scrape(status, details))

    def _set_problems(self, status: Mapping[str, Any]) -> None:
        """Each route has its gauges from the start, so that an alert sees the first message as an increase."""
        held = {item["name"]: item for item in status.get("held", ())}
        for kind, gauge in self._held.items():
            gauge.clear()
            for name in (*(route["name"] for route in status["routes"]), *held):
                gauge.labels(name).set(held.get(name, {}).get(kind, 0))
        self._problem.clear()
        for item in find_incidents(status):
            if item.severity != "paused":
                self._problem.labels(printable(item.component)).set(1)
