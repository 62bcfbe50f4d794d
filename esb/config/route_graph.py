"""The ways from route to route. Every walk over the routes of a configuration uses this graph."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import cached_property
from typing import Final, Literal, get_args

from msgspec import Struct

from esb.config.specs.routes import RouteSpec
from esb.message.topic_names import topic_matches

Edge = Literal["handover", "response", "dead", "dead copy", "call", "topic"]
"""A message enters a route by `to`, as the response or a dead letter of a target, as the dead letter of a copy, as a
request, or as an event."""
DETACHED_EDGES: Final[tuple[Edge, ...]] = ("topic", "dead copy")
"""An event and a copy go on by themselves: nothing behind them may hold, stop or change the route that made them."""


class RouteGraph(Struct, frozen=True, dict=True):
    """The directed graph of the routes, in which an edge means that a message of one route may enter another.

    It has all kinds of edge by default, and leaves out a name that is no route. A caller that follows only some
    `edges`, or goes `without` some, says why. A graph remembers its answers, so use one graph for many walks.
    """

    routes: Mapping[str, RouteSpec]
    edges: tuple[Edge, ...] = get_args(Edge)
    without: tuple[Edge, ...] = ()

    def following(self, name: str) -> list[str]:
        """The routes that a message of this route may enter next."""
        if name not in self._following:
            entered = dict.fromkeys(self._edges_of(self.routes[name]))
            self._following[name] = [other for other in entered if other in self.routes]
        return list(self._following[name])

    def preceding(self) -> dict[str, list[str]]:
        """For each route, the routes whose messages may enter it next."""
        found: dict[str, list[str]] = {name: [] for name in self.routes}
        for name in self.routes:
            for other in self.following(name):
                found[other].append(name)
        return found

    def paths(self, starts: Iterable[str]) -> dict[str, list[str]]:
        """The shortest path to each route that messages of these routes reach, the nearest route first."""
        return shortest_paths((name for name in starts if name in self.routes), self.following)

    def reached(self, starts: Iterable[str]) -> list[RouteSpec]:
        """These routes, and all that their messages reach."""
        return [self.routes[name] for name in self.paths(starts)]

    def feeding(self, ends: Iterable[str]) -> set[str]:
        """These routes, and all whose messages may reach them."""
        return set(shortest_paths(set(ends) & self.routes.keys(), lambda name: self._preceding[name]))

    def _edges_of(self, route: RouteSpec) -> Iterator[str]:
        edges = set(self.edges).difference(self.without)
        for to in route.recipients:
            if "handover" in edges and to.route is not None:
                yield to.route
            if "response" in edges and to.response is not None:
                yield to.response
            if "dead" in edges and to.dead_letters is not None:
                yield to.dead_letters
            if "topic" in edges and to.topic is not None:
                yield from self.subscribers(to.topic)
        if "dead copy" in edges:
            yield from route.dead_copy_routes
        if "call" in edges:
            yield from route.called_routes

    def subscribers(self, topic: str) -> Iterator[str]:
        """The routes that read this topic of their own bus."""
        readers = (name for name, pattern in self._subscriptions if topic_matches(pattern, topic))
        yield from dict.fromkeys(readers)

    @cached_property
    def _subscriptions(self) -> list[tuple[str, str]]:
        """The route and the topic pattern of each subscription to this bus."""
        return [
            (name, source.options.topic)
            for name, route in self.routes.items()
            for source in route.sources
            if "subscription" in source.traits and source.options.bus is None
        ]

    @cached_property
    def _preceding(self) -> dict[str, list[str]]:
        return self.preceding()

    @cached_property
    def _following(self) -> dict[str, list[str]]:
        """The cache of `following`, by the name of the route."""
        return {}


def shortest_paths(starts: Iterable[str], following: Callable[[str], Iterable[str]]) -> dict[str, list[str]]:
    """The shortest path to each name that can be reached from these, the nearest first."""
    paths = {name: [name] for name in starts}
    pending = list(paths)
    for name in pending:
        for other in following(name):
            if other not in paths:
                paths[other] = [*paths[name], other]
                pending.append(other)
    return paths
