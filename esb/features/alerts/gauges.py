"""The gauges from which Prometheus raises the same alarms as `[alert.*]`."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import datetime
from time import time

from msgspec import Struct
from prometheus_client import Metric

from esb.admin.control_bus import ControlBus
from esb.admin.monitoring.bus_status import BusStatus
from esb.admin.monitoring.part_states import find_states
from esb.admin.monitoring.part_status import RouteStatus
from esb.admin.monitoring.status_gauges import gauge
from esb.admin.store.dead_letter_queries import count_held_deliveries, count_outdated
from esb.admin.store.message_queries import QUEUE_STATES
from esb.admin.store.route_figures import read_oldest_open
from esb.features.alerts.figures import CertificateEnd, read_certificates
from esb.features.alerts.trends import latest_message_time
from esb.redaction import printable


class Details(Struct, frozen=True):
    """The figures that the gauges need beside the status.

    `held` has route, target, state and count of held deliveries. `outdated` is like `held`, and has messages too,
    without a target. `oldest` has the time of each route's oldest open message.
    """

    held: Sequence[tuple[str, str, str, int]] = ()
    certificates: Sequence[CertificateEnd] = ()
    oldest: Mapping[str, float] = {}
    outdated: Sequence[tuple[str, str, str, int]] = ()


async def read_details(control: ControlBus) -> Details:
    """Reads the held deliveries, certificates and oldest open messages of this process, for the gauges."""
    held = await control.query(count_held_deliveries)
    oldest = {name: item.at for name, item in (await control.query(read_oldest_open)).items()}
    return Details(held, await read_certificates(control), oldest, await control.query(count_outdated))


async def read_gauges(control: ControlBus, status: BusStatus) -> Iterable[Metric]:
    return alarm_gauges(status, await read_details(control))


def alarm_gauges(status: BusStatus, details: Details) -> Iterator[Metric]:
    """The gauges of one scrape."""
    yield from _of_targets(status, details)
    yield from _of_routes(status["routes"], details.oldest)
    outdated: list[tuple[tuple[str, ...], int]] = [
        ((item["name"], "", queue), 0) for item in status["routes"] for queue in QUEUE_STATES
    ]
    outdated += [((route, target, queue), count) for route, target, queue, count in details.outdated]
    yield _gauge("esb_outdated", "Held items that need no person", ["route", "target", "kind"], outdated)
    ends = (((item["file"],), datetime.fromisoformat(item["ends"]).timestamp()) for item in details.certificates)
    yield _gauge("esb_certificate_end_timestamp_seconds", "When a certificate ends", ["file"], ends)
    incidents = (((item["subject"], item["condition"]), 1) for item in status.get("alerts", ()))
    yield _gauge("esb_incident", "1 for each open incident of the alerts", ["subject", "condition"], incidents)


def _of_targets(status: BusStatus, details: Details) -> Iterator[Metric]:
    targets = status["targets"]
    of_parts = find_states(status)
    states = {item["name"]: of_parts[f"target.{item['name']}"] for item in targets}
    down = (((name,), state.name == "failing") for name, state in states.items())
    yield _gauge("esb_target_down", "1 while a target fails or gets nothing", ["target"], down)
    paused = (((name,), state.is_intended) for name, state in states.items())
    yield _gauge("esb_target_paused", "1 while a target is paused on purpose", ["target"], paused)
    pairs = [(route["name"], target) for route in status["routes"] for target in route.get("to", ())]
    held = [((*pair, state), 0) for pair in pairs for state in ("dead", "parked") if pair[1] in states]
    held += [((route, target, state), count) for route, target, state, count in details.held]
    yield _gauge("esb_held_deliveries", "Dead and parked deliveries", ["route", "target", "state"], held)


def _of_routes(routes: Sequence[RouteStatus], oldest: Mapping[str, float]) -> Iterator[Metric]:
    now = time()
    ages = (((item["name"],), max(now - oldest.get(item["name"], now), 0)) for item in routes)
    yield _gauge("esb_route_oldest_seconds", "Age of the oldest open message of a route", ["route"], ages)
    last = (((item["name"],), at) for item in routes if (at := latest_message_time(item, now)) is not None)
    yield _gauge("esb_last_message_timestamp_seconds", "When a route had its last message", ["route"], last)
    overdue = (((item["name"],), bool(item.get("review_overdue"))) for item in routes)
    yield _gauge("esb_review_overdue", "1 when the review of a route is overdue", ["route"], overdue)
    keys = ("owner", "contact", "runbook")
    contacts = (((item["name"], *(str(item.get(key, "")) for key in keys)), 1) for item in routes)
    yield _gauge("esb_route_info", "1, with the people who are responsible for a route", ["route", *keys], contacts)


def _gauge(name: str, about: str, labels: Sequence[str], samples: Iterable[tuple[tuple[str, ...], float]]) -> Metric:
    return gauge(name, about, labels, [(tuple(map(printable, values)), number) for values, number in samples])
