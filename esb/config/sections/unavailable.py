"""Finds the routes and targets of a valid configuration that this machine cannot run: they need a plugin that was left
out, or a package that is not installed. Pure functions."""

from collections.abc import Iterable, Iterator, Mapping

from esb.config.map_fields import Computed, Each, MapSpec
from esb.config.route_graph import DETACHED_EDGES, RouteGraph
from esb.config.specs.components import Place, StepSpec
from esb.config.specs.routes import RouteSpec
from esb.config.specs.targets import TargetSpec
from esb.config.ways import NestedStep, links_of, steps_of, with_inner_steps
from esb.message.part_names import NO_NAMES, Names
from esb.message.topic_names import TOPIC_PREFIX
from esb.plugin.remote_steps import ROUTE_PREFIX


def find_stopped_routes(
    routes: Mapping[str, RouteSpec],
    targets: Mapping[str, TargetSpec | None],
    maps: Mapping[str, MapSpec],
    unavailable: Mapping[Place, str],
) -> dict[str, str]:
    """The reason for each route that needs something in `unavailable` (by section, such as ("target", "erp")): the
    route itself, one of its targets, its steps or a map, or a route that it hands over to."""
    if not unavailable:
        return {}
    found: dict[str, str] = {}
    for name, route in routes.items():
        reason = next(
            (unavailable[place] for place in required_places(route, targets, maps) if place in unavailable), None
        )
        if reason is not None:
            found[name] = reason
    while more := _routes_into_stopped(routes, found):
        found |= more
    return found


def _routes_into_stopped(routes: Mapping[str, RouteSpec], stopped: Mapping[str, str]) -> dict[str, str]:
    """The running routes whose messages may enter a stopped one, each with the reason."""
    graph = RouteGraph(routes, without=DETACHED_EDGES)  # an event waits for a stopped subscriber
    return {
        name: f"it sends to route {following}, which is stopped: {stopped[following]}"
        for name in routes
        if name not in stopped
        for following in graph.following(name)
        if following in stopped
    }


def required_places(
    route: RouteSpec, targets: Mapping[str, TargetSpec | None], maps: Mapping[str, MapSpec], names: Names = NO_NAMES
) -> Iterator[Place]:
    """Yields each section that planning a message of the route depends on. Targets of copies are left out, since the
    message goes on without them.
    """
    yield route.place
    for step in steps_of(route, targets, without=("copy",)):
        yield step.place[:2]
        if step.effect.lookup is not None:
            yield ("lookup", step.effect.lookup)
        for name in step.maps:
            yield from used_maps(name, maps, set())
    for _, name in links_of(route, targets, without=("copy",)):
        if not name.startswith((ROUTE_PREFIX, TOPIC_PREFIX)):
            yield ("target", names.shown("target", name))


def protects_fields[AnyStep: NestedStep](step: AnyStep) -> bool:
    """Whether the step, or one within it, replaces the values of fields: `bad = "note"` never skips it."""
    return any(item.effect.protects for item in with_inner_steps([step]))


def used_maps(name: str, maps: Mapping[str, MapSpec], seen: set[str]) -> Iterator[Place]:
    """`("map", NAME)` of a map and of the maps that its fields use."""
    if name in maps and name not in seen:
        seen.add(name)
        yield ("map", name)
        for inner in maps[name].inner_maps:
            yield from used_maps(inner, maps, seen)


def map_expressions(names: Iterable[str], maps: Mapping[str, MapSpec]) -> Iterator[Computed]:
    """The expressions of these maps, and of the maps that their fields use."""
    for place in (place for name in names for place in used_maps(name, maps, set())):
        yield from maps[str(place[1])].expressions


def each_of_step(step: StepSpec) -> Each | None:
    """The list that a step makes with a map; None when it applies the map to the body."""
    effect = step.effect
    if effect.map is None or effect.map_each is None:
        return None
    return Each.of_options(effect.map_each, effect.map_by, effect.map, step.place)
