"""Decides for each target what follows a lost response, from its own keys and from `[defaults]`."""

from collections.abc import Iterator
from typing import Any, Final

from msgspec.structs import replace

from esb.config.model import Config
from esb.config.reading_routes import passes_on
from esb.config.specs.targets import ParkedWrites, TargetSpec
from esb.config.toml.keys import struct_keys
from esb.config.ways import used_targets
from esb.config.writes import target_may_change
from esb.plugin.component import Component

_BAD_GATEWAYS: Final = frozenset({502, 520})
"""A gateway has got no valid response (RFC 9110, 15.6.3), as when its server ends after the work. Cloudflare says that
with 520."""


def with_repeat_rules(config: Config) -> Config:
    """Returns the configuration in which each target has the answer of `[defaults]` that it needs, and knows which of
    its writes are parked after an unknown outcome.
    """
    defaults = config.defaults
    targets = dict(config.targets)
    if (defaults.id_header, defaults.ask_first, defaults.safe_to_repeat) != (None, None, None):
        targets |= {target.name: _with_default(config, target) for target in find_unanswered(config)}
    answered = replace(config, targets=targets)
    parking = {name: replace(target, parks=_find_parked(answered, target)) for name, target in targets.items()}
    return replace(config, targets=parking)


def find_unanswered(config: Config) -> Iterator[TargetSpec]:
    """Yields the targets that may get a write twice, and whose keys do not say whether that is acceptable.

    A target gets no such write if it is only named in `like`, or if each step declares its request safe to repeat.
    """
    harmless = (used_targets(config) | config.lending_targets) - used_targets(config, with_promises=False)
    for target in config.targets.values():
        if target.name in harmless or _has_answer(config, target) or passes_on(config, target.name):
            continue
        if not _recognises_repeats(target):
            yield target


def is_repeat_harmless(component: Component[Any], options: Any) -> bool:
    """Whether a target with these options makes sure that a repeated delivery has no further effect."""
    declared = component.safe_to_repeat
    return component.idempotent == "yes" or (declared is not None and declared(options))


def takes_id_header(component: Component[Any]) -> bool:
    """Whether a target sends the delivery id in the header that `id_header` names."""
    return component.idempotent == "by id" and "headers" in struct_keys(component.options)


def find_unsure_statuses(config: Config, target: TargetSpec) -> frozenset[int]:
    """Returns the HTTP statuses that usually lead to a retry, but are an unknown outcome where this target parks.

    There are none for requests that are safe to repeat. A status in `classes` keeps its meaning.
    """
    receivers = config.find_targets(target.members) or [target]
    if not target.parks and all(receiver.is_safe_to_repeat for receiver in receivers):
        return frozenset()
    classified = {status for receiver in receivers for status in receiver.option("classes") or ()}
    return frozenset(status for status in _BAD_GATEWAYS if str(status) not in classified)


def _recognises_repeats(target: TargetSpec) -> bool:
    """Whether a repeated delivery is known to have no further effect.

    An id that is merely sent proves nothing, but with `id_header` the user states that the receiver honours it. In a
    bulk request the id names the document.
    """
    is_bulk = target.batch is not None and target.batch.form == "bulk"
    has_id_header = target.id_header is not None and takes_id_header(target.component)
    return is_bulk or has_id_header or is_repeat_harmless(target.component, target.options)


def _has_answer(config: Config, target: TargetSpec) -> bool:
    """Whether a key of the target or of its retry policy says what follows an unknown outcome."""
    has_key = target.safe_to_repeat is not None or target.ask_first is not None
    return has_key or target.only_reads or target.retry not in config.retry or _states_unknown(config, target)


def _states_unknown(config: Config, target: TargetSpec) -> bool:
    """Whether `unknown` is written in the retry policy of a target."""
    return target.retry in config.retry and "unknown" in config.raw_section("retry", target.retry)


def _with_default(config: Config, target: TargetSpec) -> TargetSpec:
    """Gives a target the first answer of `[defaults]` that it can use.

    `safe_to_repeat = true` there leaves the decision to the retry policy, because that of a route may park. A default
    header says nothing about the consumers behind a broker.
    """
    defaults = config.defaults
    if defaults.id_header is not None and takes_id_header(target.component) and "broker" not in target.traits:
        return replace(target, id_header=defaults.id_header)
    question = defaults.ask_first
    is_member = any(target.name in group.members for group in config.targets.values())
    if question is not None and question.target != target.name and not is_member:
        written = config.source_map.require_location(("defaults", "ask_first"))
        config.source_map.add((*target.place, "ask_first"), *written)
        return replace(target, ask_first=question)
    return replace(target, safe_to_repeat=False) if defaults.safe_to_repeat is False else target


def _find_parked(config: Config, target: TargetSpec) -> ParkedWrites:
    """Returns which deliveries of a target are parked after an unknown outcome, whatever the retry policy says."""
    if passes_on(config, target.name):
        return "" if _allows_forwarded_repeats(config, target) else "POST and PATCH"
    if target.safe_to_repeat or not target_may_change(config, target.name):
        return ""
    parts = [target, *config.find_targets(target.members)]
    return "all" if any(part.safe_to_repeat is False for part in parts) else ""


def _allows_forwarded_repeats(config: Config, target: TargetSpec) -> bool:
    """Whether a target's own section allows a forwarded POST or PATCH to be repeated (RFC 9110, 9.2.2).

    An inherited key does not count, because it would vouch for every path of a backend.
    """
    if target.is_safe_to_repeat or target.ask_first is not None:
        return True
    if target.safe_to_repeat is False:
        return False
    if any(_has_own_key(config, target, key) for key in ("id_header", "share_ids")):
        return True
    if _states_unknown(config, target) and _has_own_key(config, target, "retry"):
        return config.retry[target.retry].unknown.as_ == "transient"
    members = config.find_targets(target.members)
    return bool(members) and all(_allows_forwarded_repeats(config, member) for member in members)


def _has_own_key(config: Config, target: TargetSpec, key: str) -> bool:
    """Whether a key is set in the target's own section, and not inherited."""
    place = (*target.place, key)
    value = config.raw_section("target", target.name).get(key)
    return bool(value) and config.source_map.require_location(place).path[-len(place) :] == place
