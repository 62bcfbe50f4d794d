"""Says which position each source gets, when a change of `from` concerns a route with several sources."""

from __future__ import annotations

from collections.abc import Iterator

from esb.admin.changes.new_routes import RouteNote
from esb.config.model import Config
from esb.config.specs.routes import RouteSpec
from esb.engine.register.matching import RouteSources
from esb.engine.register.naming import read_register
from esb.engine.register.source_marks import match_config
from esb.message.source_names import source_name


def describe_source_moves(before: Config, after: Config) -> list[RouteNote]:
    """The notes of a plan. Raises StoreError."""
    routes = [*before.routes.values(), *after.routes.values()]
    with_several = {route.name for route in routes if len(route.sources) > 1}
    if not with_several:
        return []
    earlier = match_config(read_register(after.data_folder), before)
    later = match_config(earlier, after)
    notes: list[RouteNote] = []
    for name in sorted(with_several.intersection(earlier.sources, after.routes)):
        route = after.written.routes[after.names.shown("route", name)]
        notes += _describe_route(route, earlier.sources[name], later.sources[name])
    return notes


def _describe_route(route: RouteSpec, earlier: RouteSources, later: RouteSources) -> Iterator[RouteNote]:
    addresses = {entry.number: entry.marks.address for entry in (*earlier.present, *earlier.left_behind)}
    for place, (source, entry) in enumerate(zip(route.sources, later.present, strict=False), 1):
        if not source.may_reread:
            continue
        name = source_name(route.name, entry.number).removeprefix("route.")
        if entry.number not in addresses:
            text = f"starts source {place} as {name}, without a saved position"
            yield {"route": route.name, "text": text, "is_serious": False}
        elif addresses[entry.number] != entry.marks.address:
            text = f"continues source {place} at a new address, from the position of {name}"
            cure = "if it is an unrelated source, add it first, and remove the old one in a second change"
            yield {"route": route.name, "text": f"{text}; {cure}", "is_serious": True}
        elif later.numbers != earlier.numbers:
            text = f"continues source {place} as {name}, from its own position"
            yield {"route": route.name, "text": text, "is_serious": False}
