"""The detailed flow diagram: sources, routes, cases and targets with their rates and states.

Each route has a band of its own, with its sources at the left and its cases at the right. Only the recipients are
shared. A route or topic that is a recipient appears again as a source, so that its lines run forwards.
A queue that joins routes appears once, as a source, and a line leads back to it from each target that fills it."""

import math
import re
import textwrap
from collections import Counter
from collections.abc import Mapping, Sequence
from statistics import fmean
from typing import Final, Literal

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from esb.admin.monitoring.part_states import PartState
from esb.admin.monitoring.traffic import SOURCE_SEPARATOR, GraphJson
from esb.config.tools.graph import RouteLinks, System
from esb.config.tools.systems import SystemMap, SystemUse
from esb.features.page.figures import FigureRow, Overview
from esb.features.page.formats import format_count, format_number, format_percent, wrap_address
from esb.features.page.rendering import url
from esb.features.page.states import name_ending
from esb.groups import group_by, group_pairs
from esb.message.topic_names import TOPIC_PREFIX
from esb.redaction import printable

Column = Literal["source", "route", "case", "target"]
Conditions = Mapping[tuple[str, str], str]
"""The text that replaces the name of a case, by its route and that name."""

WIDTH: Final = 1240
COLUMNS: Final[Mapping[Column, tuple[int, int, int]]] = {
    "source": (16, 264, 44),
    "route": (312, 300, 56),
    "case": (648, 200, 28),
    "target": (924, 300, 56),
}
"""The left edge, the width and the height of the boxes of each column."""
_TOP = 44
_GAP = 8
_BAND_GAP = 20
_SOURCE_CHARS = 30
"""A longer source gets further lines."""
_LINE_HEIGHT = 15
_CASE_CHARS: Final = 26
_MAX_CASE_LINES: Final = 4
_SERVER: Final = re.compile(r"sqlite:///|[\w+]+://[^/\s]*(/$)?")
_WITHOUT_CASE: Final = "all messages"


class Box(Struct, frozen=True):
    """A source, route, case or target in the flow diagram.

    `y` is the middle of its height. `kind` is the connection or adapter of a target, `lines` the wrapped title.
    """

    column: Column
    y: float
    title: str
    note: str = ""
    address: str = ""
    state: PartState | None = None
    symbol: str = ""
    kind: str = ""
    lines: Sequence[str] = ()

    @property
    def height(self) -> int:
        return COLUMNS[self.column][2] + _LINE_HEIGHT * len(self.lines[1:])


class MapConnector(Struct, frozen=True):
    """A connection between two boxes of the flow diagram, as an SVG path.

    `tone` is the tone of a state, or "flowing".
    """

    path: str
    tone: str
    width: float


class Drawing(Struct, frozen=True):
    """The finished flow diagram: its boxes, its lines and its height."""

    boxes: Sequence[Box]
    lines: Sequence[MapConnector]
    height: float


def draw_map(
    graph: GraphJson, systems: SystemMap, overview: Overview, routes: Sequence[FigureRow], conditions: Conditions
) -> Drawing:
    """Lays out the flow diagram of these routes, from the response of `/graph`."""
    sketch = _Sketch(graph, systems, overview, shown=routes, conditions=conditions)
    for row in routes:
        sketch.add_route(row)
    return sketch.finish()


def spread(wanted: Sequence[float], distance: float, first: float) -> list[float]:
    """Moves sorted positions apart so that boxes do not overlap. The results are near the wanted positions, at least
    `distance` apart, and none is before `first`.
    """
    runs: list[list[float]] = []

    def start(run: Sequence[float]) -> float:
        return max(first, fmean(run) - distance * (len(run) - 1) / 2)

    for place in wanted:
        runs.append([place])
        while len(runs) > 1 and start(runs[-2]) + distance * len(runs[-2]) > start(runs[-1]):
            last = runs.pop()
            runs[-1] += last
    return [start(run) + distance * number for run in runs for number in range(len(run))]


def _connect(left: Box, right: Box, per_minute: int, tone: str = "") -> MapConnector:
    """Draws the curve between two boxes. A higher rate gives a thicker line."""
    x1 = sum(COLUMNS[left.column][:2])
    x2 = COLUMNS[right.column][0]
    middle = (x1 + x2) / 2
    path = f"M{x1} {left.y:.0f}C{middle} {left.y:.0f} {middle} {right.y:.0f} {x2} {right.y:.0f}"
    return MapConnector(
        path, tone or ("flowing" if per_minute else "idle"), round(1.25 + math.log10(1 + per_minute) / 1.5, 1)
    )


def _lead_back(target: Box, queue: Box, level: float, lane: int) -> MapConnector:
    """Draws the line from a target back to the queue that it fills, which a route reads as a source.

    It runs between the columns, and at the height `level` between two routes. Lines with different `lane` numbers stay
    apart.
    """
    gutter = COLUMNS["target"][0] - 10 - 5 * (lane % 6)
    path = f"M{COLUMNS['target'][0]} {target.y + 16:.0f}H{gutter}V{level:.0f}H4V{queue.y:.0f}H{COLUMNS['source'][0]}"
    return MapConnector(f"{path}m-6 -4l6 4l-6 4", "joining", 1.25)


def _source_box(name: str, connection: str = "") -> Box:
    """The box of a source, which has no position yet. The name of its connection replaces the server."""
    kind, _, address = printable(name).partition(" ")
    box = _inner_box("source", 0, name) or Box("source", 0, address, kind, symbol="source")
    parts = box.title.split(SOURCE_SEPARATOR)
    if connection:
        parts = [printable(connection), _SERVER.sub("", parts[0]), *parts[1:]]
        box = replace(box, symbol="connection")
    return replace(box, lines=[line for part in parts if part for line in wrap_address(part, _SOURCE_CHARS)])


def _case_box(title: str, note: str) -> Box:
    """The box of a case, which has no position yet. The note needs room at the end of the last line."""
    lines = textwrap.wrap(printable(title), _CASE_CHARS, max_lines=_MAX_CASE_LINES, placeholder=" …")
    if lines and len(lines[-1]) + len(note) > _CASE_CHARS:
        lines.append("")
    return Box("case", 0, title, note, lines=lines)


def _stack(boxes: Sequence[Box], middle: float) -> list[Box]:
    """The boxes below each other, around this height."""
    top = middle - _measure(boxes) / 2
    stacked = []
    for box in boxes:
        stacked.append(replace(box, y=top + box.height / 2))
        top += box.height + _GAP
    return stacked


def _measure(boxes: Sequence[Box]) -> int:
    """The height of boxes that stand below each other."""
    return sum(box.height + _GAP for box in boxes) - _GAP


def _describe(row: FigureRow, waiting: int) -> str:
    """Returns the note in the box of a route or target: its rate, and the figure that matters most beside it."""
    rates = row.rates
    parts = [f"{format_number(rates.per_minute)}/min"]
    parts += [f"{format_number(waiting)} waiting"] if waiting else []
    parts += [f"{format_number(held)} held"] if (held := row.held["all"]) else []
    parts += [f"{format_percent(share)} errors"] if (share := rates.error_rate) else []
    return " · ".join(parts[:2])


def _inner_box(column: Column, y: float, name: str) -> Box | None:
    """The box of `route:NAME` or `topic:NAME`."""
    kind, _, rest = name.partition(":")
    if kind == "route":
        return Box(column, y, rest, "route", url("/ui/routes", rest), symbol="route")
    return Box(column, y, rest, "topic", symbol="map") if kind == "topic" else None


class _Sketch:
    """Builds the flow diagram route by route, from the top down."""

    def __init__(
        self,
        graph: GraphJson,
        systems: SystemMap,
        overview: Overview,
        shown: Sequence[FigureRow],
        conditions: Conditions,
    ) -> None:
        self._conditions = conditions
        self._joins = systems.joins
        self._uses = {route.name: route.uses for route in systems.routes}
        self._system_kinds = {system.name: system.kind for system in systems.systems}
        self._overview = overview
        self._routes = {item.name: item for item in msgspec.convert(graph["routes"], list[RouteLinks])}
        self._targets = {row.name: row for row in overview.targets}
        ends = msgspec.convert(graph["systems"], list[System])
        self._kinds = {item.name: item.kind.removeprefix("to ") for item in ends if item.kind.startswith("to ")}
        for use in (use for route in systems.routes for use in route.uses):
            if self._system_kinds[use.system] == "connection":
                self._kinds[use.target] = use.system
        self._sources = graph["sources"]
        self._callers = group_pairs((name, f"route:{item.name}") for item in self._routes.values() for name in item.to)
        self._endings = group_by(graph["endings"], lambda ending: ending["route"])
        self._bands = group_pairs(
            (name, number)
            for number, row in enumerate(shown)
            if row.name in self._routes
            for name in self._routes[row.name].to
        )
        self._boxes: list[Box] = []
        self._lines: list[MapConnector] = []
        self._cases_of: dict[str, list[tuple[Box, int, str]]] = {}
        self._queues: dict[int, tuple[Box, float]] = {}
        """By the number of a join: its box, and the free height above its band."""
        self._bottom: float = _TOP

    def add_route(self, row: FigureRow) -> None:
        """Adds a route with its sources and cases, as a horizontal strip below the others."""
        sources = self._list_sources(row.name)
        cases = self._list_cases(row.name)
        case_boxes = [box for box, _ in cases]
        new_sources = [box for box, join in sources if join not in self._queues]
        height = max(_measure(new_sources), COLUMNS["route"][2], _measure(case_boxes))
        route = Box(
            column="route",
            y=self._bottom + height / 2,
            title=row.name,
            note=_describe(row, row.waiting),
            address=url("/ui/routes", row.name),
            state=row.state,
        )
        self._add_sources(route, sources, row.rates.per_minute if len(sources) == 1 else 0)
        self._boxes.append(route)
        for case, (_, rates) in zip(_stack(case_boxes, route.y), cases, strict=True):
            self._add_case(route, case, rates)
        self._bottom += height + _BAND_GAP

    def _list_sources(self, route: str) -> list[tuple[Box, int | None]]:
        """Returns the box of each source and each caller of a route.

        Each has the number of its `Join`, a queue, topic, table or folder that routes fill, or None.
        """
        names = self._sources.get(route, ())  # another node may run other routes
        uses = self._match_uses(route, names)
        joins = {at: number for number, join in enumerate(self._joins) for at in join.readers.get(route, ())}
        callers = self._callers.get(f"route:{route}", ())
        sources: list[tuple[Box, int | None]] = []
        for index, name in enumerate(names):
            if index in uses:
                use = uses[index]
                connection = use.system if self._system_kinds[use.system] == "connection" else ""
                sources.append((_source_box(name, connection), joins.get(use.position)))
            elif not (callers and name.startswith("route ")):  # the callers say more than `route = true`
                sources.append((_source_box(name), None))
        sources += [(_source_box(name), None) for name in callers]
        return sources

    def _match_uses(self, route: str, sources: Sequence[str]) -> dict[int, SystemUse]:
        """Maps the index of each source of a route to its use of a system. The index is not the position in `from`,
        because topics come last.
        """
        outer = [index for index, name in enumerate(sources) if not name.startswith(("route ", TOPIC_PREFIX))]
        inputs = [use for use in self._uses.get(route, ()) if use.role == "from"]
        uses = [use for use in inputs if self._system_kinds[use.system] != "bus"]
        return dict(zip(outer, uses, strict=True)) if len(uses) == len(outer) else {}

    def _add_sources(self, route: Box, sources: Sequence[tuple[Box, int | None]], per_minute: int) -> None:
        """Adds the boxes of a route's sources, and their lines to the route.

        A queue that an earlier route reads too has its box already.
        """
        drawn = [self._queues[join][0] for _, join in sources if join is not None and join in self._queues]
        new = [(box, join) for box, join in sources if join not in self._queues]
        boxes = _stack([box for box, _ in new], route.y)
        for box, (_, join) in zip(boxes, new, strict=True):
            if join is not None:
                self._queues[join] = (box, self._bottom - _BAND_GAP / 2)
        self._boxes += boxes
        self._lines += [_connect(box, route, per_minute) for box in (*drawn, *boxes)]

    def _list_cases(self, route: str) -> list[tuple[Box, dict[str, int]]]:
        """The box of each case, with the rate of each of its recipients."""
        endings = self._endings.get(route, [])
        groups = self._group_by_case(route, self._routes[route].to) if route in self._routes else []
        lines = Counter(name for _, recipients in groups for name in recipients)
        cases = []
        for title, recipients in groups:
            rates = {name: self._rate(route, name) for name in recipients}
            own = [rate for name, rate in rates.items() if lines[name] == 1 and name in self._targets]
            note = f"{format_number(max(own))}/min" if own else ""
            is_direct = title == _WITHOUT_CASE and len(groups) == 1 and not endings
            cases.append((_case_box("" if is_direct else title, note), rates))
        for ending in endings:
            title = self._name_cases(route, [ending["case"]])
            cases.append((_case_box(title, name_ending(ending["outcome"])), {}))
        return sorted(cases, key=lambda case: case[0].title == "otherwise")

    def _name_cases(self, route: str, cases: Sequence[str]) -> str:
        titles = [self._conditions.get((route, case), case) for case in cases]
        return ", ".join(titles) if len(titles) < 4 else f"{format_count(len(titles), 'case')}: {titles[0]}, …"

    def _group_by_case(self, route: str, cases_of: Mapping[str, Sequence[str]]) -> list[tuple[str, Sequence[str]]]:
        """Returns the title and the recipients of each box of a route's cases. Cases with the same recipients share one
        box.
        """
        ordered = sorted(cases_of, key=lambda name: fmean(self._bands[name]))  # fewer lines cross
        recipients_of = group_pairs((case, name) for name in ordered for case in cases_of[name] or [_WITHOUT_CASE])
        alike = group_pairs((tuple(names), case) for case, names in recipients_of.items())
        return [(self._name_cases(route, cases), names) for names, cases in alike.items()]

    def _rate(self, route: str, recipient: str) -> int:
        return link["last_minute"] if (link := self._overview.links.get(f"{route} {recipient}")) else 0

    def _add_case(self, route: Box, case: Box, rates: Mapping[str, int]) -> None:
        """Adds the box of a case and the line to it, and remembers its recipients.

        A case without a title has no box: the line goes through its place.
        """
        tones = set()
        for recipient, per_minute in rates.items():
            target = self._targets.get(recipient)
            tone = target.state.tone if target is not None and target.state.tone in ("failing", "paused") else ""
            self._cases_of.setdefault(recipient, []).append((case, per_minute, tone))
            tones.add(tone)
        line = _connect(route, case, max(rates.values(), default=0), tones.pop() if len(tones) == 1 else "")
        self._boxes += [case] if case.title else []
        self._lines.append(line if case.title else replace(line, path=f"{line.path}h{COLUMNS['case'][1]}"))

    def finish(self) -> Drawing:
        """Adds each recipient near the cases that lead to it, and returns the finished diagram."""
        wanted = sorted((fmean(case.y for case, _, _ in cases), name) for name, cases in self._cases_of.items())
        height = COLUMNS["target"][2]
        places = spread([y for y, _ in wanted], height + _GAP * 2, _TOP + height / 2)
        for (_, name), y in zip(wanted, places, strict=True):
            box = self._recipient_box(name, y)
            self._boxes.append(box)
            self._lines += [_connect(case, box, rate, tone) for case, rate, tone in self._cases_of[name]]
            for join, (queue, level) in self._queues.items():
                if any(name in targets for targets in self._joins[join].writers.values()):
                    self._lines.append(_lead_back(box, queue, level, lane=join))
        return Drawing(self._boxes, self._lines, max([self._bottom, *(y + height / 2 + _BAND_GAP for y in places)]))

    def _recipient_box(self, name: str, y: float) -> Box:
        if (row := self._targets.get(name)) is None:
            return _inner_box("target", y, name) or Box("target", y, name, symbol="target")
        note = _describe(row, row.target["waiting"] + row.target.get("in_turn", 0))
        return Box("target", y, name, note, url("/ui/targets", name), row.state, kind=self._kinds.get(name, ""))
