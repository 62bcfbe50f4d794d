"""Decides which worker of one machine must get a message, so that messages which depend on each other meet in one
store."""

from __future__ import annotations

import hashlib
from collections.abc import Iterator, Mapping

from esb.config.model import Config, RouteSpec, TargetSpec, TopicSpec
from esb.config.route_graph import DIRECT_EDGES, RouteGraph
from esb.config.sections.callable_routes import has_answers_step
from esb.config.sections.part_keys import part_once
from esb.config.sections.stateful import is_stateful
from esb.config.sections.unavailable import steps_before_delivery
from esb.plugin.interfaces import Incoming
from esb.plugin.remote_steps import requested_route


def key_owner(key: str, count: int) -> int:
    """The worker out of `count` that owns this key: the same for every caller. Few keys move when the count changes
    (rendezvous hashing)."""
    return max(range(1, count + 1), key=lambda number: hashlib.sha256(f"{number} {key}".encode()).digest())


def source_message_owner(source_id: str, count: int) -> int:
    """The worker out of `count` that handles the message with this source message id."""
    return int.from_bytes(hashlib.sha256(source_id.encode()).digest()[:8], "big") % count + 1


class Ownership:
    """The owner of each message among `count` workers.

    Some resources must be handled by one worker: ordered targets and topics, the line to a device, the state that steps
    keep between messages, and the idempotency keys of routes that other routes send to. Routes that lead to the same
    resource form a group, and each group has one owner. Other messages are distributed by their idempotency key.
    Messages without a key that their source may read again are distributed by their source message id, so that the same
    worker recognises the repeat. Messages with a position stay where they are read, and a repeat is looked up in the
    other stores (`other_positions.py`).
    """

    def __init__(self, config: Config, count: int) -> None:
        self._count = count
        self.apply(config)

    def apply(self, config: Config) -> None:
        """Computes the owners for this configuration."""
        self._with_idempotency_key = {name for name, route in config.routes.items() if route.once is not None}
        self.group_owners = {
            route: key_owner(f"group {group}", self._count) for route, group in group_routes(config).items()
        }

    def is_planned_first(self, route: str) -> bool:
        """Whether the owner of a route's messages is known only after the receiving worker has planned them."""
        return route in self._with_idempotency_key and route not in self.group_owners

    def owner_before_planning(self, route: str, message: Incoming) -> int | None:
        """The owner of a message. None when it is not known before planning, or when any worker will do."""
        if route in self.group_owners:
            return self.group_owners[route]
        return None if self.is_planned_first(route) else self._by_key(route, message, message.once)

    def owner_after_planning(self, route: str, message: Incoming, key: str | None) -> int | None:
        """The owner of a planned message, given its idempotency key."""
        return self._by_key(route, message, key) if self.is_planned_first(route) else None

    def owner_of_key(self, route: str, caller: str, key: str) -> int:
        """The owner of an idempotency key in a route that belongs to no group."""
        return key_owner(f"once {route} {caller} {key}", self._count)

    def _by_key(self, route: str, message: Incoming, key: str | None) -> int | None:
        if key is not None:
            return self.owner_of_key(route, message.caller, key)
        if message.source_id is None or message.position is not None:
            return None
        return source_message_owner(message.source_id, self._count)


def group_routes(config: Config) -> Mapping[str, str]:
    """The group of each route that shares a resource with others, by route name."""
    resources = {name: set(_shared_resources(config, route)) for name, route in config.routes.items()}
    for name in {thing for things in resources.values() for thing in things if thing.startswith("route ")}:
        resources[name.removeprefix("route ")].add(name)
    groups_by_route: dict[str, str] = {}
    ungrouped = {name: things for name, things in resources.items() if things}
    while ungrouped:
        first, shared = ungrouped.popitem()
        members = {first}
        while joined := {name for name, things in ungrouped.items() if things & shared}:
            members |= joined
            shared = shared.union(*(ungrouped.pop(name) for name in joined))
        groups_by_route |= dict.fromkeys(members, min(shared))
    return groups_by_route


def _shared_resources(config: Config, route: RouteSpec) -> Iterator[str]:
    """The ordered targets and topics that a route's messages may reach, and the routes with idempotency keys or state
    that they may enter. With a broker the state has an owner for each key instead."""
    graph, is_embedded = RouteGraph(config.routes, DIRECT_EDGES), config.bus.broker == "embedded"
    if is_embedded and (_needs_one_store(route) or _splits_files(route)):
        yield f"route {route.name}"
    yield from (f"route {name}" for name in _awaited_routes(config, route))
    yield from (f"line {source.main_value}" for source in route.sources if "line" in source.traits)
    for here in graph.reached([route.name]):
        yield from (f"line {target.main_value}" for target in _reached(config, here) if "line" in target.traits)
        for to in here.recipients:
            if to.topic is not None and config.topics.get(to.topic, TopicSpec()).partition_by is not None:
                yield f"topic {to.topic}"
            target = config.targets.get(to.target or "")
            if target is not None and target.order_by is not None:
                yield f"target {target.name}"
        for following in (config.routes[name] for name in graph.following(here.name)):
            if following.once is not None or (is_embedded and _needs_one_store(following)):
                yield f"route {following.name}"
            yield from (f"route {name}" for name in _awaited_routes(config, following))


def _reached(config: Config, route: RouteSpec) -> Iterator[TargetSpec]:
    """The targets that get messages or requests of this route, with the members of groups."""
    names = [to.target or "" for to in route.recipients]
    names += [
        name for step in steps_before_delivery(route, config.targets) for name in (*step.target_names, *step.callees)
    ]
    for target in (config.targets[name] for name in names if name in config.targets):
        yield target
        yield from (config.targets[name] for name in target.members if name in config.targets)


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
        if name in config.routes and has_answers_step(steps_before_delivery(config.routes[name], config.targets)):
            yield name
