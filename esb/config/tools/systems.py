"""The systems that a configuration connects, and what stops when one of them is down.

Flow, `esb graph` and `esb catalog` show this one model. `system_names.py` decides what counts as one system.
"""

import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Final, Literal, get_args

from msgspec import Struct
from msgspec.structs import replace

from esb.config.lint.feedback import Readers
from esb.config.lint.remotes import ContextOf
from esb.config.model import Config
from esb.config.route_graph import Edge, RouteGraph, shortest_paths
from esb.config.sections.option_values import leaves
from esb.config.specs.components import Place, SourceSpec
from esb.config.specs.routes import RouteSpec
from esb.config.tools.affected_routes import used_places
from esb.config.tools.system_names import System as System
from esb.config.tools.system_names import name_systems
from esb.config.ways import links_of, steps_of
from esb.groups import group_pairs

Role = Literal["from", "to", "copy", "request", "question", "lookup"]
"""A route takes messages from a system, delivers to it, sends it copies or requests, asks it whether a delivery has
arrived (`ask_first`), or uses rows that were read from it."""
ASKING: Final[tuple[Role, ...]] = ("request", "question", "lookup")

_HOME_OF_USER: Final = re.compile(r"~[^/]+")
_LOOKUP_CALL: Final = re.compile(r"""\blookup\(\s*["']([^"']+)""")


class SystemUse(Struct, frozen=True):
    """One source, target or lookup by which a route itself uses a system."""

    system: str
    role: Role
    target: str = ""
    """The name of the target; "" for a source or a lookup."""
    is_awaited: bool = False
    """The message or its sender waits for the answer."""
    has_standby: bool = False
    """The target is in a group that has a member at another system."""
    position: int = 0
    """The position of a source in the route's `from`."""


class Onward(Struct, frozen=True):
    """The next route that the messages of a route enter, and the kind of edge that leads there."""

    route: str
    edge: Edge


class RouteSystems(Struct, frozen=True):
    """The systems of a route. `uses` are its own, the sources first. The four lists of names also have the systems
    before and behind other routes and topics."""

    name: str
    uses: Sequence[SystemUse]
    onward: Sequence[Onward]
    takes_from: Sequence[str] = ()
    sends_to: Sequence[str] = ()
    copies_to: Sequence[str] = ()
    asks: Sequence[str] = ()


class Join(Struct, frozen=True):
    """A queue, topic, table or folder of a system, which routes fill and other routes read."""

    system: str
    name: str
    writers: Mapping[str, Sequence[str]]
    """The routes that fill it, each with its targets that do so."""
    readers: Mapping[str, Sequence[int]]
    """The routes that read it, each with the positions of those sources in its `from`."""


class Arrow(Struct, frozen=True):
    """Messages of the system `start` reach the system `end`. `start` is "" when no known system feeds the routes, and
    `end` when they reach none."""

    start: str
    end: str
    role: Role
    routes: Sequence[str]
    """All routes on the way."""
    last_routes: Sequence[str]
    """The routes that use `end` themselves. A sum over them counts no handover twice."""
    targets: Sequence[str]


class Outage(Struct, frozen=True):
    """The routes that notice when a system is down."""

    no_input: Sequence[str]
    """They get no messages from it."""
    waiting: Sequence[str]
    """Their deliveries to it wait."""
    blocked: Sequence[str]
    """They cannot go on, or cannot answer their senders, without its answer."""
    copies: Sequence[str]
    """Only their copies wait."""
    degraded: Sequence[str]
    """They go on: with another member of a group, with the last rows of a lookup, or without `ask_first`."""
    behind: Sequence[str]
    """They miss the messages of the routes that stop."""


class SystemMap(Struct, frozen=True):
    """The systems that routes use, sorted by name, and the routes in the order of the configuration."""

    systems: Sequence[System]
    routes: Sequence[RouteSystems]
    joins: Sequence[Join]
    arrows: Sequence[Arrow]
    outages: Mapping[str, Outage]
    """By the name of the system."""
    shared_targets: Sequence[str] = ()
    """The targets that also get messages of a second system, or of routes that this map leaves out."""


def build_systems(config: Config, context_of: ContextOf) -> SystemMap:
    """Builds the map of the systems that all routes connect.

    It may read files such as a WSDL, but connects to nothing.
    """
    systems = name_systems(config, context_of)
    graphs = {edge: RouteGraph(config.routes, (edge,)) for edge in get_args(Edge)}  # all edges, each with its kind
    routes = []
    for name, route in config.routes.items():
        onward = [Onward(other, edge) for edge, graph in graphs.items() for other in graph.following(name)]
        routes.append(RouteSystems(name, list(_list_uses(route, config, systems)), onward))
    return _complete(systems.values(), routes, _find_joins(config, systems, routes))


def limit_systems(whole: SystemMap, visible: Collection[str]) -> SystemMap:
    """Returns the part of a system map that the `visible` routes use. It names no other route, and no system that only
    other routes use.
    """
    routes = [
        replace(route, onward=[onward for onward in route.onward if onward.route in visible])
        for route in whole.routes
        if route.name in visible
    ]
    joins = []
    for join in whole.joins:
        writers = {name: targets for name, targets in join.writers.items() if name in visible}
        readers = {name: positions for name, positions in join.readers.items() if name in visible}
        if writers and readers:
            joins.append(replace(join, writers=writers, readers=readers))
    limited = _complete(whole.systems, routes, joins)
    with_hidden = [arrow for arrow in whole.arrows if any(name not in visible for name in arrow.routes)]
    shared = {target for arrow in with_hidden for target in arrow.targets}.union(whole.shared_targets)
    shown = {target for arrow in limited.arrows for target in arrow.targets}
    return replace(limited, shared_targets=sorted(shared & shown))


def _list_uses(route: RouteSpec, config: Config, systems: Mapping[Place, System]) -> Iterator[SystemUse]:
    for position, source in enumerate(route.sources):
        if source.place in systems:
            yield SystemUse(systems[source.place].name, "from", position=position)
    for link, name in dict.fromkeys(links_of(route, config.targets)):
        if link != "member" and name in config.targets:
            is_awaited = link == "request" or (link == "to" and _awaits(route, name))
            yield from _uses_of_target(SystemUse("", link, name, is_awaited=is_awaited), config, systems)
    from_databases = [name for name in config.lookups if ("lookup", name) in systems]
    if from_databases:
        for name in sorted(_list_lookups(route, config).intersection(from_databases)):
            yield SystemUse(systems["lookup", name].name, "lookup")


def _awaits(route: RouteSpec, target: str) -> bool:
    """Whether a sender gets its reply only after the delivery to this target."""
    replies = [route.call_reply, *(source.reply for source in route.sources)]
    return any(reply.kind != "stored" and reply.target in (None, target) for reply in replies)


def _uses_of_target(use: SystemUse, config: Config, systems: Mapping[Place, System]) -> Iterator[SystemUse]:
    """Yields the use of a target with its system filled in, or one use for each member of a group. Then it yields the
    use of the system that answers `ask_first`.
    """
    target = config.targets[use.target]
    if target.place in systems:
        yield replace(use, system=systems[target.place].name)
    shadows = getattr(target.options, "shares", ()) if target.option("compare") else ()
    of_members: list[SystemUse] = []
    for member in config.find_targets(target.members):
        if member.name in shadows:
            yield from _uses_of_target(SystemUse("", "copy", member.name), config, systems)
        else:
            of_members += _uses_of_target(replace(use, target=member.name), config, systems)
    has_standby = len({member.system for member in of_members if member.role == use.role}) > 1
    yield from (replace(member, has_standby=has_standby) for member in of_members)
    if target.ask_first is not None and target.ask_first.target in config.targets and use.role != "question":
        yield from _uses_of_target(SystemUse("", "question", target.ask_first.target), config, systems)


def _list_lookups(route: RouteSpec, config: Config) -> set[str]:
    """The lookups that steps of a route name, and expressions in it, its maps and its targets."""
    places = {route.place, *used_places(config, route)}
    names = {str(place[1]) for place in places if place[0] == "lookup"}
    own = [place for place in places if place[0] != "route" or place == route.place]
    sections = [config.raw_values.get(str(place[0]), {}).get(place[1]) for place in own]
    steps = [(step.options, step.condition) for step in steps_of(route, config.targets)]
    for _, value in leaves([sections, steps]):
        names.update(_LOOKUP_CALL.findall(str(value)))
    return names


def _find_joins(config: Config, systems: Mapping[Place, System], routes: Sequence[RouteSystems]) -> list[Join]:
    """Finds the queues, topics, tables and folders that a target writes and a source reads, and that so connect
    routes.
    """
    sources = {
        f"{name} {position}": (name, position, source)
        for name, route in config.routes.items()
        for position, source in enumerate(route.sources)
        if source.place in systems
    }
    readers = Readers(config, [(key, source) for key, (_, _, source) in sources.items()])
    senders = group_pairs((use.target, route.name) for route in routes for use in route.uses if use.target)
    writing: dict[tuple[str, str], set[tuple[str, str]]] = {}
    reading: dict[tuple[str, str], set[tuple[str, int]]] = {}
    for target in config.find_targets(senders):
        for key in readers.of(target):
            reader, position, source = sources[key]
            location = (systems[source.place].name, _name_location(source))
            writing.setdefault(location, set()).update((route, target.name) for route in senders[target.name])
            reading.setdefault(location, set()).add((reader, position))
    return [
        Join(*location, writers=group_pairs(sorted(writing[location])), readers=group_pairs(sorted(reading[location])))
        for location in sorted(writing)
    ]


def _name_location(source: SourceSpec) -> str:
    """The queue, topic, table or folder that a source reads."""
    for key in ("queue", "topic", "table"):
        name = getattr(source.options, key, None)
        if isinstance(name, str) and name:
            return f"{key} {name}"
    if not source.component.locations:
        return source.component.name
    for location in source.component.locations(source.options):
        if "files" in source.traits:
            folder = location.name.rpartition("/")[0].removesuffix("/**")
            return f"folder {_HOME_OF_USER.sub('~', folder)}"
        if location.name:
            return location.name
    return source.component.name


class _Network:
    """The graph of the routes and their systems, from which the arrows and the outages of a system map are derived."""

    def __init__(self, routes: Sequence[RouteSystems], joins: Sequence[Join]) -> None:
        self._routes = {route.name: route for route in routes}
        self._joins = joins
        self._behind = {name: list(shortest_paths([name], self._following)) for name in self._routes}
        self._before = group_pairs((other, name) for name, behind in self._behind.items() for other in behind)

    def with_far_systems(self, route: RouteSystems) -> RouteSystems:
        """Fills in the external systems that a route receives from, sends to, copies to and queries, directly or
        through other routes. Returns the completed route.
        """
        behind = self._behind[route.name]
        called = [other for name in behind for other in self._following(name, ("call",))]
        answering = {use.system for name in called for use in self._routes[name].uses if use.is_awaited}
        return replace(
            route,
            takes_from=self._systems(self._before[route.name], ("from",)),
            sends_to=self._systems(behind, ("to",)),
            copies_to=self._systems(behind, ("copy",)),
            asks=sorted(answering.union(self._systems(behind, ASKING))),
        )

    def list_arrows(self) -> list[Arrow]:
        """Returns the flows of messages between systems: one arrow for each two systems and role."""
        uses = group_pairs(
            ((start, use.system, use.role), (name, use.target))
            for name in self._routes
            for start in self._systems(self._before[name], ("from",)) or [""]
            for use in self._outputs(name)
        )
        return [self._arrow(*key, uses[key]) for key in sorted(uses)]

    def find_outage(self, system: str) -> Outage:
        """The routes that notice when this system is down."""
        uses = [(name, use) for name, route in self._routes.items() for use in route.uses if use.system == system]
        needed = [(name, use) for name, use in uses if not use.has_standby]
        no_input = {name for name, use in needed if use.role == "from"}
        waiting = {name for name, use in needed if use.role == "to"}
        blocked = set(shortest_paths((name for name, use in needed if use.is_awaited), self._callers))
        stopped = no_input | waiting | blocked
        copies = {name for name, use in needed if use.role == "copy"} - stopped
        unanswered = {other for name in waiting for other in self._following(name, ("response",))}
        behind = set(shortest_paths(no_input | blocked | unanswered, self._fed_by))
        return Outage(
            no_input=sorted(no_input),
            waiting=sorted(waiting),
            blocked=sorted(blocked),
            copies=sorted(copies),
            degraded=sorted({name for name, _ in uses} - stopped - copies),
            behind=sorted(behind - stopped),
        )

    def _arrow(self, start: str, end: str, role: Role, uses: Sequence[tuple[str, str]]) -> Arrow:
        last_routes = sorted({name for name, _ in uses})
        routes = {other for name in last_routes for other in self._before[name]}
        if start:
            routes = {name for name in routes if start in self._systems(self._before[name], ("from",))}
        targets = sorted({target for _, target in uses if target})
        return Arrow(start, end, role, routes=sorted(routes), last_routes=last_routes, targets=targets)

    def _outputs(self, name: str) -> list[SystemUse]:
        """Returns a route's uses of systems, except those of its sources. A route whose messages end in the bus gets
        one use without a system.
        """
        route = self._routes[name]
        outputs = [use for use in route.uses if use.role != "from"]
        return outputs if outputs or route.onward else [SystemUse("", "to")]

    def _systems(self, routes: Iterable[str], roles: tuple[Role, ...]) -> list[str]:
        return sorted({use.system for name in routes for use in self._routes[name].uses if use.role in roles})

    def _following(self, name: str, edges: tuple[Edge, ...] = get_args(Edge)) -> list[str]:
        return [onward.route for onward in self._routes[name].onward if onward.edge in edges]

    def _callers(self, name: str) -> list[str]:
        return [other for other in self._before[name] if name in self._following(other, ("call",))]

    def _fed_by(self, name: str) -> list[str]:
        """The routes that get their messages from this one, also through a queue or a folder."""
        readers = [reader for join in self._joins if name in join.writers for reader in join.readers]
        return self._following(name) + readers


def _complete(systems: Iterable[System], routes: Sequence[RouteSystems], joins: Sequence[Join]) -> SystemMap:
    """Builds the system map from the systems that each route uses, with the flows between them and their outages."""
    network = _Network(routes, joins)
    by_name = {system.name: system for system in systems}
    used = sorted({use.system for route in routes for use in route.uses})
    arrows = network.list_arrows()
    starts = group_pairs((target, arrow.start) for arrow in arrows for target in arrow.targets)
    return SystemMap(
        systems=[by_name[name] for name in used],
        routes=[network.with_far_systems(route) for route in routes],
        joins=joins,
        arrows=arrows,
        outages={name: network.find_outage(name) for name in used},
        shared_targets=sorted(target for target, names in starts.items() if len(set(names)) > 1),
    )
