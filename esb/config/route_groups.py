"""Finds the routes whose messages depend on each other, because they lead to one order, line or state."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping

from msgspec import Struct

from esb.config.model import Config, RouteSpec, SourceSpec, TargetSpec, TopicSpec
from esb.config.route_graph import RouteGraph
from esb.config.sections.callable_routes import has_answers_step
from esb.config.sections.overwrites import find_overwritten
from esb.config.sections.part_keys import has_order, part_once
from esb.config.sections.stateful import is_stateful
from esb.config.ways import BY_STEPS, OUTSIDE_TO, steps_of, targets_of
from esb.plugin.remote_steps import requested_route


class RouteGroup(Struct, frozen=True):
    """Routes that belong together, and their shared resources, such as `target erp` or `route orders`. Both are sorted.
    `node` is the machine that one of their sources names."""

    routes: tuple[str, ...]
    resources: tuple[str, ...]
    node: str | None


def group_routes(config: Config, *, by_overwrites: bool = True) -> Mapping[str, str]:
    """The group of each route that shares a resource with others, by route name. `by_overwrites` counts the default
    order of a target that overwrites."""
    is_embedded = config.bus.broker == "embedded"
    groups = find_home_groups(config) or _join(
        config, lambda route: _shared_resources(config, route, by_overwrites, with_state=is_embedded)
    )
    return {route: group.resources[0] for route, group in groups.items()}


def find_home_groups(config: Config) -> Mapping[str, RouteGroup]:
    """The group of each route that has a home node."""
    return find_remembering(config) if config.bus.has_homes else {}


def find_remembering(config: Config) -> Mapping[str, RouteGroup]:
    """The group of each route whose result depends on earlier messages in its store."""
    return _join(config, lambda route: _remembered_resources(config, route))


def chosen_node(source: SourceSpec) -> str | None:
    """The machine that a source chooses as the home of its route."""
    return None if source.node is None or source.placement == "every node" else source.node.partition("/")[0]


def is_read_at_home(source: SourceSpec) -> bool:
    """Whether a source fetches its messages, so that they can wait for the home. Other sources pass theirs on."""
    if "subscription" in source.traits:
        return source.options.bus is not None
    return source.runs_on_one_node or (source.placement is None and source.component.lag is not None)


def _join(config: Config, resources_of: Callable[[RouteSpec], Iterable[str]]) -> Mapping[str, RouteGroup]:
    resources = {name: set(resources_of(route)) for name, route in config.routes.items()}
    for name in {thing for things in resources.values() for thing in things if thing.startswith("route ")}:
        resources[name.removeprefix("route ")].add(name)
    groups_by_route: dict[str, RouteGroup] = {}
    ungrouped = {name: things for name, things in resources.items() if things}
    while ungrouped:
        first, shared = ungrouped.popitem()
        members = {first}
        while joined := {name for name, things in ungrouped.items() if things & shared}:
            members |= joined
            shared = shared.union(*(ungrouped.pop(name) for name in joined))
        routes = tuple(sorted(members))
        nodes = filter(None, (chosen_node(source) for name in routes for source in config.routes[name].sources))
        groups_by_route |= dict.fromkeys(routes, RouteGroup(routes, tuple(sorted(shared)), next(nodes, None)))
    return groups_by_route


def _remembered_resources(config: Config, route: RouteSpec) -> Iterator[str]:
    """Follows topics too, because a subscriber reads an event in the store of its publisher."""
    for here in RouteGraph(config.routes).reached([route.name]):
        yield from _shared_resources(config, here, by_overwrites=True, with_state=True)
        if here.once is not None or any(source.once is not None for source in here.sources):
            yield f"route {here.name}"
        targets = targets_of(config, [here], without=OUTSIDE_TO)
        yield from (f"target {it.name}" for it in targets if not it.is_unordered and find_overwritten(config, it))


def _shared_resources(config: Config, route: RouteSpec, by_overwrites: bool, *, with_state: bool) -> Iterator[str]:
    """The ordered targets and topics that a route's messages may reach, and the routes with idempotency keys that they
    may enter. `with_state` adds the routes with state, which in a group without homes has an owner for each key."""
    graph = RouteGraph(config.routes, without=("topic",))
    if with_state and (_needs_one_store(route) or _splits_files(route)):
        yield f"route {route.name}"
    yield from (f"route {name}" for name in _awaited_routes(config, route))
    yield from (f"line {source.main_value}" for source in route.sources if "line" in source.traits)
    for here in graph.reached([route.name]):
        if has_order(here):
            yield f"route {here.name}"
        yield from (f"line {target.main_value}" for target in _reached(config, here) if "line" in target.traits)
        for to in here.recipients:
            if to.topic is not None and config.topics.get(to.topic, TopicSpec()).partition_by is not None:
                yield f"topic {to.topic}"
            target = config.targets.get(to.target or "")
            if target is not None and (target.keeps_order if by_overwrites else target.order_by is not None):
                yield f"target {target.name}"
        for following in (config.routes[name] for name in graph.following(here.name)):
            if following.once is not None or (with_state and _needs_one_store(following)):
                yield f"route {following.name}"
            yield from (f"route {name}" for name in _awaited_routes(config, following))


def _reached(config: Config, route: RouteSpec) -> Iterator[TargetSpec]:
    """The targets that get messages or requests of this route, with the members of groups."""
    steps = steps_of(route, config.targets, without=BY_STEPS)
    of_steps = config.find_targets(name for step in steps for name in (*step.target_names, *step.callees))
    for target in (*targets_of(config, [route], without=OUTSIDE_TO), *of_steps):
        yield target
        yield from config.find_targets(target.members)


def _needs_one_store(route: RouteSpec) -> bool:
    """Whether the route's messages depend on each other in a way that is unknown when they are accepted."""
    return is_stateful(route) or part_once(route) is not None


def _splits_files(route: RouteSpec) -> bool:
    """Whether a file of the route can correct an earlier one, which only the store of that file knows."""
    has_files = any("files" in source.traits for source in route.sources)
    return has_files and any(step.effect.body == "parts" for step in route.do)


def _awaited_routes(config: Config, route: RouteSpec) -> Iterator[str]:
    """The routes whose messages complete the replies that this route's senders wait for."""
    for reply in (route.call_reply, *(source.reply for source in route.sources)):
        name = requested_route(reply.target or "") or ""
        if name in config.routes and has_answers_step(steps_of(config.routes[name], config.targets, without=BY_STEPS)):
            yield name
