"""The traffic of routes and targets, and their connections. All figures are counts, so that the figures of several
workers and nodes can be added."""

# ruff: noqa: UP037 - a class would load the lazy types of fields without quotes

import asyncio
import math
from collections import defaultdict
from datetime import datetime
from typing import Annotated, Any, Final, NotRequired, TypedDict, cast

from msgspec.structs import replace

from esb.admin.api.merge_rules import Earliest, Identity
from esb.admin.api.name_fields import NameMark, RouteName, TargetName
from esb.admin.control_bus import ControlBus
from esb.admin.endpoints import scopes
from esb.admin.endpoints.declarations import get
from esb.admin.monitoring.outage_starts import FailingPart, list_failing
from esb.admin.monitoring.traffic_meter import TrafficMeter
from esb.admin.request_types import NoParameters
from esb.admin.serializers import format_time
from esb.admin.store import route_figures, target_figures
from esb.clock import SystemClock
from esb.config.head import bus_time_zone
from esb.config.hidden_rows import hide_rows
from esb.config.model import Config
from esb.config.specs.routes import RouteSpec
from esb.config.tools.describe import describe_value, non_default_fields
from esb.config.tools.graph import RouteLinks, System, build_graph
from esb.config.tools.systems import SystemMap, build_systems
from esb.engine.bus import Bus
from esb.engine.routing.component_services import BusServices
from esb.engine.store.outbox.accounting import HOUR_S
from esb.message.masking import mask
from esb.message.part_names import Names
from esb.message.topic_names import TOPIC_PREFIX
from esb.plugin.registry import load_plugins


class RatesJson(TypedDict):
    """The recent traffic of one route, target or link."""

    # `attempts` and `failures` cover the last five minutes. The keys of `minutes` count the minutes since 1970.
    # `oldest` is the time of the oldest open message; `oldest_hour` replaces it where only its hour is known.
    last_minute: int
    attempts: int
    failures: int
    today: NotRequired[int]
    oldest: NotRequired[Earliest[str]]
    oldest_hour: NotRequired[Earliest[str]]
    minutes: NotRequired[dict[str, int]]


class JoinedRates(RatesJson):
    """Recent traffic, with the figures that convert it from messages to rows."""


def _show_link(names: Names, link: str) -> str:
    route, _, target = link.partition(" ")
    return f"{names.shown('route', route)} {names.shown('target', target)}"


class NamedRates(JoinedRates):
    """The recent traffic of one route."""

    name: Identity[RouteName]


class TargetRates(JoinedRates):
    name: Identity[TargetName]


class LinkRates(JoinedRates):
    """The recent traffic on one link between routes and targets."""

    name: Identity[Annotated[str, NameMark(_show_link)]]


class Traffic(TypedDict):
    routes: list[NamedRates]
    targets: list[TargetRates]
    links: list[LinkRates]
    minutes: dict[str, int]
    failing: list[FailingPart]


class Ending(TypedDict):
    """A case of a route that leads to no recipient, with its outcome."""

    route: str
    case: str
    outcome: str


class GraphJson(TypedDict):
    systems: list[System]
    routes: list[RouteLinks]
    endings: list[Ending]
    sources: dict[str, list[str]]
    system_map: "SystemMap"


SOURCE_SEPARATOR: Final = " · "
_PLACE_KEYS: Final = ("queue", "topic", "table", "cron")
"""Options of a source that say what it reads at its address, or when."""

Figures = defaultdict[Any, RatesJson]


@get("/traffic", scope=scopes.SEE_TRAFFIC)
async def read_traffic(control: ControlBus, request: NoParameters) -> Traffic:
    """Returns the recent traffic of routes, targets and the links between them. A figure that is absent is 0."""
    now = control.current_time
    bus = control.bus
    midnight = datetime.fromtimestamp(now, bus_time_zone(control.config)).replace(
        hour=0, minute=0, second=0, microsecond=0
    )
    routes = _no_figures()
    targets = _no_figures()
    links = _no_figures()
    first_hour = math.ceil(midnight.timestamp() / HOUR_S)
    today = await control.query(control.accepted.count, first_hour)
    for name, count in today.items():
        routes[name]["today"] = count
    deliveries = await control.query(target_figures.count_deliveries, list(control.config.targets), first_hour)
    for name, count in deliveries.items():
        targets[name]["today"] = count
    for name, item in (await control.query(route_figures.read_oldest_open)).items():
        routes[name]["oldest" if item.is_exact else "oldest_hour"] = format_time(item.at)
    if bus is not None:
        _add_rates(bus.parts[TrafficMeter], bus.config, routes, targets, links)
    return {
        "routes": _list_rates(routes),
        "targets": _list_rates(targets),
        "links": _list_rates(links),
        "minutes": {} if bus is None else bus.parts[TrafficMeter].series(""),
        "failing": await list_failing(control),
    }


def _no_figures() -> Figures:
    return defaultdict(lambda: {"last_minute": 0, "attempts": 0, "failures": 0})


def _list_rates(figures: Figures) -> list[NamedRates]:
    return [cast(NamedRates, {"name": name, **item}) for name, item in figures.items()]


def _add_rates(meter: TrafficMeter, config: Config, routes: Figures, targets: Figures, links: Figures) -> None:
    for kind, found, names in (("route", routes, config.routes), ("target", targets, config.targets)):
        for name in names:
            found[name]["minutes"] = meter.series(f"{kind}.{name}")
    for (event, route, target), count in meter.last_minute().items():
        if event == "accepted":
            routes[route]["last_minute"] += count
        elif event == "delivered":
            targets[target]["last_minute"] += count
            links[f"{route} {target}"]["last_minute"] += count
    for (event, route, target), count in meter.recent().items():
        if not target:
            continue
        for figures in (routes[route], targets[target], links[f"{route} {target}"]):
            figures["attempts"] += count
            figures["failures"] += count if event == "failed" else 0


@get("/graph", has_written_names=True, ask="one", scope=scopes.SEE_GRAPH)
async def read_graph(control: ControlBus, request: NoParameters) -> GraphJson:
    """The systems and routes of the running configuration, without logins. `endings` are the cases that lead to no
    recipient. `sources` has those of each route with their queue, topic or table. `systems` has an entry for each
    source and target, and `system_map` one for each connection or server."""
    config = control.config.written
    return await control.remember("graph", lambda: asyncio.to_thread(_describe_graph, config, control.bus))


def _describe_graph(config: Config, bus: Bus | None) -> GraphJson:
    services = BusServices(config, load_plugins(), SystemClock()) if bus is None else bus.services
    system_map = build_systems(config, services.context)
    graph = build_graph(config)
    endings: list[Ending] = [
        {"route": route.name, "case": case.name, "outcome": case.outcome.kind}
        for route in config.routes.values()
        for case in hide_rows(config, route).cases
        if case.outcome is not None
    ]
    systems = [replace(item, name=mask(item.name), about=mask(item.about)) for item in graph.systems]
    routes = [replace(item, sources=[mask(source) for source in item.sources]) for item in graph.routes]
    sources = {item.name: _describe_sources(config.routes[item.name], item) for item in routes}
    return {"systems": systems, "routes": routes, "endings": endings, "sources": sources, "system_map": system_map}


def _describe_sources(route: RouteSpec, links: RouteLinks) -> list[str]:
    texts = []
    for source in (item for item in route.sources if "subscription" not in item.traits):
        options = non_default_fields(source.options)
        places = [f"{key} {describe_value(options[key])}" for key in _PLACE_KEYS if options.get(key)]
        texts.append(SOURCE_SEPARATOR.join(map(mask, [f"{source.component.name} {source.main_value}", *places])))
    return [*texts, *(name for name in links.sources if name.startswith(TOPIC_PREFIX))]
