"""Extends the order of a target to the routes before it, so that it covers a message that is held or being split."""

from collections.abc import Container, Iterator, Mapping, Sequence
from itertools import dropwhile, takewhile

from msgspec.structs import replace

from esb.config.lint.kept_order import as_route_key
from esb.config.lint.key_tracing import trace_key
from esb.config.lint.order_gaps import OrderedPath, OrderGap, list_ways, sorts_messages, target_key
from esb.config.model import Config
from esb.config.route_graph import DETACHED_EDGES, RouteGraph, shortest_paths
from esb.config.sections.part_keys import find_split, has_order
from esb.config.sections.stateful import runs_from_store
from esb.config.specs.components import StepSpec
from esb.config.specs.routes import RouteSpec, TargetOrder
from esb.config.specs.targets import TargetSpec
from esb.config.ways import ways_of
from esb.groups import group_pairs
from esb.plugin.option_types import Template

Way = tuple[TargetSpec, OrderedPath]


def with_target_orders(config: Config) -> Config:
    """Returns the configuration with its `target_orders`. Call it after `with_kept_orders`."""
    ordered = {name for name, route in config.routes.items() if has_order(route)}
    ways = _find_ways(config, ordered)
    routes = config.routes
    orders = {}
    for names, group in _list_groups(ways, partners=config.rows):
        if _needs_order([routes[name] for name in names], config.find_targets(group), ordered):
            for name in names:
                orders[name] = _order_of(config, routes[name], ways[name], group)
    return replace(config, target_orders=orders)


def blocks_when_stuck(config: Config, route: RouteSpec) -> bool:
    """Whether the later messages of a key wait for a held message of this route."""
    if has_order(route):
        return route.when_stuck == "block"
    return route.name in config.target_orders and bool(config.target_orders[route.name].blocking)


def find_hold_gaps(config: Config, ordered: Container[str]) -> Iterator[OrderGap]:
    """Yields the ways on which a held message cannot keep its place at a target, because its key is not known yet.

    The `ordered` routes have an order of their own, or have been asked for one.
    """
    for name, ways in _find_ways(config, ordered).items():
        route = config.routes[name]
        blocking = _list_blocking(route, ways)
        if name in ordered or not _can_hold(route, blocking) or _find_key(config, route, blocking) is not None:
            continue
        for target, way in blocking:
            fault = f"a later message can overtake one that is held, in spite of the order of target {target.name}"
            yield OrderGap(name, target, way, None, f'route "{name}": {fault}', route.place)


def find_sharing_routes(config: Config) -> Container[str]:
    """Returns the routes whose messages wait in the line before their ordered targets."""
    return _find_ways(config, {name for name, route in config.routes.items() if has_order(route)})


def _find_ways(config: Config, ordered: Container[str]) -> dict[str, list[Way]]:
    """Returns the ways to ordered targets for each route in which nothing else keeps or waives their order."""
    if not any(target.keeps_order for target in config.targets.values()):
        return {}
    handovers = RouteGraph(config.routes, ("handover",))
    circles = RouteGraph(config.routes, without=DETACHED_EDGES)
    entered = {name for route in config.routes for name in handovers.following(route)}
    starts = [name for name, route in config.routes.items() if route.sources or name not in entered]

    def following(name: str) -> list[str]:
        return [] if name in ordered or config.routes[name].is_unordered else handovers.following(name)

    found = {}
    for name in shortest_paths(starts, following):
        ways = list(_ways_of(config, config.routes[name]))
        if not ways or name in circles.paths(circles.following(name)):
            continue
        if not _has_own_order(config.routes[name]) or _may_share_line(config, circles, config.routes[name], ways):
            found[name] = ways
    return found


def _has_own_order(route: RouteSpec) -> bool:
    return has_order(route) and not route.has_kept_order


def _may_share_line(config: Config, graph: RouteGraph, route: RouteSpec, ways: Sequence[Way]) -> bool:
    """Whether the written `order_by` of a route gives the key that its targets have asked for.

    Its turn lasts until its deliveries end. So it must not lead to or come from another route, which might wait for it.
    """
    is_alone = not graph.following(route.name) and graph.feeding([route.name]) == {route.name}
    if not is_alone or _find_stop(route) is not None or not all(has_written_order(target) for target, _ in ways):
        return False
    return route.order_by == _find_key(config, route, ways)


def _ways_of(config: Config, route: RouteSpec) -> Iterator[Way]:
    """Yields the ways of a route to ordered targets on which a message, or a part of it, can wait for its turn.

    Their steps begin where it takes its place.
    """
    stop = _find_stop(route)
    has_kept_plans = route.has_kept_order and route.order_awaits == "plan"
    has_other_stops = any(runs_from_store(step) and step is not stop for step in route.do)
    is_unstored = any("unstored" in source.traits for source in route.sources)
    is_covered = has_kept_plans or _has_own_order(route) or not (has_other_stops or route.has_kept_order)
    if route.is_unordered or is_unstored or not is_covered:
        return
    for name, way in list_ways(config, route):
        target = config.targets.get(name)
        is_waived = way.guard and config.routes[way.guard].is_unordered
        if target is None or not target.keeps_order or target.only_reads or way.is_aside or is_waived:
            continue
        steps = tuple(dropwhile(lambda step: step is not stop, way.steps))[1:] if stop else way.steps
        if not any(map(_makes_others, steps)):
            yield target, replace(way, steps=steps)


def _find_stop(route: RouteSpec) -> StepSpec | None:
    """Returns the step that splits or sorts the messages of a route. They take their places behind it."""
    return find_split(route) or next(filter(sorts_messages, route.do), None)


def _makes_others(step: StepSpec) -> bool:
    """Whether other messages leave this step than have come, or in another order."""
    return step.component.stateful or step.effect.body == "parts"


def _list_groups(
    ways: Mapping[str, Sequence[Way]], partners: Container[str]
) -> Iterator[tuple[list[str], tuple[str, ...]]]:
    """Yields the routes that are connected by common ordered targets, with all these targets. The route of a partner
    stays alone.
    """
    sharing = {name: found for name, found in ways.items() if name not in partners}
    routes_of = group_pairs((target.name, name) for name, found in sharing.items() for target, _ in found)

    def neighbours(name: str) -> Iterator[str]:
        return (other for target in {target.name for target, _ in sharing.get(name, ())} for other in routes_of[target])

    seen: set[str] = set()
    for name in ways:
        if name not in seen:
            names = list(shortest_paths([name], neighbours))
            seen.update(names)
            yield names, tuple(dict.fromkeys(target.name for one in names for target, _ in ways[one]))


def _needs_order(routes: Sequence[RouteSpec], targets: Sequence[TargetSpec], ordered: Container[str]) -> bool:
    """Whether a message of these routes can wait before their targets, and nothing else keeps later ones behind it."""
    if len(routes) == 1:
        return routes[0].name not in ordered and any(map(has_written_order, targets))
    is_slow = any(route.name in ordered or find_split(route) for route in routes)
    return is_slow or any(map(has_written_order, targets))


def _order_of(config: Config, route: RouteSpec, ways: Sequence[Way], group: tuple[str, ...]) -> TargetOrder:
    blocking = _list_blocking(route, ways)
    key = _find_key(config, route, blocking or ways)
    recipients = {to.route for to in route.recipients if to.route is not None}
    behind = RouteGraph(config.routes, without=DETACHED_EDGES).reached(recipients)
    return TargetOrder(
        group=group,
        targets=tuple(dict.fromkeys(target.name for target, _ in ways)),
        blocking=tuple(dict.fromkeys(target.name for target, _ in blocking)),
        key=None if key is None else Template(key),
        is_of_partner=route.name in config.rows,
        is_direct=not any(to.target in group for other in behind for to in other.recipients),
    )


def has_written_order(target: TargetSpec) -> bool:
    return target.order_by is not None and not target.has_default_order


def _list_blocking(route: RouteSpec, ways: Sequence[Way]) -> list[Way]:
    """Returns the ways to the targets at which a held message of this route blocks its key, as a dead letter does."""
    return [(target, way) for target, way in ways if blocks_at(route, target)]


def blocks_at(route: RouteSpec, target: TargetSpec) -> bool:
    """Whether a held message of this route is meant to block its key at this target."""
    return has_written_order(target) and "skip" not in (route.when_stuck, target.when_stuck)


def _can_hold(route: RouteSpec, ways: Sequence[Way]) -> bool:
    """Whether a readable message can be held on one of these ways before it has left the route."""
    direct = {to.target for to in route.recipients}
    steps = [step for target, way in ways if target.name in direct for step in (*way.steps, *target.do)]
    steps += [step for way in ways_of(route, {}) if way.to.route for step in way.before]
    return bool(route.cases) or any(not step.effect.has_codec for step in steps)


def _find_key(config: Config, route: RouteSpec, ways: Sequence[Way]) -> str | None:
    """Returns the template of the one key that a message has at all these targets when it takes its place."""
    keys = {trace_key(config, target_key(target) or "", [*way.steps, *target.do]) for target, way in ways}
    key = keys.pop() if len(keys) == 1 else None
    first_steps = takewhile(lambda step: step.effect.is_leading, route.do)
    is_read = _find_stop(route) is not None or any(step.effect.body == "read" for step in first_steps)
    if not key or ("body" in key and not is_read):
        return None
    return as_route_key(key, [target for target, _ in ways])
