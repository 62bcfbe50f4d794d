"""`dead_letters` of a target: the route, or the other target, that gets a copy of each dead letter."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from esb.config.model import Place
from esb.config.sections.parse_context import ParseContext
from esb.config.toml.diagnostics import Diagnostics
from esb.plugin.remote_steps import ROUTE_PREFIX, requested_route

KEY: Final = "dead_letters"


def route_of_dead_letters(name: str, target: Any) -> str | None:
    """The route that gets the dead letters of a target, from its raw values."""
    given = target.get(KEY) if isinstance(target, Mapping) else None
    return (requested_route(given) or f"{name}-dead-letters") if isinstance(given, str) else None


def add_dead_letter_routes(merged: Mapping[str, Any], diagnostics: Diagnostics) -> Mapping[str, Any]:
    """Returns the values with a route for each target whose dead letters go to another target."""
    targets, routes = merged.get("target"), merged.get("route", {})
    if not isinstance(targets, Mapping) or not isinstance(routes, Mapping):
        return merged
    added: dict[str, Any] = {}
    default_owner = defaults.get("owner") if isinstance(defaults := merged.get("defaults"), Mapping) else None
    for name, target in targets.items():
        route = route_of_dead_letters(name, target)
        if route is None or requested_route(target[KEY]) is not None:
            continue
        place: Place = ("target", name, KEY)
        if route in routes:
            message = f'target "{name}": its dead letters need the name of route "{route}"'
            diagnostics.add(place, "E501", message, f'rename that route, or write {KEY} = "{ROUTE_PREFIX}{route}"')
            continue
        owner = target.get("owner") or default_owner or f"the owner of target {name}"
        about = f"Copies the dead letters of {name}"
        added[route] = {"from": {"route": True}, "to": target[KEY], "about": about, "owner": owner}
        for made in (("route", route), ("route", route, "to")):
            diagnostics.source_map.add(made, *diagnostics.source_map.require_location(place))
    return {**merged, "route": {**routes, **added}} if added else merged


def read_dead_letters(context: ParseContext, name: str, value: Mapping[str, Any]) -> str | None:
    """The route that gets the copies. `value` has the keys of the target that the bus reads."""
    given, place = value.get(KEY), ("target", name, KEY)
    if given is None:
        return None
    if not isinstance(given, str) or given == name:
        hint = f'write {KEY} = "NAME" of another target, or "{ROUTE_PREFIX}NAME"'
        context.diagnostics.add(place, "E501", f'target "{name}": its dead letters cannot go there', hint)
        return None
    if (route := requested_route(given)) is not None:
        context.check_reference(route, context.names.routes, place, "route", "E212", offset=len(ROUTE_PREFIX))
    return route_of_dead_letters(name, value)
