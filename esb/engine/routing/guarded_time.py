"""Finds out how late a message may be read, so that the guard for newer values still covers it."""

from __future__ import annotations

from collections.abc import Sequence

from esb.config.model import Config
from esb.config.sections.overwrites import find_overwritten
from esb.config.sections.part_keys import has_order, keeps_all_parts
from esb.config.sections.topics import retention_by_name
from esb.config.specs.routes import RouteSpec
from esb.config.specs.targets import TargetSpec
from esb.config.ways import steps_of
from esb.engine.store.outbox.record_keys import TargetRecords


def find_guarded_time(config: Config, routes: Sequence[RouteSpec], targets: Sequence[TargetSpec]) -> float:
    """Returns for how many seconds the store remembers the values that these routes have sent to these targets, so that
    a late message can be kept from overwriting them.

    It is 0 if the order counts at a place that this check does not cover.
    """
    is_all_ordered = any(map(has_order, routes))
    ordered = [target for target in targets if is_all_ordered or target.keeps_order]
    if not ordered or not all(_has_records(config, target) for target in ordered):
        return 0.0
    if any(_bypasses_guard(config, route) for route in routes):
        return 0.0
    retentions = retention_by_name(config)
    return min(float(min(retentions[route.name].body, retentions[route.name].journey)) for route in routes)


def _has_records(config: Config, target: TargetSpec) -> bool:
    """Whether a later value of a key replaces the earlier one at this target."""
    key = find_overwritten(config, target)
    return key is not None and TargetRecords(config, target, key).replaces


def _bypasses_guard(config: Config, route: RouteSpec) -> bool:
    """Whether a late message of the route could escape the check for newer values at its targets. That is so if the
    route mixes late and new messages, delays its deliveries, or forgets the parts that it has sent.
    """
    steps = steps_of(route, config.targets)
    return not keeps_all_parts(route) or any(
        step.component.stateful or step.effect.timing == "delays" for step in steps
    )
