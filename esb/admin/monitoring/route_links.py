"""Follows the routes of a status to those before and behind them."""

from collections.abc import Iterable, Sequence

from esb.config.route_graph import shortest_paths
from esb.groups import group_pairs
lazy from esb.admin.monitoring.incidents import Incident
lazy from esb.admin.monitoring.part_status import RouteStatus


class RouteLinks:
    """The links from the routes of one status to their targets and to each other."""

    def __init__(self, routes: Sequence[RouteStatus]) -> None:
        self._routes = {route["name"]: route for route in routes}
        self._senders = group_pairs((target, route["name"]) for route in routes for target in route.get("to", ()))
        self._earlier = group_pairs((name, route["name"]) for route in routes for name in route.get("next_routes", ()))

    def list_feeding(self, names: Iterable[str]) -> list[RouteStatus]:
        """These routes, and then all whose messages may reach them."""
        found = shortest_paths(names, lambda name: self._earlier.get(name, ()))
        return [self._routes[name] for name in found if name in self._routes]

    def list_affected(self, incident: Incident, part: str) -> list[RouteStatus]:
        """The routes whose messages an incident of `target.NAME` or `route.NAME` holds up, the nearest first.

        Held items concern only the routes that have them. A route whose source fails or is paused still takes the
        messages of other routes; a stopped one does not.
        """
        kind, _, name = part.partition(".")
        if kind == "target":
            if incident.held:
                return [route for route in self._routes.values() if name in route.get("held_at", ())]
            return self.list_feeding(self._senders.get(name, ()))
        route = self._routes.get(name) if kind == "route" else None
        if route is None:
            return []
        return self.list_feeding([name]) if route.get("stopped") else [route]

    def list_later(self, name: str) -> list[RouteStatus]:
        """The other routes that the messages of this one may reach."""
        found = shortest_paths([name], self._list_next)
        return [self._routes[other] for other in found if other != name]

    def _list_next(self, name: str) -> list[str]:
        return [other for other in self._routes[name].get("next_routes", ()) if other in self._routes]
