"""The picture of systems: a box for each system, and an arrow for the routes from one to another. Pure functions."""

import math
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from typing import Final

import msgspec
from msgspec import Struct

from esb.admin.monitoring.traffic import GraphJson
from esb.config.route_graph import shortest_paths
from esb.config.tools.graph import RouteLinks
from esb.config.tools.graph import System as End
from esb.config.tools.systems import ASKING, Arrow, System, SystemMap
from esb.features.page.figures import Overview
from esb.features.page.formats import format_count, format_short_number, wrap_address
from esb.features.page.problems import PageProblem
from esb.features.page.ring_layout import LABEL_HEIGHT, LABEL_WIDTH, Curve, Layout, Pair, Rectangle, lay_out
from esb.groups import group_by, group_pairs
from esb.redaction import printable

BUS: Final = System("this bus", "bus", "esb", about="Messages begin or end within the bus.")
"""The box for arrows that have no system at one end."""
_NAME_CHARS: Final = 18
_UNSENT_STATES: Final = ("split", "gathered", "dropped", "quarantined")
_SYMBOLS: Final = {"connection": "connection", "callers": "source", "local": "audit", "bus": "map", "timer": "waiting"}


class Mark(Struct, frozen=True):
    """The tone and the short text of a system or an arrow."""

    tone: str
    word: str


class SystemBox(Struct, frozen=True, kw_only=True):
    """The box of one system in the picture of systems."""

    name: str
    lines: Sequence[str]
    """The name, wrapped."""
    note: str
    description: str
    """The text of the tooltip and for screen readers."""
    symbol: str
    tone: str
    """Empty unless the system has a problem: esb does not know that an idle system works."""
    area: Rectangle


class Bundle(Struct, frozen=True, kw_only=True):
    """All routes from one system to another, as one arrow."""

    start: str
    end: str
    count: str
    """Today's messages. Beside the sign of a problem it counts only those that are held or wait."""
    description: str
    tone: str
    """The tone of a problem, "flowing" or "idle"."""
    width: float
    only_asks: bool
    curve: Curve | None
    label: complex | None

    @property
    def symbols(self) -> list[str]:
        """The names of the icons before the arrow's count: one for a loop, and one for a problem."""
        loop = [] if self.curve else ["replay"]
        return loop if self.tone in ("flowing", "idle") else [*loop, self.tone]

    @property
    def label_width(self) -> int:
        padding = 12 if self.count else 6
        return padding + 6 * len(self.count) + 12 * len(self.symbols)


class Picture(Struct, frozen=True):
    """The finished picture of systems: its boxes and arrows."""

    boxes: Sequence[SystemBox]
    bundles: Sequence[Bundle]
    height: int
    most_used: str
    """The system that most routes send to."""


class _Count(Struct, frozen=True):
    """Today's count of an arrow, or an upper limit of it."""

    today: int
    is_exact: bool


def bundle_arrows(systems: SystemMap) -> dict[Pair, list[Arrow]]:
    """Groups the arrows of all roles by the two boxes that they connect."""
    return group_by(systems.arrows, lambda arrow: (arrow.start or BUS.name, arrow.end or BUS.name))


def list_routes_at(systems: SystemMap, name: str) -> set[str]:
    """The routes of all arrows from and to a box."""
    touching = [arrow for arrow in systems.arrows if name in (arrow.start or BUS.name, arrow.end or BUS.name)]
    return {route for arrow in touching for route in arrow.routes}


def label_systems(systems: SystemMap) -> dict[str, str]:
    """The shown name of each box. A server with one named target has its name, unless another box has that."""
    labels = {system.name: system.name for system in (*systems.systems, BUS)}
    targets = group_pairs((use.system, use.target) for route in systems.routes for use in route.uses if use.target)
    for system in systems.systems:
        names = set(targets.get(system.name, ()))
        if system.kind == "server" and len(names) == 1 and names.isdisjoint(labels):
            labels[system.name] = names.pop()
    return labels


def draw_picture(graph: GraphJson, systems: SystemMap, overview: Overview) -> Picture:
    """Builds the picture of systems, with the present states and counts."""
    arrows = bundle_arrows(systems)
    shown = list(systems.systems)
    if any(BUS.name in pair for pair in arrows):
        shown.append(BUS)
    layout = lay_out(tuple(system.name for system in shown), tuple(arrows))
    main_ways = _find_main_ways(systems, msgspec.convert(graph["routes"], list[RouteLinks]))
    groups = [end for end in msgspec.convert(graph["systems"], list[End]) if end.members]
    uncounted = {member for group in groups for member in group.members}.union(systems.shared_targets)
    labels = label_systems(systems)
    bundles = []
    for pair, bundled in arrows.items():
        components = _list_components(bundled, systems, groups)
        trouble = _find_delays(pair, components, overview, systems.shared_targets)
        count = _count_deliveries(bundled, overview, uncounted) or _count_messages(bundled, overview, main_ways)
        bundles.append(_draw_bundle(pair, bundled, overview, layout, labels=labels, count=count, trouble=trouble))
    senders = Counter(arrow.end for arrow in systems.arrows for _ in arrow.last_routes)
    return Picture(
        boxes=[_draw_box(system, labels[system.name], systems, overview, layout) for system in shown],
        bundles=fit_labels(bundles, layout.boxes.values()),
        height=layout.height,
        most_used=max(senders, key=senders.__getitem__, default=""),
    )


def fit_labels(bundles: Sequence[Bundle], boxes: Collection[Rectangle]) -> list[Bundle]:
    """Removes the count from each label of an arrow that would overlap another label or a box.

    A warning can be wider than the layout expects. If it would touch a label or a box, only its sign is shown.
    """
    areas = [Rectangle(item.label, item.label_width, LABEL_HEIGHT) for item in bundles if item.label is not None]
    fitted = list(bundles)
    for index, bundle in enumerate(bundles):
        if bundle.curve and bundle.label is not None and bundle.label_width > LABEL_WIDTH:
            others = [area for area in (*areas, *boxes) if area.middle != bundle.label]
            if any(area.grow(bundle.label_width + 1, LABEL_HEIGHT).contains(bundle.label) for area in others):
                fitted[index] = msgspec.structs.replace(bundle, count="")
    return fitted


def _find_main_ways(systems: SystemMap, links: Sequence[RouteLinks]) -> set[tuple[str, str]]:
    """Returns the pairs of route and target for which the route's message count is also the count of the arrow.

    Such a route takes from one system, and reaches the target without a case, a step or a group. Messages are counted
    by route, so on any other way the count is only an upper limit. So it is in a route with a tap, whose copies count
    as its messages.
    """
    mixed = {route.name for route in systems.routes if len(route.takes_from) > 1}
    mixed |= {route.name for route in links if any("tap" in labels for labels in route.to.values())}
    unmixed = [route for route in links if route.name not in mixed]
    return {(route.name, target) for route in unmixed for target, cases in route.to.items() if not cases}


def _count_deliveries(arrows: Sequence[Arrow], overview: Overview, uncounted: Collection[str]) -> _Count | None:
    """Today's deliveries to the targets of these arrows.

    None if they do not tell: for an `uncounted` target, a lookup or a question."""
    targets = {target for arrow in arrows for target in arrow.targets}
    if not targets or targets.intersection(uncounted):
        return None
    if any(arrow.role in ("lookup", "question") for arrow in arrows):
        return None
    return _Count(sum(row.traffic.get("today", 0) for row in overview.targets if row.name in targets), is_exact=True)


def _count_messages(arrows: Sequence[Arrow], overview: Overview, main_ways: Collection[tuple[str, str]]) -> _Count:
    """Counts today's messages between systems, for these arrows of the picture.

    They are counted at the last route of each arrow. The count may be only an upper limit.
    """
    targets = {target for arrow in arrows for target in arrow.targets}
    last_routes = {route for arrow in arrows for route in arrow.last_routes}
    counted = [row for row in overview.routes if row.name in last_routes and row.traffic.get("today")]
    on_main_ways = all(any((row.name, target) in main_ways for target in targets) for row in counted)
    has_unsent = any(row.route["states"].get(state) for row in counted for state in _UNSENT_STATES)
    return _Count(sum(row.traffic["today"] for row in counted), is_exact=on_main_ways and not has_unsent)


def _draw_box(system: System, label: str, systems: SystemMap, overview: Overview, layout: Layout) -> SystemBox:
    routes = format_count(len(list_routes_at(systems, system.name)), "route")
    joins = [join.name for join in systems.joins if join.system == system.name]
    note = f"{system.adapter} · {routes}"
    facts = [note, *joins, *(server for server in system.servers if server != label), system.about]
    trouble = _find_trouble(system, systems, overview)
    if trouble is not None:
        note = trouble.word
        facts.insert(0, trouble.word)
    elif len(joins) == 1 and joins[0].startswith("queue "):
        note = joins[0]
    elif label != system.name:
        note = system.name
    return SystemBox(
        name=system.name,
        lines=_wrap_name(printable(label)),
        note=note,
        description=f"{label}: {', '.join(filter(None, facts))}",
        symbol=_SYMBOLS.get(system.kind, "system"),
        tone="" if trouble is None else trouble.tone,
        area=layout.boxes[system.name],
    )


def _wrap_name(name: str) -> list[str]:
    """Wraps a system's name into at most two lines. A longer name loses its middle, since its end has the port."""
    lines = wrap_address(name, _NAME_CHARS)
    return lines if len(lines) <= 2 else [name[:_NAME_CHARS], "…" + name[_NAME_CHARS:][1 - _NAME_CHARS :]]


def _find_trouble(system: System, systems: SystemMap, overview: Overview) -> Mark | None:
    """The pause or outage of the system's whole connection, or else its targets that fail or are paused."""
    component = f"connection.{system.name}"
    state = overview.states.get(component)
    if state is not None and state.cause is not None and state.cause.component == component:
        return Mark(state.tone, state.word)
    targets = {target for arrow in systems.arrows if arrow.end == system.name for target in arrow.targets}
    tones = [row.state.tone for row in overview.targets if row.name in targets]
    for tone in ("failing", "paused"):
        if tone in tones:
            return Mark(tone, f"{format_count(tones.count(tone), 'target')} {tone}")
    return None


def _draw_bundle(
    pair: Pair,
    arrows: Sequence[Arrow],
    overview: Overview,
    layout: Layout,
    *,
    labels: Mapping[str, str],
    count: _Count,
    trouble: Mark | None,
) -> Bundle:
    start, end = pair
    routes = sorted({route for arrow in arrows for route in arrow.routes})
    today = count.today
    if trouble is None:
        word = "ok" if overview.status["running"] else "stopped"
        shown = Mark("flowing" if today else "idle", ("" if count.is_exact else "≤") + format_short_number(today))
    else:
        word = f"{trouble.tone}, {trouble.word}" if trouble.word else trouble.tone
        shown = trouble
    only_asks = all(arrow.role in ASKING for arrow in arrows)
    names = ", ".join(routes if len(routes) <= 6 else [*routes[:5], "…"])
    figures = f"{format_count(today, 'message')} today in {format_count(len(routes), 'route')}"
    if not count.is_exact:
        figures = f"up to {figures}"
    return Bundle(
        start=start,
        end=end,
        count=shown.word,
        description=f"{labels[start]} {'asks' if only_asks else 'to'} {labels[end]}: {word}, {figures} ({names})",
        tone=shown.tone,
        width=round(1.1 + math.log10(max(1, today)) / 4, 1),
        only_asks=only_asks,
        curve=layout.curves.get(pair),
        label=layout.labels.get(pair),
    )


def _list_components(arrows: Sequence[Arrow], systems: SystemMap, groups: Sequence[End]) -> set[str]:
    """The routes and targets that these arrows need, with groups and the targets whose answers the routes wait for."""
    routes = {route for arrow in arrows for route in arrow.routes}
    targets = {target for arrow in arrows for target in arrow.targets}
    calls = {route.name: [way.route for way in route.onward if way.edge == "call"] for route in systems.routes}
    asking = shortest_paths(routes, calls.__getitem__)
    uses = [use for route in systems.routes if route.name in asking for use in route.uses]
    targets |= {use.target for use in uses if use.role == "request" and not use.has_standby}
    targets |= {group.name for group in groups if targets.intersection(group.members)}
    return {f"route.{route}" for route in routes} | {f"target.{target}" for target in targets}


def _find_delays(pair: Pair, components: Collection[str], overview: Overview, shared: Collection[str]) -> Mark | None:
    """The tone of an arrow's worst problem, with the number of messages that are held or wait, if there are any."""
    problems = [problem for problem in overview.problems if _concerns(problem, pair, components)]
    if not problems:
        return None
    worst = problems[0]
    if worst.held:
        held = sum(count for item in problems for route, count in item.held.items() if f"route.{route}" in components)
        return Mark(worst.severity, f"{format_short_number(held)} held")
    targets = [row.target for row in overview.targets if f"target.{row.name}" in components]
    waiting = sum(target["waiting"] + target.get("in_turn", 0) for target in targets)
    if not waiting:
        return Mark(worst.severity, "")
    limit = "≤" if any(target["name"] in shared for target in targets) else ""
    return Mark(worst.severity, f"{limit}{format_short_number(waiting)} {'waits' if waiting == 1 else 'wait'}")


def _concerns(problem: PageProblem, pair: Pair, components: Collection[str]) -> bool:
    """Whether a problem concerns the arrow with these routes and targets.

    The problem of a target does not concern the arrows of its routes to other systems."""
    kind, _, name = problem.component.partition(".")
    if problem.held and not any(f"route.{route}" in components for route in problem.held):
        return False
    if any(part in components for part in (problem.component, *problem.parts)):
        return True
    if kind == "target" or (kind == "connection" and name not in pair):
        return False
    return any(f"route.{route['name']}" in components for route in problem.routes)
