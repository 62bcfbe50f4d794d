"""Follows the messages of each route to their targets, and reports where an order ends that is asked for."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import dropwhile
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import replace

from esb.config.model import Config
from esb.config.route_graph import DETACHED_EDGES, RouteGraph
from esb.config.sections.overwrites import MESSAGE_ID, find_overwritten, key_values, place_of
from esb.config.sections.part_keys import find_split, has_order
from esb.config.sections.stateful import joins_parts
from esb.config.specs.components import Place, SourceSpec, StepSpec
from esb.config.specs.routes import RouteSpec
from esb.config.specs.targets import TargetSpec
from esb.config.toml.diagnostics import Diagnostics
from esb.config.ways import ways_aside, ways_of, with_inner_steps
from esb.groups import group_pairs
from esb.message.topic_names import topic_matches
from esb.plugin.remote_steps import requested_route

_FIELD: Final = re.compile(r"""(?<![\w.])(body|header|local|parent|part|raw|xpath)\b(?:\.\??|\[["'])?([\w-]*)""")
_SAME_FIELDS: Final = ("same", "read", "written", "parts")
_ANY_ORDER: Final = 'or order_by = "none" if the order does not matter'
ONE_NODE_HINT: Final = 'write the same node = "NAME" in the sources that lead here'


class OrderedPath(Struct, frozen=True):
    """The path of a message so far, for the check of ordering.

    `steps` are those that it has passed. `wait` is the first one at which a later message can overtake it. `guard`
    names the route with `order_by` that it has entered before any such step.
    """

    steps: tuple[StepSpec, ...] = ()
    wait: StepSpec | None = None
    guard: str = ""
    is_aside: bool = False
    """It is a request or a copy, for which only the order of its target counts."""

    def after(self, steps: Sequence[StepSpec]) -> OrderedPath:
        waits = (step for step in steps if step.callees or step.effect.after_commit)
        return replace(self, steps=(*self.steps, *steps), wait=self.wait or next(waits, None))


def check_route_order(config: Config, diagnostics: Diagnostics) -> None:
    """Reports each `order_by` of a route that cannot hold, and each route that needs one."""
    graph = RouteGraph(config.routes, without=DETACHED_EDGES)  # a turn ends when the event is published
    for route in config.routes.values():
        if has_order(route):
            _check_turns(graph, route, diagnostics)
            _check_nodes(config, graph, route, diagnostics)
        elif "when_stuck" in written_keys(config, route.place):
            message = f'route "{route.name}": when_stuck has no effect without order_by'
            diagnostics.warn((*route.place, "when_stuck"), "W785", message, "write it in the target", key=True)
        if route.sources and not (has_order(route) or route.is_unordered):
            _check_ways(config, route, diagnostics)
        _check_times(config, route, diagnostics)
    _check_shared_places(config, diagnostics)


def written_keys(config: Config, place: Place) -> Mapping[str, Any]:
    """Returns the raw section at a place of the configuration, without defaults; {} if there is none."""
    found: Any = config.raw_values
    try:
        for name in place:
            found = found[name]
    except (LookupError, TypeError):
        return {}
    return found if isinstance(found, Mapping) else {}


def _order_place(route: RouteSpec) -> Place:
    split = find_split(route)
    return split.place if split is not None and route.order_by is None else (*route.place, "order_by")


def _holds_messages(step: StepSpec) -> bool:
    return step.component.stateful and not joins_parts(step)


def _check_turns(graph: RouteGraph, route: RouteSpec, diagnostics: Diagnostics) -> None:
    """Reports an `order_by` of a route that would deadlock, because a message waits for a later one of its key: in a
    loop, or at a step that holds messages. Warns if the order ends at such a step.
    """
    prefix = f'route "{route.name}": '
    place = _order_place(route)
    if circle := graph.paths(graph.following(route.name)).get(route.name):
        message = f"{prefix}its messages come back ({' -> '.join([route.name, *circle])}) and would wait for themselves"
        diagnostics.add(place, "E784", message, "move order_by to a route before the circle")
    for here in graph.reached([route.name]):
        for step in filter(_holds_messages, here.do):
            name = f"{step.component.name} of route {here.name}"
            if step.effect.body == "same":
                message = f"{prefix}{name} waits for later messages, which order_by holds back"
                diagnostics.add(place, "E784", message, "move order_by to a route after that step")
            elif here is route:
                message = f"{prefix}order_by ends at {name}, so messages can overtake each other after that step"
                diagnostics.warn(place, "W785", message, "send its result to another route with order_by")


def _check_times(config: Config, route: RouteSpec, diagnostics: Diagnostics) -> None:
    """Reports E784 if a route delays or expires a message and then hands it over to a route with `order_by`, where
    these times have no effect.
    """
    graph = RouteGraph(config.routes, ("handover",))  # only these keep the times of a message
    for to, steps, _ in ways_of(route, config.targets):
        timing = next((step for step in with_inner_steps(steps) if step.effect.timing), None)
        if to.route is None or timing is None:
            continue
        if ordered := next(filter(has_order, graph.reached([to.route])), None):
            message = f'route "{route.name}": {timing.component.name} has no effect after the order_by'
            diagnostics.add(to.place, "E784", f"{message} of route {ordered.name}", "move it to that route")


def _check_nodes(config: Config, graph: RouteGraph, route: RouteSpec, diagnostics: Diagnostics) -> None:
    """Reports W785 if several nodes may accept messages with the same `order_by` key."""
    if not meet_at_one_node(config, graph.feeding([route.name]), route.order_by or ""):
        message = f'route "{route.name}": order_by holds only among the messages that one node has accepted'
        diagnostics.warn(_order_place(route), "W785", message, ONE_NODE_HINT)


def meet_at_one_node(config: Config, routes: Iterable[str], key: str = "") -> bool:
    """Whether all messages of these routes with the same key arrive at one node. They do when one node accepts them
    all, or when the key is that of the source's partitions.
    """
    sources = [source for name in routes for source in config.routes[name].sources]
    nodes = {source.node for source in sources}
    if not config.bus.spreads_routes or (len(nodes) == 1 and None not in nodes):
        return True
    return len(sources) == 1 and (sources[0].runs_on_one_node or _source_key(sources[0]) == key)


def _source_key(source: SourceSpec) -> str | None:
    """The key that the source gives its messages, as a person would write it."""
    key = source.component.key and source.component.key(source.options)
    found = re.search(r'source\.\?\w+|header\["[^"]+"\]', key or "")
    return None if found is None else "{" + found[0].replace("?", "") + "}"


def _check_ways(config: Config, route: RouteSpec, diagnostics: Diagnostics) -> None:
    """Reports the first target that may get the messages of this route in another order than was asked for."""
    ways = group_pairs(_ways(config, route, OrderedPath(), set()))
    asked = next(filter(None, (_asked_order(config, source) for source in route.sources)), None)
    for target, found in ((config.targets[name], found) for name, found in ways.items() if name in config.targets):
        guards, way = {way.guard for way in found}, next((way for way in found if way.wait), found[0])
        if target.is_unordered or (len(guards) == 1 and "" not in guards):
            continue
        if way.wait is not None and (target.keeps_order or (asked and not way.is_aside)):
            whose = f"of target {target.name}" if target.keeps_order else "of its source"
            fault = f"a later message can overtake one that waits at {way.wait.component.name}, in spite of the order"
            message = f"{fault} {whose}"
            key = _key_at_arrival(target, way) or asked
        elif target.overwrites is not None and not way.is_aside and _waits_for_nodes(config, route, ways):
            fault = (
                "a later message can overtake one that waits for the other nodes to check its once key, "
                "in spite of the order"
            )
            message = f"{fault} of target {target.name}"
            key = _key_at_arrival(target, way)
        elif asked and not (target.keeps_order or way.is_aside or "ordered" in target.traits):
            message = f"the order of its source ends at target {target.name}, which has no order_by"
            key = asked
        else:
            continue
        hint = _hint(route, way, key, asked)
        diagnostics.warn(route.place, "W784", f'route "{route.name}": {message}', hint, key=True)
        return


def _waits_for_nodes(config: Config, route: RouteSpec, targets: Iterable[str]) -> bool:
    """Whether a route's messages wait for the other nodes to check their `once` keys. They do not where a target has an
    `order_by`.
    """
    has_order_by = any(target.order_by is not None for target in config.find_targets(targets))
    return route.once is not None and config.bus.spreads_routes and not has_order_by


def _check_shared_places(config: Config, diagnostics: Diagnostics) -> None:
    """Reports W784 if two targets overwrite the same address without a common order. Each target has its own order, so
    only a route can order a PUT and a DELETE for one address.
    """
    ordered = (target for target in config.targets.values() if not (target.members or target.is_unordered))
    overwritten = ((target, find_overwritten(config, target)) for target in ordered)
    places = group_pairs((place_of(target, key), target) for target, key in overwritten if key is not None)
    shared = [targets for targets in places.values() if len(targets) > 1]
    starts = [route for route in config.routes.values() if route.sources] if shared else []
    ways = [found for route in starts for found in _ways(config, route, OrderedPath(), set())]
    for targets in shared:
        guards = {target.name: {way.guard for name, way in ways if name == target.name} for target in targets}
        used = [target for target in targets if guards[target.name]]
        routes = set[str]().union(*guards.values())
        is_waived = all(name and config.routes[name].is_unordered for name in routes)
        is_sent = any(name in guards and not way.is_aside for name, way in ways)  # not only a saga and its undo
        if len(used) > 1 and is_sent and not is_waived and (len(routes) > 1 or "" in routes):
            message = (
                f'targets "{used[0].name}" and "{used[1].name}" change one place, and have no common order. '
                "Their deliveries can overtake each other"
            )
            hint = f"send to both from one route with order_by, {_ANY_ORDER}"
            diagnostics.warn(used[1].place, "W784", message, hint, key=True)


def _target_key(target: TargetSpec) -> str | None:
    """Returns the template of the key by which a target orders its deliveries: its `order_by`, or the placeholders of
    the address that it overwrites.
    """
    if target.overwrites is None or callable(target.overwrites):
        return target.order_by
    return "/".join(f"{{{text}}}" for text in key_values(target.overwrites) if text != MESSAGE_ID) or "all"


def _ways(
    config: Config, route: RouteSpec, way: OrderedPath, seen: set[tuple[str, str, bool]]
) -> Iterator[tuple[str, OrderedPath]]:
    """Yields each target that a route's messages reach, also through other routes, with the path to it.

    A route is followed once for each ordered route that protects the path (`guard`), both with and without an earlier
    step at which messages can overtake each other (`wait`).
    """
    if not way.guard and way.wait is None and (has_order(route) or route.is_unordered):
        way = replace(way, guard=route.name)
    if (mark := (route.name, way.guard, way.wait is None)) in seen:
        return
    seen.add(mark)
    at_entry = way
    for step in route.do:
        for name in step.callees:
            yield from _ways_to(config, name, replace(way, is_aside=True), seen)
        way = way.after([step])
    for steps, recipients in route.branches:
        for to in recipients:
            yield from _ways_to(config, to.name, way.after([*steps, *to.do]), seen)
    for aside in ways_aside(route, config.targets):
        yield aside.to.name, replace(at_entry.after(aside.before), is_aside=True)


def _ways_to(
    config: Config, name: str, way: OrderedPath, seen: set[tuple[str, str, bool]]
) -> Iterator[tuple[str, OrderedPath]]:
    route = requested_route(name)
    if route is None:
        yield name, way
    elif route in config.routes:
        yield from _ways(config, config.routes[route], way, seen)


def _asked_order(config: Config, source: SourceSpec) -> str | None:
    """Returns the template of the key by which a source is configured to keep its messages in order, or None."""
    if "subscription" in source.traits:
        topics = (topic for name, topic in config.topics.items() if topic_matches(source.options.topic, name))
        return "{source.key}" if any(topic.partition_by is not None for topic in topics) else None
    if "ordered" in source.traits or "order" in written_keys(config, source.place):
        return _source_key(source) or "all"
    return None


def _key_at_arrival(target: TargetSpec, way: OrderedPath) -> str | None:
    """Returns the target's order key if the route could use it too, because no step changes its fields after the
    arrival or the split. Otherwise returns None.
    """
    key = None if way.is_aside else _target_key(target)
    fields = set(_FIELD.findall(key or ""))
    if any(root not in ("body", "header") for root, _ in fields):
        return None
    steps = list(dropwhile(lambda step: step.effect.is_leading, with_inner_steps([*way.steps, *target.do])))
    edits = [edit for step in steps for path in step.effect.edits for edit in _FIELD.findall(path)]
    if any(
        root == edited and (name == field or "" in (name, field)) for root, name in fields for edited, field in edits
    ):
        return None
    formats = {step.main_value for step in way.steps if step.effect.body == "read"}
    is_reshaped = len(formats) > 1 or any(step.effect.body not in _SAME_FIELDS for step in steps)
    return None if is_reshaped and any(root == "body" for root, _ in fields) else key


def _hint(route: RouteSpec, way: OrderedPath, key: str | None, asked: str | None) -> str:
    line = f"order_by = '{key}'" if key and '"' in key else f'order_by = "{key or "all"}"'
    if (holding := next(filter(_holds_messages, way.steps), None)) is not None:
        return f"move what follows {holding.component.name} into another route with {line}, {_ANY_ORDER}"
    if key and key != asked and "body" in key and find_split(route) is not None:
        return f"write {line} beside its split, {_ANY_ORDER} in [route.{route.name}]"
    more = "" if key else ' (or better, a key of the message as it arrives, such as "{body.id}")'
    return f"write {line} in [route.{route.name}]{more}, {_ANY_ORDER}"
