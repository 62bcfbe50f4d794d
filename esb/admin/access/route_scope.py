"""Runs an endpoint for a caller whose rights are limited to routes. This happens in each worker and node, because only
the store that has a message knows its route."""

# ruff: noqa: UP037 - a class would load the lazy types of fields without quotes

from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from fnmatch import fnmatchcase
from typing import Any, Final

from msgspec import Struct

from esb.admin.control_bus import ControlBus
from esb.admin.request_parsing import ONLY_ROUTES, WITHHELD, Forbidden
from esb.admin.serializers import to_plain
from esb.admin.store import message_queries
from esb.config.specs.access import Right
from esb.config.tools.affected_routes import routes_by_target
from esb.message.part_names import NO_NAMES, Names

WITHIN: Final = "within"
"""The parameter with the patterns of the routes that a request is limited to, with commas between them."""
PAYLOADS_WITHIN: Final = "payloads_within"
"""The same for the routes whose payloads may be shown."""
ALL_ROUTES: Final = "*"

Fields = Mapping[str, Any]


class Limit(Struct, frozen=True):
    """The routes for which a caller has a right, including removed ones that the store knows.

    `senders` has the routes that reach each target. `patterns` match only the names in the configuration, which `names`
    gives for the stored names of renamed routes.
    """

    control: "ControlBus"
    right: "Right"
    patterns: str
    routes: frozenset[str]
    senders: Mapping[str, frozenset[str]]
    names: Names

    def covers(self, routes: Iterable[str]) -> bool:
        """Whether the caller has the right for all these routes."""
        return _match_all(routes, self.patterns, self.names)

    def shows_target(self, name: str) -> bool:
        """Whether one of the caller's routes sends to this target."""
        return self.patterns == ALL_ROUTES or not self.routes.isdisjoint(self.senders.get(name, ()))

    def refuse(self, what: str) -> Forbidden:
        return Forbidden(f'this needs the right "{self.right}" for {what}')


async def _name_no_route(limit: Limit, request: Fields) -> None:
    """Checks no right, for an endpoint whose requests name no route. This is the default of `RouteScope.find`. The list
    in such a response is limited to the caller's routes by `ONLY_ROUTES`, or by `keep`.
    """


async def _keep_all(limit: Limit, request: Fields, response: Fields) -> Fields:
    return response


class RouteScope(Struct, frozen=True):
    """How an endpoint is limited to routes. One of the `rights` is needed. `find` gives the routes that a request
    names, or None for all of the caller's, and raises Forbidden for another route. `keep` removes the entries of other
    routes from the response. A response that `is_mixed` has texts of parts that other routes share."""

    rights: "tuple[Right, ...]"
    find: Callable[[Limit, Fields], Awaitable[Collection[str] | None]] = _name_no_route
    keep: Callable[[Limit, Fields, Fields], Awaitable[Fields]] = _keep_all
    is_mixed: bool = False

    async def run(
        self,
        control: ControlBus,
        handler: Callable[[ControlBus, Any], Awaitable[Fields]],
        request: Fields,
        payloads: str,
        *,
        is_written: bool = False,
    ) -> Fields:
        """The response of a handler, within the routes of the request. Payloads are shown when the caller may see those
        of all these routes. With `is_written` the request and the response have written names. Raises Forbidden."""
        limit = await read_limit(control, self.rights[0], request[WITHIN], is_written=is_written)
        named = await self.find(limit, request)
        routes = limit.routes if named is None else named
        shows = bool(routes) and not self.is_mixed and _match_all(routes, request.get(PAYLOADS_WITHIN, ""), limit.names)
        if routes and not shows and (payloads == "always" or "unmask" in request):
            raise Forbidden('this needs the right "payloads" for each route of the request')
        is_unlimited = named is None and limit.patterns == ALL_ROUTES and not shows
        stored = [control.names.stored("route", name) for name in routes] if is_written else routes
        limited = {**request} if is_unlimited else {**request, ONLY_ROUTES: sorted(stored)}
        if not shows:
            limited["withhold"] = "1"
            limited.pop("unmask", None)
        response = await self.keep(limit, limited, to_plain(await handler(control, limited)))
        return {**response, WITHHELD: not shows}


def matches(route: str, patterns: Iterable[str]) -> bool:
    """Whether one of the patterns stands for a route."""
    return any(fnmatchcase(route, pattern) for pattern in patterns)


def _match_all(routes: Iterable[str], patterns: str, names: Names) -> bool:
    listed = [pattern for pattern in patterns.split(",") if pattern]
    return all(matches(names.shown("route", route), listed) for route in routes)


async def read_senders(control: ControlBus, *, is_written: bool) -> Mapping[str, frozenset[str]]:
    """The routes that reach each target."""

    async def find() -> Mapping[str, frozenset[str]]:
        return routes_by_target(control.config.written if is_written else control.config)

    return await control.remember("written routes by target" if is_written else "routes by target", find)


async def read_limit(control: ControlBus, right: Right, patterns: str, *, is_written: bool) -> Limit:
    """Finds the routes that match a caller's patterns. With `is_written` the result has the names in the files, else
    the stored names.
    """
    known = {*control.config.routes, *(item.route for item in await control.query(message_queries.routes))}
    names = control.names
    if is_written:
        known = {names.shown("route", name) for name in known}
        names = NO_NAMES
    routes = frozenset(name for name in known if _match_all([name], patterns, names))
    return Limit(control, right, patterns, routes, await read_senders(control, is_written=is_written), names)
