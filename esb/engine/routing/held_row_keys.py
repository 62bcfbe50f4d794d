"""The key of a held row, so that a whole list does not take the row for missing. It is known where the row goes to its
target as it was read, or through one map whose fields for the key can be computed alone."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from operator import itemgetter
from typing import Any, NamedTuple

from msgspec.structs import replace

from esb.config.map_fields import Computed, Each, MapEntry
from esb.config.maps.compiler import MapCompiler
from esb.config.model import Config, RouteSpec, StepSpec, TargetSpec
from esb.config.sections.part_keys import body_fields, is_streamed, reads_only_fields, steps_before_split
from esb.config.ways import OUTSIDE_TO, targets_of, ways_of
from esb.expressions import Environment
from esb.plugin.component import ListKey


class HeldRowKey(NamedTuple):
    """`find` takes the variables of a row, and raises MessageError. `read` is the route's read with only the `types`
    that the key needs, for a row that has failed in another one."""

    find: Callable[[Mapping[str, Any]], Any]
    read: StepSpec | None


def compile_held_row_keys(route: RouteSpec, config: Config, environment: Environment) -> dict[str, HeldRowKey]:
    """By the name of each target whose key can be known."""
    found: dict[str, HeldRowKey] = {}
    for target in targets_of(config, [route], without=OUTSIDE_TO):  # only `to` takes a whole list
        if not isinstance(key := target.overwrites, ListKey) or not key.fields:
            continue
        match _changing_steps(route, target):
            case [[]]:
                found[target.name] = HeldRowKey(itemgetter("body"), _read_for(route, key.fields))
            case [[step]] if step.effect.body == "mapped" and step.effect.map and not step.effect.map_each:
                spec, names = config.maps[step.effect.map], {name.lower() for name in key.fields}
                entries = tuple(it for it in spec.entries if it.role != "field" or it.path[0].lower() in names)
                maps = {**config.maps, spec.name: replace(spec, entries=entries)}
                if step.condition is None:
                    find = MapCompiler(maps, environment).compile(spec.name).apply
                    found[target.name] = HeldRowKey(find, _read_for(route, _fields_read_by(entries)))
    return found


def _fields_read_by(entries: Sequence[MapEntry]) -> set[str] | None:
    """None if they may read more than these fields of the row."""
    code = "\n".join(it.value.text for it in entries if isinstance(it.value, Computed))
    is_plain = reads_only_fields(code) and not any(isinstance(it.value, Each) for it in entries)
    return body_fields(code) if is_plain else None


def _read_for(route: RouteSpec, fields: Collection[str] | None) -> StepSpec | None:
    """The read before the split with the `types` of only these fields; None if it has no others."""
    before = steps_before_split(route)
    if fields is None or not is_streamed(route):
        return None
    above = f"{route.do[len(before)].main_value}.".removeprefix("body.")

    def is_needed(path: str) -> bool:
        return any(f".{name.lower()}." in f".{path.removeprefix(above)}.".lower() for name in fields)

    read = with_fewer_types(before[-1], is_needed)
    return None if read.options == before[-1].options else read


def with_fewer_types(read: StepSpec, is_needed: Callable[[str], bool]) -> StepSpec:
    """A read with the `types` of only the needed paths."""
    if not hasattr(options := read.options, "types"):
        return read

    def needed(types: Mapping[str, str]) -> dict[str, str]:
        return {path: types[path] for path in types if is_needed(path)}

    # In a padded row the wrong value may be the sign of a missing cell, which has shifted the key too.
    of_codec = {
        name: needed(it) if name == "types" else it for name, it in options.codec_options.items() if name != "short"
    }
    return replace(read, options=replace(options, types=needed(options.types), codec_options=of_codec))


def _changing_steps(route: RouteSpec, target: TargetSpec) -> list[list[StepSpec]]:
    """For each way from the split to the target, the steps that may change a row."""
    first = len(steps_before_split(route)) + 1
    ways = [way.steps[first:] for way in ways_of(route, {target.name: target}) if way.to.name == target.name]
    return [[step for step in way if step.effect.body not in ("same", "written") or step.effect.edits] for way in ways]
