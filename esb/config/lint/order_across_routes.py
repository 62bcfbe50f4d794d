"""Reports W784 where a message waits before the order of its target has begun: before a topic, or in a route with an
order of its own.
"""

from collections.abc import Container, Iterator, Sequence
from itertools import takewhile

from msgspec import Struct

from esb.config.lint.key_tracing import trace_key
from esb.config.lint.order_gaps import OrderedPath, OrderGap, holds_messages, list_ways, sorts_messages, target_key
from esb.config.lint.target_order import blocks_at, find_sharing_routes, has_written_order
from esb.config.model import Config
from esb.config.route_graph import RouteGraph
from esb.config.sections.part_keys import has_order
from esb.config.specs.components import StepSpec
from esb.config.specs.routes import RouteSpec, TopicSpec
from esb.config.specs.targets import TargetSpec
from esb.config.ways import ways_of
from esb.groups import group_pairs
from esb.message.topic_names import TOPIC_PREFIX

Visit = tuple[str, str, bool]
"""A subscriber that has been followed, the `guard` of the way to its topic, and whether that way can hold a message."""


class Leg(Struct, frozen=True):
    """The way from the route with a source or a subscription to the next topic or target, which `end` names."""

    route: RouteSpec
    way: OrderedPath
    end: str


class Feed(Struct, frozen=True):
    """The whole way of messages to an ordered target. Each leg but the last one ends at a topic."""

    target: TargetSpec
    legs: tuple[Leg, ...]

    @property
    def routes(self) -> tuple[str, ...]:
        return tuple(leg.route.name for leg in self.legs)


def list_feeds(config: Config) -> dict[str, list[Feed]]:
    """Returns the ways to each target with a written order or a key that it overwrites. Those of partners are left out:
    they never wait for each other.
    """
    if not any(map(_is_ordered, config.targets.values())):
        return {}
    graph = RouteGraph(config.routes)
    feeds: list[Feed] = []
    for route in config.routes.values():
        is_subscriber = all("subscription" in source.traits for source in route.sources)
        is_start = bool(route.sources) and not (is_subscriber and graph.feeding([route.name]) != {route.name})
        if is_start and route.name not in config.rows:
            feeds += _follow(config, graph, route, (), set())
    return group_pairs((feed.target.name, feed) for feed in feeds)


def _is_ordered(target: TargetSpec) -> bool:
    return target.keeps_order and not target.only_reads and (has_written_order(target) or target.overwrites is not None)


def _follow(
    config: Config, graph: RouteGraph, route: RouteSpec, before: tuple[Leg, ...], seen: set[Visit]
) -> Iterator[Feed]:
    """Yields the feeds that go on in this route after the legs `before`."""
    for name, way in list_ways(config, route):
        is_waived = bool(way.guard) and config.routes[way.guard].is_unordered
        is_gathered = any(holds_messages(step) and not sorts_messages(step) for step in way.steps)
        if way.is_aside or is_waived or is_gathered:
            continue
        legs = (*before, Leg(route, way, name))
        if name in config.targets and _is_ordered(config.targets[name]):
            yield Feed(config.targets[name], legs)
        elif name.startswith(TOPIC_PREFIX):
            for subscriber in graph.subscribers(name.removeprefix(TOPIC_PREFIX)):
                visit = (subscriber, way.guard, _can_hold(config, legs[-1]))
                if visit not in seen and subscriber not in config.rows:
                    seen.add(visit)
                    yield from _follow(config, graph, config.routes[subscriber], legs, seen)


def find_topic_gaps(config: Config, feeds: Sequence[Feed], ordered: Container[str]) -> Iterator[OrderGap]:
    """Yields the routes in which a message can be held before a topic, and so be overtaken at the target of these
    feeds. The `ordered` routes have an order of their own, or have been asked for one.
    """
    for feed in feeds:
        for at, leg in enumerate(feed.legs[:-1]):
            rest = feed.legs[at:]
            is_sorted = any(sorts_messages(step) for later in rest[1:] for step in later.way.steps)
            is_blocking = all(blocks_at(later.route, feed.target) for later in rest)
            if leg.route.name in ordered or is_sorted or not is_blocking or not _can_hold(config, leg):
                continue
            fault = (
                f'route "{leg.route.name}": a later message can overtake one that is held before topic'
                f" {leg.end.removeprefix(TOPIC_PREFIX)}, in spite of the order of target {feed.target.name}"
            )
            key = _find_key(config, feed.target, rest)
            yield OrderGap(leg.route.name, feed.target, leg.way, key, fault, leg.route.place)


def _can_hold(config: Config, leg: Leg) -> bool:
    """Whether a readable message can be held on this leg before it is in a route with an order."""
    steps: Sequence[StepSpec] = leg.way.steps
    routes = [leg.route]
    if leg.way.guard:
        steps = [step for way in ways_of(leg.route, {}) if way.to.route for step in way.before]
    elif all(to.name != leg.end for to in leg.route.recipients):
        routes = RouteGraph(config.routes, ("handover",)).reached([leg.route.name])
    after_sorting = takewhile(lambda step: not sorts_messages(step), reversed(steps))
    can_fail = any(not (step.effect.has_codec or step.effect.body == "parts") for step in after_sorting)
    return can_fail or any(route.cases for route in routes)


def _find_key(config: Config, target: TargetSpec, legs: Sequence[Leg]) -> str | None:
    """Returns the template by which the first of these legs could keep the order of the target, if there is one."""
    first = legs[0]
    partition = config.topics.get(first.end.removeprefix(TOPIC_PREFIX), TopicSpec()).partition_by
    if partition is not None:
        return trace_key(config, partition, first.way.steps)
    key = target_key(target)
    if key is None or "source" in key:  # that is the source of the subscriber
        return None
    return trace_key(config, key, [*(step for leg in legs for step in leg.way.steps), *target.do])


def find_other_route(feeds: Sequence[Feed], route: str) -> str | None:
    """Returns a route whose messages take one of these feeds without beginning in `route`, or passing its order."""
    others = (feed for feed in feeds if route not in feed.routes and all(leg.way.guard != route for leg in feed.legs))
    return next((feed.routes[0] for feed in others), None)


def find_separate_orders(config: Config, feeds_of: Sequence[Sequence[Feed]]) -> dict[str, str]:
    """Returns the fault of each route whose own order makes messages wait where those of another route to the same
    target do not see them. `feeds_of` has the feeds of each target.
    """
    shared = [feeds for feeds in feeds_of if len({feed.routes for feed in feeds}) > 1]
    sharing: Container[str] = find_sharing_routes(config) if shared else ()
    faults = {}
    for feeds in shared:
        for feed in feeds:
            for leg in feed.legs:
                name = leg.way.guard
                if not name or not has_order(config.routes[name]) or (name in sharing and leg is feed.legs[-1]):
                    continue
                if not (has_written_order(feed.target) or _is_slow(leg.way)):
                    continue
                if other := find_other_route(feeds, name):
                    faults[name] = (
                        f'route "{name}": a message of route {other} can overtake one that waits for this order_by,'
                        f" in spite of the order of target {feed.target.name}"
                    )
    return faults


def _is_slow(way: OrderedPath) -> bool:
    """Whether a message is split or waits for a response on this way, which even a default order covers."""
    return way.wait is not None or any(step.effect.body == "parts" for step in way.steps)
