"""`dead_letters` of a target: the route, or the other target, that gets a copy of each dead letter."""

from collections.abc import Mapping
from typing import Any, Final

from msgspec import Struct

from esb.config.sections.parse_context import ParseContext
from esb.config.specs.components import Place
from esb.config.toml.diagnostics import Diagnostics
from esb.plugin.remote_steps import ROUTE_PREFIX, requested_route

KEY: Final = "dead_letters"


class _LongForm(Struct, frozen=True, forbid_unknown_fields=True):
    """The long form of `dead_letters`: `{ to = "NAME", original = true }`."""

    to: str = ""
    original: bool = False


def _recipient_of(target: Any) -> Any:
    """The raw name of the recipient, in the short or the long form."""
    given = target.get(KEY) if isinstance(target, Mapping) else None
    return given.get("to") if isinstance(given, Mapping) else given


def route_of_dead_letters(name: str, target: Any) -> str | None:
    """The route that gets the dead letters of a target, from its raw values."""
    given = _recipient_of(target)
    return (requested_route(given) or f"{name}-dead-letters") if isinstance(given, str) else None


def add_dead_letter_routes(merged: Mapping[str, Any], diagnostics: Diagnostics) -> Mapping[str, Any]:
    """Returns the values with a route for each target whose dead letters go to another target."""
    targets = merged.get("target")
    routes = merged.get("route", {})
    if not isinstance(targets, Mapping) or not isinstance(routes, Mapping):
        return merged
    added: dict[str, Any] = {}
    defaults = merged.get("defaults")
    default_owner = defaults.get("owner") if isinstance(defaults, Mapping) else None
    for name, target in targets.items():
        route = route_of_dead_letters(name, target)
        if route is None or requested_route(_recipient_of(target)) is not None:
            continue
        place: Place = ("target", name, KEY)
        if route in routes:
            message = f'target "{name}": its dead letters need the name of route "{route}"'
            diagnostics.add(place, "E501", message, f'rename that route, or write {KEY} = "{ROUTE_PREFIX}{route}"')
            continue
        owner = target.get("owner") or default_owner or f"the owner of target {name}"
        about = f"Copies the dead letters of {name}"
        added[route] = {"from": {"route": True}, "to": _recipient_of(target), "about": about, "owner": owner}
        if isinstance(target.get("was"), str):
            added[route]["was"] = route_of_dead_letters(target["was"], target)
        for made in (("route", route), ("route", route, "to")):
            diagnostics.source_map.add(made, *diagnostics.source_map.require_location(place))
    return {**merged, "route": {**routes, **added}} if added else merged


def read_dead_letters(context: ParseContext, name: str, value: Mapping[str, Any]) -> str | None:
    """Reads `dead_letters` of a target, and returns the name of the route that gets the copies, or None. `value` has
    the keys of the target that the bus reads.
    """
    if value.get(KEY) is None:
        return None
    given = _recipient_of(value)
    place: Place = ("target", name, KEY)
    if not isinstance(given, str) or given == name:
        hint = f'write {KEY} = "NAME" of another target, or "{ROUTE_PREFIX}NAME"'
        context.diagnostics.add(place, "E501", f'target "{name}": its dead letters cannot go there', hint)
        return None
    if (route := requested_route(given)) is not None:
        place += ("to",) if isinstance(value[KEY], Mapping) else ()
        context.check_reference(route, context.names.routes, place, "route", "E212", offset=len(ROUTE_PREFIX))
    return route_of_dead_letters(name, value)


def read_copies_original(context: ParseContext, name: str, value: Mapping[str, Any]) -> bool:
    """Reads `original` of `dead_letters`: whether the copy of a dead letter is the message as it has entered its
    route.
    """
    if not isinstance(value.get(KEY), Mapping):
        return False
    form = context.read_struct(value[KEY], _LongForm, ("target", name, KEY), '{ to = "NAME", original = true }')
    return form is not None and form.original
