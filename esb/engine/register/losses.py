"""Finds the kinds of stored state that one configuration uses and the next one does not. Both are bound. Pure."""

from collections import Counter
from collections.abc import Collection, Iterator, Mapping
from typing import Final

from msgspec import Struct

from esb.config.model import Config
from esb.config.names.name_readers import find_name_readers
from esb.config.sections.part_keys import part_once, part_order
from esb.config.sections.topics import local_subscriptions
from esb.config.specs.components import SourceSpec
from esb.config.specs.routes import RouteSpec
from esb.config.specs.targets import TargetSpec
from esb.config.ways import ways_of
from esb.engine.register.matching import Register, RouteSources
from esb.engine.store.memory_kinds import MEMORY_KINDS
from esb.message.part_names import PartKind
from esb.message.source_names import source_name

Users = Mapping[str, Collection[str] | None]
"""The users of some of `MEMORY_KINDS`, as their counts name them. None stands for all users."""
ALL_MEMORY: Final[Users] = dict.fromkeys(MEMORY_KINDS)

_IF_RENAMED: Final = 'if it was renamed, write was = "{}" in {}'
_NOT_PASSED_ON: Final = "the source, step or key that used this memory is gone, and no other route takes it over"
_COMPUTED_KEY: Final = "this applies only if a key is computed from {}. If so, write the old name there as a text"
_OTHER_QUERY: Final = "if the changed query gives the newest records other content, they are sent again under new IDs"
_PARKED: Final = "messages that wait there keep the removed target {}, and can be held"
_MOVED_LATE: Final = "messages that wait there keep the target {} until they are moved, so later ones can overtake them"


class OrphanedState(Struct, frozen=True):
    """Names the stored state of a route or target that a change leaves without an owner, if the stores have any. `name`
    is the written name.
    """

    kind: PartKind
    stored: str
    name: str
    users: Users
    hint: str = ""
    sources: Collection[str] = ()
    subscriptions: Collection[str] = ()


def list_losses(before: Config, after: Config, moved: Collection[str] = ()) -> list[OrphanedState]:
    """Lists the stored state of routes and targets that `before` uses and `after` does not. One that this machine
    cannot run keeps its state, and so does a target whose deliveries are `moved`.
    """
    losses: list[OrphanedState] = []
    for name in before.routes:
        if name not in after.stopped_routes:
            losses += _list_of_route(before, after, name)
        if name in after.routes:
            losses += _list_groups_without_target(before, after, name, moved)
    for name in before.targets:
        is_made_by_bus = ":" in name
        if not is_made_by_bus and name not in moved and name not in after.absent_targets:
            losses += _list_of_target(before, after, name)
    return [*losses, *_list_of_changed_names(before, after)]


def _list_of_changed_names(before: Config, after: Config) -> Iterator[OrphanedState]:
    keyed = dict.fromkeys(("keys", "groups", "order", "newest values"))
    for (kind, stored), field in find_name_readers(before, after).items():
        yield OrphanedState(kind, stored, after.names.shown(kind, stored), keyed, _COMPUTED_KEY.format(field))


def list_unused(register: Register, config: Config) -> list[OrphanedState]:
    """Lists an `OrphanedState` for each route and target that has run earlier, but is not in the configuration. It
    serves a start that does not know the configuration before it.
    """
    losses = []
    for stored in sorted(register.routes.keys() - config.routes.keys() - config.stopped_routes.keys()):
        sources = [source_name(stored, number) for number in register.sources.get(stored, RouteSources()).numbers]
        name = register.routes[stored].name
        losses.append(
            OrphanedState("route", stored, name, ALL_MEMORY, _IF_RENAMED.format(name, "the new route"), sources)
        )
    for stored in sorted(register.targets.keys() - config.targets.keys() - config.absent_targets.keys()):
        name = register.targets[stored].name
        losses.append(OrphanedState("target", stored, name, ALL_MEMORY, _IF_RENAMED.format(name, "the new target")))
    return losses


def _list_of_route(before: Config, after: Config, route: str) -> Iterator[OrphanedState]:
    """Yields the stored state of one route that a change of the configuration leaves unused.

    That is all its state if it is removed, else that of its removed sources, steps and keys, and of changed queries.
    """
    subscriptions = _find_removed_subscriptions(before, after, before.routes[route])
    if route not in after.routes:
        name = before.names.shown("route", route)
        hint = _suggest_was("route", route, before, after)
        yield OrphanedState("route", route, name, ALL_MEMORY, hint, list(before.named_sources(route)), subscriptions)
        return
    name = after.names.shown("route", route)
    staying = _list_users(after, route)
    gone = {memory: users - staying[memory] for memory, users in _list_users(before, route).items()}
    lost = {memory: users for memory, users in gone.items() if users}
    if lost or subscriptions:
        yield OrphanedState("route", route, name, lost, _NOT_PASSED_ON, gone["positions"], subscriptions)
    old = before.named_sources(route)
    changed = [key for key, new in after.named_sources(route).items() if _query_of(old.get(key, new)) != _query_of(new)]
    if changed:
        yield OrphanedState("route", route, name, {"source IDs": changed}, _OTHER_QUERY)


def _list_groups_without_target(
    before: Config, after: Config, route: str, moved: Collection[str]
) -> Iterator[OrphanedState]:
    """Yields an `OrphanedState` for each removed target that messages in the route's open aggregation groups may still
    go to. A message leaves its group with the configuration that accepted it.
    """
    steps = set(_name_stateful_steps(before.routes[route]))
    if not steps:
        return
    removed = before.targets.keys() - after.targets.keys() - after.absent_targets.keys()
    recipients = {way.to.name for way in ways_of(before.routes[route], before.targets)}
    for target in sorted(removed & recipients):
        effect = _MOVED_LATE if target in moved else _PARKED
        hint = effect.format(before.names.shown("target", target))
        yield OrphanedState("route", route, after.names.shown("route", route), {"groups": steps}, hint)


def _list_of_target(before: Config, after: Config, target: str) -> Iterator[OrphanedState]:
    if target not in after.targets:
        name = before.names.shown("target", target)
        yield OrphanedState("target", target, name, ALL_MEMORY, _suggest_was("target", target, before, after))
    elif before.targets[target].keeps_order and not after.targets[target].keeps_order:
        name = after.names.shown("target", target)
        yield OrphanedState("target", target, name, {"order": None}, "new deliveries can overtake those that wait")


def _find_removed_subscriptions(before: Config, after: Config, route: RouteSpec) -> set[str]:
    if not any(source.name for source in route.sources):
        return set()
    own = {str(source.name) for owner, source in local_subscriptions(before) if owner is route}
    return own - {str(source.name) for _, source in local_subscriptions(after)}


def _list_users(config: Config, name: str) -> dict[str, set[str]]:
    """Lists the names under which a route keeps state in the store, for each kind such as positions or keys.

    They are the names of its sources, key scopes, stateful steps or `order_by` queues.
    """
    route = config.routes[name]
    sources = set(config.named_sources(name))
    keys = {name: route.once or any(source.once for source in route.sources), f"{name}/part": part_once(route)}
    lines = {name: route.order_by, f"{name} part": part_order(route)}
    return {
        "positions": sources,
        "source IDs": sources,
        "keys": {scope for scope, key in keys.items() if key},
        "groups": set(_name_stateful_steps(route)),
        "order": {line for line, key in lines.items() if key},
    }


def _name_stateful_steps(route: RouteSpec) -> Iterator[str]:
    """Yields the names under which the store has the route's stateful steps, as `CompiledRoute.step_name` gives
    them.
    """
    for name, count in Counter(step.component.name for step in route.do if step.component.stateful).items():
        yield name
        yield from (f"{name} {number}" for number in range(2, count + 1))


def _query_of(source: SourceSpec) -> object:
    """Returns the query whose change would leave a source's stored message ids useless, or None if it has none.

    That concerns a source that reads its newest records again, and recognises them by their content.
    """
    if not source.rereads:
        return None
    if "http" in source.traits:
        return str(source.main_value).partition("?")[2] or None
    growing = getattr(source.options, "growing", None)
    is_known_by_key = getattr(source.options, "key", None) == growing
    return None if is_known_by_key else getattr(source.options, "query", None)


def _suggest_was(kind: PartKind, stored: str, before: Config, after: Config) -> str:
    """Returns the hint to write `was` if a removed route or target may have been renamed, else "". It names the new one
    with the same address, or the only new one.
    """
    old = _parts_of(kind, before)
    new = [spec for name, spec in _parts_of(kind, after).items() if name not in old and spec.was is None]
    candidates = [spec for spec in new if _addresses_of(spec) & _addresses_of(old[stored])] or new
    if not candidates:
        return ""
    section = f"the new {kind}" if candidates[1:] else f"[{kind}.{after.names.shown(kind, candidates[0].name)}]"
    return _IF_RENAMED.format(before.names.shown(kind, stored), section)


def _parts_of(kind: PartKind, config: Config) -> Mapping[str, RouteSpec | TargetSpec]:
    if kind == "route":
        return config.routes
    return {name: spec for name, spec in config.targets.items() if ":" not in name}


def _addresses_of(spec: RouteSpec | TargetSpec) -> set[str]:
    if isinstance(spec, RouteSpec):
        return {source.marks.address for source in spec.sources}
    return {f"{spec.component.name} {spec.main_value}"}
