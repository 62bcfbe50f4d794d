"""Finds the forwarded HTTP requests that `strict` forbids to retry after an unknown outcome (RFC 9110, 9.2.2)."""

from __future__ import annotations

from esb.config.model import Config
from esb.config.reading_routes import passes_on
from esb.config.specs.targets import TargetSpec
from esb.config.tools.affected_routes import routes_by_target


def find_unrepeated(config: Config) -> dict[str, frozenset[str]]:
    """Returns for each target that forwards HTTP requests the strict routes whose POST or PATCH is parked after an
    unknown outcome, whatever the retry policy says.
    """
    strict = {route.name for route in config.routes.values() if route.strict}
    passing = [target for target in config.targets.values() if passes_on(config, target.name)]
    if not strict or not passing:
        return {}
    senders = routes_by_target(config)
    names = [target.name for target in passing if not _asks_for_repeats(config, target)]
    return {name: senders[name] & strict for name in names if not strict.isdisjoint(senders.get(name, ()))}


def list_unrepeated_targets(config: Config) -> set[str]:
    """The targets for which every route parks a forwarded POST or PATCH after an unknown outcome, instead of repeating
    it.
    """
    unrepeated = find_unrepeated(config)
    senders = routes_by_target(config) if unrepeated else {}
    return {name for name, routes in unrepeated.items() if routes == senders[name]}


def _asks_for_repeats(config: Config, target: TargetSpec) -> bool:
    """Whether a target's own section allows a request to be repeated after an unknown outcome. An inherited key does
    not count, because it would vouch for every path of a backend.
    """
    if target.is_safe_to_repeat or target.ask_first is not None:
        return True
    if any(_has_own_key(config, target, key) for key in ("id_header", "share_ids")):
        return True
    policy = config.retry.get(target.retry)
    is_stated = policy is not None and config.source_map.has(("retry", target.retry, "unknown"))
    if is_stated and _has_own_key(config, target, "retry"):
        return config.retry[target.retry].unknown.as_ == "transient"
    members = config.find_targets(target.members)
    return bool(members) and all(_asks_for_repeats(config, member) for member in members)


def _has_own_key(config: Config, target: TargetSpec, key: str) -> bool:
    """Whether a key is set in the target's own section, and not inherited."""
    place = (*target.place, key)
    value = config.raw_section("target", target.name).get(key)
    return bool(value) and config.source_map.require_location(place).path[-len(place) :] == place
