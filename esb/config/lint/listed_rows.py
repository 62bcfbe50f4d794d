"""Finds a table that gets lists of rows on one way, and single rows on another.

A target keeps the order of each key, and all lists share one key. So a single row and a list can overtake each other.
"""

from __future__ import annotations

from collections.abc import Sequence

from esb.config.model import Config
from esb.config.sections.part_keys import has_order, part_size
from esb.config.specs.components import StepSpec
from esb.config.specs.routes import RouteSpec
from esb.config.toml.diagnostics import Diagnostics
from esb.config.ways import ways_of
from esb.groups import group_pairs


def check_listed_rows(config: Config, diagnostics: Diagnostics) -> None:
    """Reports W993 for each route that sends lists to a table which another route may send single rows to."""
    ways = (
        (to.name, (route, _gives_list(steps)))
        for route in config.routes.values()
        if part_size(route) == 1  # `check_row_parts` reports the others
        for to, _, steps in ways_of(route, config.targets)
    )
    for name, senders in group_pairs(ways).items():
        target = config.targets.get(name)
        if target is None or not callable(target.overwrites) or "whole lists" in target.traits:
            continue
        of_rows = [route for route, is_list in senders if not is_list]
        for route in (route for route, is_list in senders if is_list):
            if other := next((other for other in of_rows if not _share_order(route, other)), None):
                message = (
                    f'route "{route.name}": its lists and the single rows of route "{other.name}"'
                    f' can overtake each other at target "{name}"'
                )
                hint = f'split the lists, or write order_by = "all" and when_stuck = "skip" in [target.{name}]'
                diagnostics.warn(route.place, "W993", message, hint, key=True)


def _share_order(route: RouteSpec, other: RouteSpec) -> bool:
    return route is other and (has_order(route) or route.is_unordered)


def _gives_list(steps: Sequence[StepSpec]) -> bool:
    """Whether the steps show that the body after them is a list of rows."""
    for step in reversed(steps):
        effect = step.effect
        if effect.body == "read":
            return "rows" in step.codec_traits
        if effect.body == "mapped":
            return effect.map_each is not None
        if effect.body == "tree":
            return getattr(step.options, "into", "") == "list"
        if effect.body not in ("same", "written") or "body" in effect.sets:
            return False
    return False
