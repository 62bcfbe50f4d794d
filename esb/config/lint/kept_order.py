"""Lets a route keep the order of a key by itself, where it would otherwise end the order of its source or target."""

import re
from collections.abc import Sequence
from itertools import takewhile
from typing import Final

from msgspec.structs import replace

from esb.config.lint.order_gaps import OrderGap, find_gaps, waits_for_nodes, written_keys
from esb.config.model import Config
from esb.config.route_graph import DETACHED_EDGES, RouteGraph
from esb.config.sections.part_keys import find_split, has_order
from esb.config.sections.stateful import runs_from_store
from esb.config.specs.components import StepSpec
from esb.config.specs.routes import AwaitedWork, RouteSpec
from esb.config.specs.targets import TargetSpec
from esb.config.ways import steps_of
from esb.groups import group_pairs
from esb.plugin.option_types import Template

_PLACEHOLDER: Final = re.compile(r"\{([^{}]+)\}")
_PLAIN_FIELD: Final = re.compile(r"""\s*(?:body|header|source)(?:\.\??\w+|\[(?:\d+|"[^"]+"|'[^']+')\])+\s*""")


def with_kept_orders(config: Config) -> Config:
    """Returns the configuration in which each route has the `order_by` that esb can compute for it.

    Call it after the checks, which are about the lines that a person has written.
    """
    routes = dict(config.routes)
    for name, gaps in group_pairs((gap.route, gap) for gap in find_gaps(config)).items():
        key = find_kept_key(config, routes[name], gaps)
        if key is not None:
            routes[name] = _with_order(config, routes[name], key, gaps)
    return replace(config, routes=routes)


def find_kept_key(config: Config, route: RouteSpec, gaps: Sequence[OrderGap]) -> str | None:
    """Returns the key whose order closes all gaps of a route, or None if a person must choose one.

    It is never one key for all messages, and never a calculation, which might fail for a message to another target.
    """
    key = gaps[0].key
    if key is None or any(gap.key != key for gap in gaps) or not _can_keep_order(config, route, gaps):
        return None
    if _is_relayed(route, key):
        return key
    fields = _PLACEHOLDER.findall(key)
    if not fields or not all(map(_PLAIN_FIELD.fullmatch, fields)):
        return None
    first_steps = takewhile(lambda step: step.effect.is_leading, route.do)
    is_read = find_split(route) is not None or any(step.effect.body == "read" for step in first_steps)
    return key if is_read or "body" not in key else None


def _is_relayed(route: RouteSpec, key: str) -> bool:
    """Whether this is the message key that a source of the route gives, and that a broker's target passes on."""
    return any(
        source.component.key and key == f"{{{source.component.key(source.options)}}}" for source in route.sources
    )


def _can_keep_order(config: Config, route: RouteSpec, gaps: Sequence[OrderGap]) -> bool:
    """Whether an `order_by` of the route would hold up to the targets, and change nothing but the order."""
    if has_order(route) or route.is_unordered:
        return False
    if waits_for_nodes(config, route, [gap.target.name for gap in gaps]):  # the nodes would stop asking each other
        return False
    if any("unstored" in source.traits for source in route.sources):
        return False
    graph = RouteGraph(config.routes, without=DETACHED_EDGES)
    if any(route.name in graph.following(name) for name in config.routes):
        return False
    split = find_split(route)
    if split is not None and not _orders_parts(route):
        return False
    later = (step for here in graph.reached([route.name]) for step in steps_of(here, config.targets))
    return not any(_ends_turns(step) for step in later if step is not split)


def _ends_turns(step: StepSpec) -> bool:
    """Whether the order of a route ends at this step, or would let the delays of its messages add up."""
    return step.component.stateful or step.effect.body == "parts" or step.effect.timing == "delays"


def _orders_parts(route: RouteSpec) -> bool:
    """Whether the route's split can order its parts, without making whole messages wait for each other."""
    first = next(filter(runs_from_store, route.do))
    return first is find_split(route) and first.condition is None and getattr(first.options, "order_by", "") is None


def _find_awaited(gaps: Sequence[OrderGap]) -> AwaitedWork:
    """Returns which work of a message the next message of its key must wait for.

    It is the least that closes these gaps, so that a fault at one target stalls no other.
    """
    if not all(gap.target.keeps_order for gap in gaps):
        return "all"
    return "keyed" if any(gap.is_shared for gap in gaps) else "plan"


def as_route_key(key: str, targets: Sequence[TargetSpec]) -> str:
    """Returns the template by which a route computes the order key of these targets."""
    if any(callable(target.overwrites) for target in targets):  # such a target also takes a list of rows
        return _PLACEHOLDER.sub(r'{type(body) == map ? default(\1, "") : "list"}', key)
    return key


def _with_order(config: Config, route: RouteSpec, key: str, gaps: Sequence[OrderGap]) -> RouteSpec:
    """Returns the route with this order key. A stuck message is skipped if its targets skip one too."""
    key = as_route_key(key, [gap.target for gap in gaps])
    route = replace(route, has_kept_order=True, order_awaits=_find_awaited(gaps))
    is_written = "when_stuck" in written_keys(config, route.place)
    if not is_written and all(gap.target.when_stuck == "skip" for gap in gaps):
        route = replace(route, when_stuck="skip")
    split = find_split(route)
    if split is None:
        return replace(route, order_by=Template(key))
    ordered = replace(split, options=replace(split.options, order_by=Template(key)))
    return replace(route, do=tuple(ordered if step is split else step for step in route.do))
