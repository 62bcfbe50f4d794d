"""The key of a row that a step has refused, so that a whole list does not take the row for missing. It is known where
the row goes to its target as it was read, or through one map whose fields for the key can be computed alone."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from operator import itemgetter
from typing import Any

from msgspec.structs import replace

from esb.config.maps.compiler import MapCompiler
from esb.config.model import Config, RouteSpec, StepSpec, TargetSpec
from esb.config.sections.part_keys import steps_before_split
from esb.expressions import Environment
from esb.plugin.component import ListKey

FindFields = Callable[[Mapping[str, Any]], Any]
"""Takes the variables of a row. Raises MessageError."""


def compile_held_row_keys(route: RouteSpec, config: Config, environment: Environment) -> dict[str, FindFields]:
    """By the name of each target whose key can be known."""
    found: dict[str, FindFields] = {}
    for target in (config.targets[to.name] for to in route.recipients if to.name in config.targets):
        if not isinstance(key := target.overwrites, ListKey) or not key.fields:
            continue
        match _changing_steps(route, target):
            case [[]]:
                found[target.name] = itemgetter("body")
            case [[step]] if step.effect.body == "mapped" and step.effect.map and not step.effect.map_each:
                spec, names = config.maps[step.effect.map], {name.lower() for name in key.fields}
                entries = (it for it in spec.entries if it.role != "field" or it.path[0].lower() in names)
                maps = {**config.maps, spec.name: replace(spec, entries=tuple(entries))}
                if step.condition is None:
                    found[target.name] = MapCompiler(maps, environment).compile(spec.name).apply
    return found


def _changing_steps(route: RouteSpec, target: TargetSpec) -> list[list[StepSpec]]:
    """For each way from the split to the target, the steps that may change a row."""
    shared = route.do[len(steps_before_split(route)) + 1 :]
    branches = [((), route.to), *((case.do, case.to) for case in route.cases)]
    ways = [
        (*shared, *steps, *to.do, *target.do) for steps, all_to in branches for to in all_to if to.name == target.name
    ]
    return [[step for step in way if step.effect.body not in ("same", "written") or step.effect.edits] for way in ways]
