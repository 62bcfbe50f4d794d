"""The gauges that repeat the figures of `esb status`."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import datetime
from math import inf
from time import time
from typing import Any, Final

from prometheus_client.core import GaugeMetricFamily, Metric

from esb.admin.monitoring.bus_status import BusStatus
from esb.admin.monitoring.incidents import find_problems
from esb.admin.monitoring.part_states import find_states
from esb.admin.monitoring.part_status import RouteStatus, TargetStatus
from esb.admin.monitoring.source_lag import SourceLag
from esb.redaction import printable

_HELD: Final = frozendict(
    quarantine=("esb_quarantined_messages", "Messages in quarantine"),
    parked=("esb_parked_messages", "Messages that no case has matched"),
    dead=("esb_dead_messages", "Messages that failed before any delivery"),
)


def gauge(name: str, about: str, labels: Sequence[str], samples: Iterable[tuple[tuple[str, ...], float]]) -> Metric:
    """A gauge of one scrape. Each sample has the values of its labels; of equal ones the last sample wins."""
    family = GaugeMetricFamily(name, about, labels=labels)
    for values, number in dict(samples).items():
        family.add_metric(values, number)
    return family


def problem_gauge(components: Iterable[str]) -> Metric:
    """The gauge `esb_problem`."""
    about = "1 for each component with a problem, as in esb status"
    return gauge("esb_problem", about, ["component"], [((printable(name),), 1) for name in components])


def status_gauges(status: BusStatus) -> Iterator[Metric]:
    """The gauges of one status."""
    yield from _of_targets(status["targets"])
    yield from _of_routes(status["routes"], status.get("held", ()))
    yield from _of_sources(status.get("lags", ()))
    yield from _of_bus(status)
    yield from _of_trials(status)


def _by_name(name: str, about: str, label: str, items: Sequence[Mapping[str, Any]], key: str) -> Metric:
    return gauge(name, about, [label], [((item["name"],), item[key]) for item in items if item[key] is not None])


def _of_targets(targets: Sequence[TargetStatus]) -> Iterator[Metric]:
    yield _by_name("esb_outbox_depth", "Waiting deliveries, with the reasons", "target", targets, "waiting")
    ages = [((item["name"],), _age_s(item["oldest"])) for item in targets]
    yield gauge("esb_outbox_oldest_seconds", "Age of the oldest waiting delivery", ["target"], ages)
    yield _by_name("esb_dead_letters", "Dead deliveries", "target", targets, "dead")
    yield _by_name("esb_parked", "Parked deliveries", "target", targets, "parked")


def _age_s(at: str | None) -> float:
    return 0.0 if at is None else max(time() - datetime.fromisoformat(at).timestamp(), 0.0)


def _of_routes(routes: Sequence[RouteStatus], held: Sequence[Mapping[str, Any]]) -> Iterator[Metric]:
    """Yields the gauges for the held, open and repaired messages of routes.

    Each route has its gauges from the start, so that an alert sees the first message as an increase.
    """
    counts = {**{route["name"]: {} for route in routes}, **{item["name"]: item for item in held}}
    for kind, (name, about) in _HELD.items():
        yield gauge(name, about, ["route"], [((route,), item.get(kind, 0)) for route, item in counts.items()])
    yield _by_name("esb_open_messages", "Messages with open deliveries", "route", routes, "open")
    repaired = [
        ((item["name"], printable(field)), n) for item in routes for field, n in item.get("repaired", {}).items()
    ]
    yield gauge("esb_repaired", "Messages with a repaired field", ["route", "field"], repaired)


def _of_sources(lags: Sequence[SourceLag]) -> Iterator[Metric]:
    """Yields the gauges for the lag of sources.

    A lag that is unknown has no sample. A worker that has not asked has none at all.
    """
    yield _by_name("esb_source_lag", "Messages that wait at the broker of a source", "source", lags, "lag")
    known = [item for item in lags if item["lag"] is not None]
    times = [((item["name"],), inf if item["catch_up_s"] is None else item["catch_up_s"]) for item in known]
    yield gauge("esb_source_catch_up_seconds", "Time until the lag of a source is gone", ["source"], times)
    failed = [((item["name"],), int(item["lag"] is None)) for item in lags if item["error"] or item["lag"] is not None]
    yield gauge("esb_source_lag_unknown", "1 for a source whose broker does not give its lag", ["source"], failed)


def _of_bus(status: BusStatus) -> Iterator[Metric]:
    for name, about, value in (
        ("esb_log_lines_lost", "Log lines that could not be written", status["log_lines_lost"]),
        ("esb_disk_free_bytes", "Bytes left on the disk of the store", status["disk_free"]),
        ("esb_queues_gone", "Queues that were deleted at the broker since the start", status["queues_gone"]),
    ):
        yield gauge(name, about, [], [((), value)])
    yield problem_gauge(item.component for item in find_problems(status))
    states = [((printable(component), state.name), 1) for component, state in find_states(status).items()]
    yield gauge("esb_state", "1 for the state of a route, target or connection", ["component", "state"], states)
    subscriptions = status.get("subscriptions", ())
    connections = status.get("connections", ())
    yield _by_name("esb_subscription_lag", "Unread events of a subscription", "subscription", subscriptions, "lag")
    yield _by_name("esb_open_connections", "Open connections of a source or target", "component", connections, "open")
    about = "1 for another node that does not respond, 0 for others"
    yield _by_name("esb_node_silent", about, "node", status["nodes"], "silent")
    yield _by_name("esb_probe", "1 for a probe whose last run passed, else 0", "probe", status["probes"], "ok")


def _of_trials(status: BusStatus) -> Iterator[Metric]:
    trials = [canary] if (canary := status.get("canary")) else []
    states = [((trial["state"],), 1) for trial in trials]
    yield gauge("esb_canary", "1 for the state of the tested configuration", ["state"], states)
    tried = [((outcome,), trial[outcome]) for trial in trials for outcome in ("same", "fails", "differ", "missed")]
    yield gauge("esb_canary_messages", "Messages that the tested configuration planned too", ["outcome"], tried)
    outcomes: Final = ("alike", "differ", "missed")
    compared = [((item["name"], outcome), item[outcome]) for item in status["compared"] for outcome in outcomes]
    yield gauge("esb_compared", "Compared responses of a new and an old target", ["target", "outcome"], compared)
