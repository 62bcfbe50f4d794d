"""Computes the key of a held row, so that a target that syncs a whole list does not treat the row as missing.

The key is known where the row goes to its target as it was read, or through one map whose fields for the key can be
computed alone.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from operator import itemgetter
from typing import Any, NamedTuple

from msgspec.structs import replace

from esb.config.map_fields import Computed, Each, MapEntry
from esb.config.maps.compiler import MapCompiler
from esb.config.model import Config
from esb.config.sections.part_keys import body_fields, is_streamed, reads_only_fields, steps_before_split
from esb.config.specs.components import StepSpec
from esb.config.specs.routes import RouteSpec
from esb.config.specs.targets import TargetSpec
from esb.config.ways import OUTSIDE_TO, targets_of, ways_of
from esb.expressions import Environment
from esb.plugin.component import ListKey


class HeldRowKey(NamedTuple):
    """Computes the key of a held row at a target that syncs a whole list, so that the target does not treat the row as
    missing.
    """

    find: Callable[[Mapping[str, Any]], Any]
    """Takes the variables of a row, and returns a tree with the fields of the key. Raises MessageError."""
    read: StepSpec | None
    """The route's read with only the `types` that the key needs, for a row that has failed in another type."""


def compile_held_row_keys(route: RouteSpec, config: Config, environment: Environment) -> dict[str, HeldRowKey]:
    """Compiles a HeldRowKey for each target whose key can be known, by the target's name."""
    row_keys: dict[str, HeldRowKey] = {}
    for target in targets_of(config, [route], without=OUTSIDE_TO):  # only `to` takes a whole list
        key = target.overwrites
        if not isinstance(key, ListKey) or not key.fields:
            continue
        match _changing_steps(route, target):
            case [[]]:
                row_keys[target.name] = HeldRowKey(itemgetter("body"), _read_for(route, key.fields))
            case [[step]] if step.effect.body == "mapped" and step.effect.map and not step.effect.map_each:
                spec = config.maps[step.effect.map]
                names = {name.lower() for name in key.fields}
                entries = tuple(
                    entry for entry in spec.entries if entry.role != "field" or entry.path[0].lower() in names
                )
                maps = {**config.maps, spec.name: replace(spec, entries=entries)}
                if step.condition is None:
                    find = MapCompiler(maps, environment).compile(spec.name).apply
                    row_keys[target.name] = HeldRowKey(find, _read_for(route, _fields_read_by(entries)))
    return row_keys


def _fields_read_by(entries: Sequence[MapEntry]) -> set[str] | None:
    """The fields of the row that these entries of a map read; None if they may read more."""
    code = "\n".join(entry.value.text for entry in entries if isinstance(entry.value, Computed))
    is_plain = reads_only_fields(code) and not any(isinstance(entry.value, Each) for entry in entries)
    return body_fields(code) if is_plain else None


def _read_for(route: RouteSpec, fields: Collection[str] | None) -> StepSpec | None:
    """Builds a more lenient variant of the read step before a split, whose `types` cover only these fields.

    Returns None if the step declares no other types, if the fields are unknown, or if the split is not streamed.
    """
    before = steps_before_split(route)
    if fields is None or not is_streamed(route):
        return None
    row_prefix = f"{route.do[len(before)].main_value}.".removeprefix("body.")

    def is_needed(path: str) -> bool:
        return any(f".{name.lower()}." in f".{path.removeprefix(row_prefix)}.".lower() for name in fields)

    read = with_fewer_types(before[-1], is_needed)
    return None if read.options == before[-1].options else read


def with_fewer_types(read: StepSpec, is_needed: Callable[[str], bool]) -> StepSpec:
    """Returns a copy of a read step whose `types` has only the paths that `is_needed` accepts."""
    options = read.options
    if not hasattr(options, "types"):
        return read

    def needed(types: Mapping[str, str]) -> dict[str, str]:
        return {path: types[path] for path in types if is_needed(path)}

    # In a padded row the wrong value may be the sign of a missing cell, which has shifted the key too.
    codec_options = {name: value for name, value in options.codec_options.items() if name != "short"}
    if "types" in codec_options:
        codec_options["types"] = needed(codec_options["types"])
    return replace(read, options=replace(options, types=needed(options.types), codec_options=codec_options))


def _changing_steps(route: RouteSpec, target: TargetSpec) -> list[list[StepSpec]]:
    """For each way from the split to the target, the steps that may change a row."""
    first = len(steps_before_split(route)) + 1
    ways = [way.steps[first:] for way in ways_of(route, {target.name: target}) if way.to.name == target.name]
    return [list(filter(_may_change_row, way)) for way in ways]


def _may_change_row(step: StepSpec) -> bool:
    return step.effect.body not in ("same", "written") or bool(step.effect.edits)
