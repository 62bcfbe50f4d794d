"""Checks the expressions of every map, with the variables that each of its uses gives it."""

import re
from collections.abc import Mapping
from typing import Final

from esb.config.map_fields import Computed, Each, Fixed, MapEntry, MapSpec, expressions_of, item_variables
from esb.config.model import Config
from esb.config.sections.expressions import MESSAGE_VARIABLES, ExpressionChecker, Scope
from esb.config.sections.unavailable import each_of_step, used_maps
from esb.config.specs.components import Place, StepSpec
from esb.config.specs.targets import TargetSpec
from esb.config.toml.diagnostics import Diagnostics, message_prefix, suggest_name
from esb.config.ways import steps_of_config
from esb.expressions import ExpressionProgram
from esb.expressions.syntax.syntax_tree import Name
from esb.expressions.values import type_name

Named = Mapping[str, str]
"""The types of the named values that an expression can use."""
_BARE_UUID: Final = re.compile(r"(?<![\w.:])uuid\(\s*\)")


class MapChecker:
    """Checks the expressions of each map, going from the steps that use maps into the nested maps. `has_own_uuid` says
    that a plugin replaces `uuid()`.
    """

    def __init__(
        self, config: Config, diagnostics: Diagnostics, expressions: ExpressionChecker, *, has_own_uuid: bool
    ) -> None:
        self._config = config
        self._diagnostics = diagnostics
        self._expressions = expressions
        self._has_own_uuid = has_own_uuid
        self._checked: set[tuple[str, Scope, frozenset[tuple[str, str]]]] = set()

    def check(self) -> None:
        """Checks all maps. One that no step reaches may use `item`."""
        config = self._config
        steps = steps_of_config(config)
        callers: list[StepSpec | TargetSpec] = [*steps, *config.targets.values()]
        for step in steps:
            if (each := each_of_step(step)) is not None:
                self._check_each(each, "message", {})
            elif step.effect.map is not None:
                self._check_map(step.effect.map, "message", {})
        for name in (name for spec in callers for name in spec.request_maps):
            self._check_map(name, "message", {})
        inner = {name for spec in config.maps.values() for name in spec.inner_maps}
        for name in sorted(config.maps, key=lambda name: name in inner):
            if not any(name == checked for checked, *_ in self._checked):
                self._check_map(name, "item", item_variables(is_grouped=True))

    def _check_map(self, name: str, scope: Scope, named: Named) -> None:
        spec = self._config.maps.get(name)
        key = (name, scope, frozenset(named.items()))
        if spec is None or key in self._checked:
            return
        self._checked.add(key)
        for entry in spec.entries:
            kind = self._check_entry(entry, scope, named)
            if entry.role == "let":
                self._check_name(entry, spec)
                named = {**named, entry.path[0]: kind}
        if not self._has_own_uuid:
            self._warn_of_equal_uuids(spec, scope)

    def _check_entry(self, entry: MapEntry, scope: Scope, named: Named) -> str:
        """Checks one entry of a map, and returns the type of its value."""
        value = entry.value
        if isinstance(value, Fixed):
            if isinstance(value.value, str):
                self._expressions.check_constant_text(value.value, value.place[:-1], scope, named)
            return type_name(value.value)
        if isinstance(value, Each):
            self._check_each(value, scope, named)
            if value.map not in self._config.maps:
                message = f'{message_prefix(value.place)}no map named "{value.map}"'
                self._diagnostics.add(
                    value.place, "E207", message, suggest_name(value.map, self._config.named_maps), offset=0
                )
            return "list"
        program = self._check_expression(value, scope, named)
        if entry.role == "copy" and program is not None and program.type not in ("map", "dyn", "optional_type"):
            message = (
                f'{message_prefix(value.place)}"..." copies the fields of an object, but this value is not an object'
            )
            self._diagnostics.add(value.place, "E224", message, "give the value a field of its own")
        return "dyn" if program is None else program.named_type

    def _check_each(self, each: Each, scope: Scope, named: Named) -> None:
        self._check_expression(each.items, scope, named)
        for key in each.by:
            self._check_expression(key, "item", {**named, **item_variables(is_grouped=False)})
        self._check_map(each.map, "item", {**named, **item_variables(is_grouped=bool(each.by))})

    def _check_expression(self, value: Computed, scope: Scope, named: Named) -> ExpressionProgram | None:
        self._expressions.check(value.text, value.place, template=False, scope=scope, named=named)
        return self._expressions.parse_expression(value.text, scope, named)

    def _check_name(self, entry: MapEntry, spec: MapSpec) -> None:
        """Reports a named value that hides a variable or that nothing uses."""
        name = entry.path[0]
        place = _place_of(entry)
        program = self._expressions.parse_expression(name, "item", {name: "dyn"})
        if name in MESSAGE_VARIABLES or name == "item" or program is None or not isinstance(program.tree, Name):
            message = (
                f"{message_prefix(place)}the name {name} is reserved, because it has a meaning in every expression"
            )
            self._diagnostics.add(place, "E174", message, "choose another name", key=True)
            return
        maps = self._config.maps
        own = expressions_of(entry.value)
        reached = (maps[str(found[1])] for found in used_maps(spec.name, maps, set()))
        word = re.compile(rf"(?<![\w.]){name}\b")
        if not any(word.search(one.text) for inner in reached for one in inner.expressions if one not in own):
            hint = f"""remove it, or write '["let {name}"]' for a field with this name"""
            self._diagnostics.warn(place, "W432", f"{message_prefix(place)}nothing uses {name}", hint, key=True)

    def _warn_of_equal_uuids(self, spec: MapSpec, scope: Scope) -> None:
        """Warns where `uuid()` is meant to give several values: in a map for items, or in a second field."""
        places = [value.place for value in spec.expressions for _ in _BARE_UUID.findall(value.text)]
        repeated = places if scope == "item" else places[1:]
        for here in repeated:
            hint = "write uuid(item.id) with a field that differs" if scope == "item" else 'write uuid("a name")'
            self._diagnostics.block(
                here,
                "W770",
                f"{message_prefix(here)}uuid() has one value for a message, so all these fields get the same ID",
                hint,
                waive_if="the IDs are meant to be equal",
            )


def _place_of(entry: MapEntry) -> Place:
    """Returns the place of the key `let NAME` of this map entry in the configuration."""
    place = entry.value.place
    return place if str(place[-1]).startswith("let ") else place[:-1]
