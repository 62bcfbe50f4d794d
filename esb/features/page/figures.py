"""The figures of routes and targets as the overview and the flow diagram show them. Pure functions."""

# ruff: noqa: UP037 - a class would load the lazy types of fields without quotes

from collections import Counter
from collections.abc import Mapping, Sequence
from functools import lru_cache
from typing import cast

from msgspec import Struct

from esb.admin.monitoring.part_states import PartState, find_states
from esb.admin.monitoring.route_links import RouteLinks
from esb.admin.monitoring.traffic_meter import HISTORY_MINUTES
from esb.features.page.problems import PageProblem, list_notes, list_problems
lazy from esb.admin.monitoring.bus_status import BusStatus
lazy from esb.admin.monitoring.part_status import RouteStatus, TargetStatus
lazy from esb.admin.monitoring.traffic import NamedRates, RatesJson, Traffic
lazy from esb.admin.serializers import GroupJson


class Rates(Struct, frozen=True):
    """The recent traffic of a route, a target or the bus.

    `series` has the count of each minute and ends with the count of the last 60 seconds. `error_rate` is the share of
    failed attempts; None without any attempt.
    """

    series: Sequence[int]
    attempts: int = 0
    failures: int = 0

    @property
    def per_minute(self) -> int:
        return self.series[-1]

    @property
    def error_rate(self) -> float | None:
        return self.failures / self.attempts if self.attempts else None


class FigureRow(Struct, frozen=True):
    """A route or a target: its entries in the status and in the traffic, and its counts of held items."""

    name: str
    state: PartState
    status: "RouteStatus | TargetStatus"
    traffic: "RatesJson"
    held: Mapping[str, int]
    now: float

    @property
    def route(self) -> RouteStatus:
        """The status in a row of `Overview.routes`."""
        return cast("RouteStatus", self.status)

    @property
    def waiting(self) -> int:
        """The messages of a route that wait. A message that is open only because it is held does not count."""
        return max(0, self.route["open"] - self.route.get("parked", 0))

    @property
    def target(self) -> TargetStatus:
        """The status in a row of `Overview.targets`."""
        return cast("TargetStatus", self.status)

    @property
    def rates(self) -> Rates:
        return read_rates(self.traffic, self.now)


class Overview(Struct, frozen=True):
    """All that the overview shows of a bus: its status, problems, routes, targets and totals. Routes and targets with
    the worst state come first. `links` has the traffic of "ROUTE TARGET", and `states` the state of each component.
    """

    status: "BusStatus"
    problems: Sequence[PageProblem]
    routes: Sequence[FigureRow]
    targets: Sequence[FigureRow]
    links: "Mapping[str, NamedRates]"
    held: Mapping[str, int]
    rates: Rates
    states: Mapping[str, PartState]

    def list_waiting_behind(self, route: str) -> list[tuple[str, int]]:
        """The later routes of this one in which messages wait, each with their number. Unread events count too."""
        waiting = Counter({row.name: row.waiting for row in self.routes})
        for item in self.status.get("subscriptions", ()):
            waiting[item["route"]] += item["lag"] or 0
        later = (item["name"] for item in RouteLinks(self.status["routes"]).list_later(route))
        return [(name, waiting[name]) for name in later if waiting[name]]

    @property
    def notes(self) -> list[PageProblem]:
        """The entries of the status that only inform."""
        return list_notes(self.status)

    @property
    def today(self) -> int:
        """The number of messages that all routes have accepted today."""
        return sum(row.traffic.get("today", 0) for row in self.routes)


def build_overview(
    status: BusStatus, traffic: Traffic, held: Mapping[str, Sequence[GroupJson]], now: float
) -> Overview:
    """Builds the overview from the responses of `/status` and `/traffic`, and from the groups of `/held/{kind}` by
    kind.
    """
    problems = list_problems(status, held)
    states = find_states(status)
    counts = _count_held(held)
    nothing: Counter[str] = Counter()
    idle: RatesJson = {"last_minute": 0, "attempts": 0, "failures": 0}

    def list_rows(
        kind: str, parts: Sequence[RouteStatus | TargetStatus], rates: Sequence[NamedRates]
    ) -> list[FigureRow]:
        figures = {item["name"]: item for item in rates}
        rows = [
            FigureRow(name, states[key], item, figures.get(name, idle), counts.get(key, nothing), now)
            for item in parts
            for name, key in [(item["name"], f"{kind}.{item['name']}")]
        ]
        return sorted(rows, key=lambda row: row.state.rank)

    links = {item["name"]: item for item in traffic["links"]}
    minutes = Counter(traffic["minutes"])
    sums: RatesJson = {**idle, "minutes": minutes}
    for field in ("last_minute", "attempts", "failures"):
        sums[field] = sum(item[field] for item in traffic["routes"])
    routes = list_rows("route", status["routes"], traffic["routes"])
    rates = read_rates(sums, now)
    targets = list_rows("target", status["targets"], traffic["targets"])
    return Overview(status, problems, routes, targets, links, counts.get("", Counter()), rates, states)


def read_rates(entry: RatesJson, now: float) -> Rates:
    """The rates of an entry of `/traffic`."""
    minutes = entry.get("minutes", {})
    series = [minutes.get(name, 0) for name in _name_minutes_before(int(now // 60))]
    return Rates((*series, entry.get("last_minute", 0)), entry.get("attempts", 0), entry.get("failures", 0))


@lru_cache(1)
def _name_minutes_before(present: int) -> Sequence[str]:
    return [str(minute) for minute in range(present - HISTORY_MINUTES, present)]


def _count_held(held: Mapping[str, Sequence[GroupJson]]) -> dict[str, Counter[str]]:
    """The held items of each component as `all` and as `outdated`; "" stands for the whole bus."""
    counts: dict[str, Counter[str]] = {}
    for groups in held.values():
        for group in groups:
            for component in ("", f"route.{group['route']}", f"target.{group['target']}"):
                counts.setdefault(component, Counter()).update(all=group["count"], outdated=group.get("outdated", 0))
    return counts


def filter_rows(rows: Sequence[FigureRow], text: str) -> Sequence[FigureRow]:
    """The rows whose name, owner, description, state or targets contain each word of the text."""
    words = text.casefold().split()

    def matches(row: FigureRow) -> bool:
        parts = [row.name, row.state.word, row.status.get("owner", ""), row.status["about"], *row.route.get("to", ())]
        searched = " ".join(parts).casefold()
        return all(word in searched for word in words)

    return [row for row in rows if matches(row)] if words else rows


def has_held(status: BusStatus, kind: str) -> bool:
    """Whether a status has dead, parked or quarantined items."""
    return any(item.get(kind) for item in (*status["held"], *status["targets"]))
