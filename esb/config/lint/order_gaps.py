"""Follows the messages of each route to their targets, and finds where an order ends that is asked for."""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import dropwhile
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import replace

from esb.config.model import Config
from esb.config.route_graph import RouteGraph
from esb.config.sections.overwrites import MESSAGE_ID, find_overwritten, key_values, place_of
from esb.config.sections.part_keys import find_split, has_order
from esb.config.sections.stateful import joins_parts
from esb.config.specs.components import Place, SourceSpec, StepSpec
from esb.config.specs.routes import RouteSpec, TopicSpec
from esb.config.specs.targets import TargetSpec
from esb.config.ways import ways_aside, with_inner_steps
from esb.groups import group_pairs
from esb.message.topic_names import TOPIC_PREFIX, topic_matches
from esb.plugin.remote_steps import requested_route

_FIELD: Final = re.compile(
    r"""(?<![\w.])(body|header|local|parent|part|raw|xpath)\b(?:\.\??|\[["'])?([\w-]*)((?:\.\w+\b(?!\())*)"""
)
_OVERTAKES: Final = "a later message can overtake one that waits"
_SAME_FIELDS: Final = ("same", "read", "written", "parts", "inner")

Visit = tuple[str, str, bool, bool]
"""A route that `_ways` has followed, with the `guard` of its path, and whether that has no wait and has been sorted."""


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
        wait = self.wait
        for step in steps:
            if sorts_messages(step):  # it makes the order anew
                wait = None
            elif step.callees or step.effect.after_commit:
                wait = wait or step
        return replace(self, steps=(*self.steps, *steps), wait=wait)


class OrderGap(Struct, frozen=True):
    """A way on which a later message can overtake an earlier one, although its target or its source has an order.

    `key` is the template by which the route could keep that order, if the arriving message has its fields. `place` is
    where a finding belongs.
    """

    route: str
    target: TargetSpec
    way: OrderedPath
    key: str | None
    fault: str
    place: Place
    is_shared: bool = False
    """Another target overwrites the same address."""
    is_sorted: bool = False
    """A step of the route has made the order."""


def find_gaps(config: Config) -> list[OrderGap]:
    """Finds all ways to a target on which an order ends."""
    starts = [route for route in config.routes.values() if route.sources]
    unordered = (route for route in starts if not (has_order(route) or route.is_unordered))
    gaps = [gap for route in unordered for gap in _gaps_of(config, route)]
    gaps += _gaps_of_shared_places(config, starts)
    for route in config.routes.values():
        gaps += _gaps_behind_sorting(config, route)
    return gaps


def _gaps_of(config: Config, route: RouteSpec) -> Iterator[OrderGap]:
    """Yields the ways on which a target may get the messages of this route in another order than was asked for."""
    ways = group_pairs(list_ways(config, route))
    asked_keys = set(filter(None, (_asked_order(config, source) for source in route.sources)))
    asked = "all" if len(asked_keys) > 1 else next(iter(asked_keys), None)
    targets = config.find_targets(ways)
    for target in targets:
        guards = {way.guard for way in ways[target.name]}
        if target.is_unordered or (len(guards) == 1 and "" not in guards):
            continue
        if asked == "all" and not target.keeps_order and _is_beside_order(target, targets):
            continue
        for way in ways[target.name]:
            key = _key_at_arrival(target, way) or asked
            if way.wait is not None and (target.keeps_order or (asked and not way.is_aside)):
                whose = f"target {target.name}" if target.keeps_order else "its source"
                fault = f"{_OVERTAKES} at {way.wait.component.name}, in spite of the order of {whose}"
            elif target.overwrites is not None and not way.is_aside and waits_for_nodes(config, route, ways):
                wait = "for the other nodes to check its once key"
                fault = f"{_OVERTAKES} {wait}, in spite of the order of target {target.name}"
            elif asked and not (target.keeps_order or way.is_aside or "ordered" in target.traits):
                fault = f"the order of its source ends at target {target.name}, which has no order_by"
            else:
                continue
            yield OrderGap(route.name, target, way, key, f'route "{route.name}": {fault}', route.place)


def _gaps_behind_sorting(config: Config, route: RouteSpec) -> Iterator[OrderGap]:
    """Yields the ways on which nothing keeps or waives the order that a step of this route has made.

    A route with such a step and its own `order_by` gets E784 instead.
    """
    steps = tuple(dropwhile(lambda step: not sorts_messages(step), route.do))
    if not steps or has_order(route):
        return
    sorter = steps[0]
    rest = replace(route, do=steps[1:], is_unordered=False)
    ways = group_pairs(_ways_through_topics(config, rest))
    for target in config.find_targets(ways):
        if target.keeps_order or target.is_unordered or "ordered" in target.traits:
            continue
        fault = (
            f'route "{route.name}": the order that {sorter.component.name} makes ends at target "{target.name}",'
            " whose deliveries can overtake each other"
        )
        for way in ways[target.name]:
            if not (way.guard or way.is_aside):
                yield OrderGap(route.name, target, way, None, fault, target.place, is_sorted=True)


def _ways_through_topics(config: Config, start: RouteSpec) -> Iterator[tuple[str, OrderedPath]]:
    """Yields the ways of a route, and of the subscribers of those topics that have no `partition_by`."""
    graph = RouteGraph(config.routes)
    routes = [start]
    for route in routes:
        for name, way in list_ways(config, route):
            yield name, way
            topic = name.removeprefix(TOPIC_PREFIX)
            if topic != name and not way.guard and config.topics.get(topic, TopicSpec()).partition_by is None:
                known = {one.name for one in routes}
                routes += [config.routes[other] for other in graph.subscribers(topic) if other not in known]


def _is_beside_order(target: TargetSpec, targets: Sequence[TargetSpec]) -> bool:
    """Whether a target without an order need not keep the single sequence of its source.

    That is so if the target only inserts rows, or if another target of the route needs the sequence.
    """
    return ("rows" in target.traits and "broker" not in target.traits) or any(other.keeps_order for other in targets)


def find_mixed_rows(config: Config) -> Iterator[tuple[TargetSpec, RouteSpec, StepSpec]]:
    """Yields each target that appends the rows of a route's split in the order of the responses to a later step."""
    for route in filter(find_split, config.routes.values()):
        for name, way in _ways(config, route, OrderedPath(), set()):
            target = config.targets.get(name)
            if target is None or not target.orders_rows or way.guard or way.is_aside:
                continue
            of_rows = list(dropwhile(lambda step: step.effect.body != "parts", way.steps))
            wait = OrderedPath().after(of_rows[1:]).wait
            if wait is not None and not any(step.component.stateful for step in of_rows):
                yield target, route, wait


def waits_for_nodes(config: Config, route: RouteSpec, targets: Iterable[str]) -> bool:
    """Whether a route's messages wait for the other nodes to check their `once` keys. They do not where a target has an
    `order_by`.
    """
    has_order_by = any(target.order_by is not None for target in config.find_targets(targets))
    return route.once is not None and config.bus.spreads_routes and not has_order_by


def _gaps_of_shared_places(config: Config, starts: Sequence[RouteSpec]) -> Iterator[OrderGap]:
    """Yields the ways to targets that overwrite the same address without a common order.

    Each target has its own order, so only a single route can order a PUT and a DELETE for one address.
    """
    ordered = (target for target in config.targets.values() if not (target.members or target.is_unordered))
    overwritten = ((target, find_overwritten(config, target)) for target in ordered)
    places = group_pairs((place_of(target, key), target.name) for target, key in overwritten if key is not None)
    shared = [names for names in places.values() if len(names) > 1]
    if not shared:
        return
    all_ways = [(route.name, *found) for route in starts for found in list_ways(config, route)]
    for names in shared:
        ways = [(route, name, way) for route, name, way in all_ways if name in names]
        used = [name for name in names if any(name == other for _, other, _ in ways)]
        guards = {way.guard for _, _, way in ways}
        is_waived = all(name and config.routes[name].is_unordered for name in guards)
        is_sent = any(not way.is_aside for _, _, way in ways)  # not only a saga and its undo
        if len(used) < 2 or not is_sent or is_waived or (len(guards) == 1 and "" not in guards):
            continue
        fault = f'targets "{used[0]}" and "{used[1]}" change one place, and their deliveries can overtake each other'
        is_one_route = len({route for route, _, _ in ways}) == 1
        for route, name, way in ways:
            target = config.targets[name]
            key = _key_at_arrival(target, way) if is_one_route else None
            yield OrderGap(route, target, way, key, fault, config.targets[used[1]].place, is_shared=True)


def target_key(target: TargetSpec) -> str | None:
    """Returns the template of the key by which a target orders its deliveries: its `order_by`, the fields that choose
    its row, or the placeholders of the address that it overwrites.
    """
    if target.overwrites is None:
        return target.order_by
    if not callable(target.overwrites):
        return "/".join(f"{{{text}}}" for text in key_values(target.overwrites) if text != MESSAGE_ID) or "all"
    names = () if "whole lists" in target.traits else getattr(target.overwrites, "fields", ())
    return "/".join(f"{{body.{name}}}" if name.isidentifier() else f'{{body["{name}"]}}' for name in names) or None


def written_keys(config: Config, place: Place) -> Mapping[str, Any]:
    """Returns the raw section at a place of the configuration, without defaults; {} if there is none."""
    found: Any = config.raw_values
    try:
        for name in place:
            found = found[name]
    except LookupError, TypeError:
        return {}
    return found if isinstance(found, Mapping) else {}


def holds_messages(step: StepSpec) -> bool:
    return step.component.stateful and not joins_parts(step)


def sorts_messages(step: StepSpec) -> bool:
    """Whether a step holds messages back and passes them on unchanged, as `resequence` does."""
    return holds_messages(step) and step.effect.body == "same"


def source_key(source: SourceSpec) -> str | None:
    """The key that the source gives its messages, as a person would write it."""
    key = source.component.key and source.component.key(source.options)
    found = re.search(r'source\.\?\w+|header\["[^"]+"\]', key or "")
    return None if found is None else "{" + found[0].replace("?", "") + "}"


def list_ways(config: Config, route: RouteSpec) -> Iterator[tuple[str, OrderedPath]]:
    """Yields each recipient that the messages of a route reach, also through other routes, with the path to it."""
    return _ways(config, route, OrderedPath(), set())


def _ways(config: Config, route: RouteSpec, way: OrderedPath, seen: set[Visit]) -> Iterator[tuple[str, OrderedPath]]:
    """Yields each target that a route's messages reach, also through other routes, with the path to it.

    A route is followed once for each ordered route that protects the path (`guard`), both with and without an earlier
    step at which messages can overtake each other (`wait`).
    """
    if not way.guard and way.wait is None and (has_order(route) or route.is_unordered):
        way = replace(way, guard=route.name)
    if (mark := (route.name, way.guard, way.wait is None, any(map(sorts_messages, way.steps)))) in seen:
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


def _ways_to(config: Config, name: str, way: OrderedPath, seen: set[Visit]) -> Iterator[tuple[str, OrderedPath]]:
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
        return source_key(source) or "all"
    return None


def _key_at_arrival(target: TargetSpec, way: OrderedPath) -> str | None:
    """Returns the target's order key if the route could use it too, because no step changes its fields after the
    arrival or the split. Otherwise returns None.
    """
    key = None if way.is_aside else target_key(target)
    is_known = key is not None and not reads_variables(key) and is_unchanged(key, [*way.steps, *target.do])
    return key if is_known else None


def reads_variables(key: str) -> bool:
    """Whether a key needs a value in `local`, which only steps give."""
    return any(path[0] == "local" for path in _list_paths(key))


def is_unchanged(key: str, steps: Sequence[StepSpec]) -> bool:
    """Whether a key has the same value after these steps as when the message was read or split."""
    fields = _list_paths(key)
    if any(path[0] not in ("body", "header", "parent", "local") for path in fields):
        return False
    later = list(dropwhile(lambda step: step.effect.is_leading, with_inner_steps(steps)))
    edits = [edit for step in later for path in step.effect.edits for edit in _list_paths(path)]
    if any(field[: len(edit)] == edit[: len(field)] for field in fields for edit in edits):
        return False
    formats = {step.main_value for step in steps if step.effect.body == "read"}
    is_reshaped = len(formats) > 1 or any(step.effect.body not in _SAME_FIELDS for step in later)
    return not (is_reshaped and any(path[0] == "body" for path in fields))


def _list_paths(text: str) -> list[tuple[str, ...]]:
    """Returns the paths in an expression, each up to its first index or call. `03` and `3` name the same element."""
    return [
        (root, name, *(inner.lstrip("0") for inner in rest.split(".")[1:])) if name else (root,)
        for root, name, rest in _FIELD.findall(text)
    ]
