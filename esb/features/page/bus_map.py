"""The flow diagram: sources, routes, cases and targets with their rates and states.

Each route has a band of its own, with its sources at the left and its cases at the right. Only the recipients are
shared. A route or topic that is a recipient appears again as a source, so that no line runs backwards."""

from __future__ import annotations

import math
import textwrap
from collections import Counter
from collections.abc import Mapping, Sequence
from statistics import fmean
from typing import Final, Literal

import msgspec
from aiohttp import web
from msgspec import Struct
from msgspec.structs import replace

from esb.admin.monitoring.traffic import SOURCE_SEPARATOR, GraphJson
from esb.admin.store.message_queries import QUEUE_STATES
from esb.config.tools.graph import RouteLinks, System
from esb.features.page.figures import Overview, Row, State, filter_rows
from esb.features.page.formats import format_count, format_number, format_percent
from esb.features.page.overview import parse_paging, read_overview
from esb.features.page.rendering import url
from esb.features.page.visit import Visit
from esb.groups import group_by, group_pairs
from esb.redaction import printable

Column = Literal["source", "route", "case", "target"]

WIDTH: Final = 1240
COLUMNS: Final[Mapping[Column, tuple[int, int, int]]] = {
    "source": (16, 264, 44),
    "route": (312, 300, 56),
    "case": (648, 200, 28),
    "target": (924, 300, 56),
}
"""The left edge, the width and the height of the boxes of each column."""
_TOP, _GAP, _BAND_GAP = 44, 8, 20
_SOURCE_CHARS, _LINE_HEIGHT = 30, 15
"""A longer source gets further lines."""
_WITHOUT_CASE: Final = "all messages"
_ENDINGS: Final = {
    "drop": "dropped",
    "park": "parked",
    "dead": "dead",
    "quarantine": "quarantined",
    "reply": "answered",
    "note": "noted",
}

ROUTES_OF_PAGE: Final = 30


class Box(Struct, frozen=True):
    """`y` is the middle of its height. `kind` is the adapter of a target, `lines` the wrapped title of a source."""

    column: Column
    y: float
    title: str
    note: str = ""
    address: str = ""
    state: State | None = None
    symbol: str = ""
    kind: str = ""
    lines: Sequence[str] = ()

    @property
    def height(self) -> int:
        return COLUMNS[self.column][2] + _LINE_HEIGHT * len(self.lines[1:])


class Line(Struct, frozen=True):
    """A path of SVG. `tone` is the tone of a state, or "flowing"."""

    path: str
    tone: str
    width: float


class Drawing(Struct, frozen=True):
    boxes: Sequence[Box]
    lines: Sequence[Line]
    height: float


def draw_map(graph: GraphJson, overview: Overview, routes: Sequence[Row]) -> Drawing:
    """The diagram of these routes, from the response of `/graph`."""
    sketch = _Sketch(graph, overview, routes)
    for row in routes:
        sketch.add_route(row)
    return sketch.finish()


def spread(wanted: Sequence[float], distance: float, first: float) -> list[float]:
    """Places near the wanted ones, which are in order: at least `distance` apart, and none before `first`."""
    runs: list[list[float]] = []

    def start(run: Sequence[float]) -> float:
        return max(first, fmean(run) - distance * (len(run) - 1) / 2)

    for place in wanted:
        runs.append([place])
        while len(runs) > 1 and start(runs[-2]) + distance * len(runs[-2]) > start(runs[-1]):
            last = runs.pop()
            runs[-1] += last
    return [start(run) + distance * number for run in runs for number in range(len(run))]


def _connect(left: Box, right: Box, per_minute: int, tone: str = "") -> Line:
    x1, x2 = sum(COLUMNS[left.column][:2]), COLUMNS[right.column][0]
    middle = (x1 + x2) / 2
    path = f"M{x1} {left.y:.0f}C{middle} {left.y:.0f} {middle} {right.y:.0f} {x2} {right.y:.0f}"
    return Line(path, tone or ("flowing" if per_minute else "idle"), round(1.25 + math.log10(1 + per_minute) / 1.5, 1))


def _source_box(name: str) -> Box:
    """The box of a source, which has no place yet."""
    kind, _, place = printable(name).partition(" ")
    box = _inner_box("source", 0, name) or Box("source", 0, place, kind, symbol="source")
    parts = box.title.split(SOURCE_SEPARATOR)
    return replace(box, lines=[line for part in parts for line in textwrap.wrap(part, _SOURCE_CHARS)])


def _measure(boxes: Sequence[Box]) -> int:
    """The height of boxes that stand below each other."""
    return sum(box.height + _GAP for box in boxes) - _GAP


def _describe(row: Row, waiting: int) -> str:
    """The rate, and the figure that matters most beside it."""
    rates = row.rates
    parts = [f"{format_number(rates.per_minute)}/min"]
    parts += [f"{format_number(waiting)} waiting"] if waiting else []
    parts += [f"{format_number(held)} held"] if (held := sum(row.held.get(kind, 0) for kind in QUEUE_STATES)) else []
    parts += [f"{format_percent(share)} errors"] if (share := rates.error_rate) else []
    return " · ".join(parts[:2])


def _inner_box(column: Column, y: float, name: str) -> Box | None:
    """The box of `route:NAME` or `topic:NAME`."""
    kind, _, rest = name.partition(":")
    if kind == "route":
        return Box(column, y, rest, "route", url("/ui/routes", rest), symbol="route")
    return Box(column, y, rest, "topic", symbol="map") if kind == "topic" else None


class _Sketch:
    """A diagram that grows from the top."""

    def __init__(self, graph: GraphJson, overview: Overview, shown: Sequence[Row]) -> None:
        self._overview = overview
        self._routes = {item.name: item for item in msgspec.convert(graph["routes"], list[RouteLinks])}
        self._targets = {row.name: row for row in overview.targets}
        systems = msgspec.convert(graph["systems"], list[System])
        self._kinds = {item.name: item.kind.removeprefix("to ") for item in systems if item.kind.startswith("to ")}
        self._sources = graph.get("sources", {})
        self._callers = group_pairs((name, f"route:{item.name}") for item in self._routes.values() for name in item.to)
        self._endings = group_by(graph["endings"], lambda ending: ending["route"])
        self._bands = group_pairs(
            (name, number)
            for number, row in enumerate(shown)
            if row.name in self._routes
            for name in self._routes[row.name].to
        )
        self._boxes: list[Box] = []
        self._lines: list[Line] = []
        self._cases_of: dict[str, list[tuple[Box, int, str]]] = {}
        self._bottom: float = _TOP

    def add_route(self, row: Row) -> None:
        links = self._routes.get(row.name)  # another node may run other routes
        own_sources = self._sources.get(row.name, links.sources if links else ())  # a node of 0.5.0 has only the links
        sources = [_source_box(name) for name in (*own_sources, *self._callers.get(f"route:{row.name}", ()))]
        endings = self._endings.get(row.name, [])
        cases = self._group_by_case(links.to if links else {})
        count, distance = len(cases) + len(endings), COLUMNS["case"][2] + _GAP
        height = max(_measure(sources), COLUMNS["route"][2], count * distance - _GAP)
        note, address = _describe(row, row.route["open"]), url("/ui/routes", row.name)
        route = Box("route", self._bottom + height / 2, row.name, note, address, row.state)
        self._bottom += height + _BAND_GAP
        self._add_sources(route, sources, row.rates.per_minute if len(sources) == 1 else 0)
        self._boxes.append(route)
        places = iter(spread([route.y] * count, distance, 0))
        lines = Counter(name for recipients in cases.values() for name in recipients)
        for title, recipients in cases.items():
            rates = {name: self._rate(row.name, name) for name in recipients}
            own = [rate for name, rate in rates.items() if lines[name] == 1 and name in self._targets]
            is_direct = title == _WITHOUT_CASE and count == 1
            case = Box(
                "case", next(places), "" if is_direct else title, f"{format_number(max(own))}/min" if own else ""
            )
            self._add_case(route, case, rates)
        for ending, y in zip(endings, places, strict=True):
            self._boxes.append(Box("case", y, ending["case"], _ENDINGS[ending["outcome"]]))
            self._lines.append(_connect(route, self._boxes[-1], 0))

    def _add_sources(self, route: Box, sources: Sequence[Box], per_minute: int) -> None:
        top = route.y - _measure(sources) / 2
        for box in sources:
            self._boxes.append(replace(box, y=top + box.height / 2))
            top += box.height + _GAP
            self._lines.append(_connect(self._boxes[-1], route, per_minute))

    def _group_by_case(self, cases_of: Mapping[str, Sequence[str]]) -> dict[str, list[str]]:
        """The recipients of each box. A case is in one box, together with the cases that have the same recipients."""
        ordered = sorted(cases_of, key=lambda name: fmean(self._bands[name]))  # fewer lines cross
        recipients_of = group_pairs((case, name) for name in ordered for case in cases_of[name] or [_WITHOUT_CASE])
        alike = group_pairs((tuple(names), case) for case, names in recipients_of.items())
        return {
            ", ".join(cases) if len(cases) < 4 else f"{format_count(len(cases), 'case')}: {cases[0]}, …": list(names)
            for names, cases in alike.items()
        }

    def _rate(self, route: str, recipient: str) -> int:
        return link["last_minute"] if (link := self._overview.links.get(f"{route} {recipient}")) else 0

    def _add_case(self, route: Box, case: Box, rates: Mapping[str, int]) -> None:
        """A case without a title has no box: the line goes through its place."""
        tones = set()
        for recipient, per_minute in rates.items():
            target = self._targets.get(recipient)
            tone = target.state.tone if target is not None and target.state.tone in ("failing", "paused") else ""
            self._cases_of.setdefault(recipient, []).append((case, per_minute, tone))
            tones.add(tone)
        line = _connect(route, case, max(rates.values()), tones.pop() if len(tones) == 1 else "")
        self._boxes += [case] if case.title else []
        self._lines.append(line if case.title else replace(line, path=f"{line.path}h{COLUMNS['case'][1]}"))

    def finish(self) -> Drawing:
        """Adds each recipient near the cases that lead to it."""
        wanted = sorted((fmean(case.y for case, _, _ in cases), name) for name, cases in self._cases_of.items())
        height = COLUMNS["target"][2]
        places = spread([y for y, _ in wanted], height + _GAP * 2, _TOP + height / 2)
        for (_, name), y in zip(wanted, places, strict=True):
            box = self._recipient_box(name, y)
            self._boxes.append(box)
            self._lines += [_connect(case, box, rate, tone) for case, rate, tone in self._cases_of[name]]
        return Drawing(self._boxes, self._lines, max([self._bottom, *(y + height / 2 + _BAND_GAP for y in places)]))

    def _recipient_box(self, name: str, y: float) -> Box:
        if (row := self._targets.get(name)) is None:
            return _inner_box("target", y, name) or Box("target", y, name, symbol="target")
        note = _describe(row, row.target["waiting"] + row.target.get("in_turn", 0))
        return Box("target", y, name, note, url("/ui/targets", name), row.state, kind=self._kinds.get(name, ""))


async def show_map(visit: Visit) -> web.Response:
    """The page, or with `save` its diagram as a file."""
    overview, query = await read_overview(visit), visit.request.query
    text = query.get("filter", "")
    routes = filter_rows(overview.routes, text)
    paging = parse_paging(query.get("routes", ""), len(routes), ROUTES_OF_PAGE)
    place = {item["name"]: number for number, item in enumerate(overview.status["routes"])}
    shown = sorted(routes[paging.start : paging.end], key=lambda row: place[row.name])  # a new state moves no box
    response = visit.render(
        "map.svg" if "save" in query else "map.html",
        drawing=draw_map(await visit.get(GraphJson, "/graph"), overview, shown),
        width=WIDTH,
        columns=COLUMNS,
        text=text,
        paging=paging,
        count=len(routes),
        problems=[item for item in overview.problems if item.stops_bus],
        status=overview.status,
    )
    if "save" in query:
        response.content_type = "image/svg+xml"
        response.headers["Content-Disposition"] = 'attachment; filename="flow.svg"'
    return response
