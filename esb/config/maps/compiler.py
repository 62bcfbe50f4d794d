"""Compiles the maps of a configuration. A map is compiled once for each set of named values that it can see."""

from collections.abc import Callable, Mapping
from functools import cache, partial
from typing import Any

from msgspec.structs import replace

from esb.config.map_fields import Computed, Each, Fixed, MapEntry, MapSpec, item_variables
from esb.config.maps.mapping import CompiledMap, InnerMap, MappedField, MappedList
from esb.errors import OptionError
from esb.expressions import Environment
from esb.expressions.generation.repetition_codegen import item_path_of
from esb.expressions.null_fields import NullableField
from esb.expressions.selectors import EVERY
from esb.expressions.values import type_name
from esb.message.trees.item_scope import ONE_ITEM
from esb.plugin.option_types import RequestMap


class MapCompiler:
    """Compiles and caches the maps of a configuration. Its methods raise ExpressionProblems, and OptionError for an
    unknown map.
    """

    def __init__(self, specs: Mapping[str, MapSpec], environment: Environment) -> None:
        self._specs = specs
        self._environment = environment
        self._maps: dict[tuple[str, bool, frozenset[tuple[str, str]]], CompiledMap] = {}

    def compile(self, name: str) -> CompiledMap:
        """Compiles the map with this name, to be applied to a whole body."""
        return self._compile(name, {}, {}, is_for_items=False)

    def compile_list(self, each: Each) -> MappedList:
        """Compiles an `each`: a map that is applied to every item of a list in the body."""
        self._spec(each.map)
        field = self._compile_entry(MapEntry("field", (MappedList.KEY,), each), f"map.{each.map}", {}, {})
        return MappedList(self._build(f"{each.map}[*]", [field], is_for_items=False))

    def compile_request(self, request: RequestMap) -> Callable[[Mapping[str, Any]], Any]:
        """A function from the variables of a message to the content of the request."""
        mapping = self.compile(request.name)
        return lambda scope: request.content(mapping.apply(scope))

    def clear_cache(self) -> None:
        """Forgets the compiled maps, which form a reference cycle with this compiler if they have inner maps."""
        self._maps = {}

    def _spec(self, name: str) -> MapSpec:
        if name not in self._specs:
            raise OptionError("", f'no map named "{name}"', f"maps are {', '.join(self._specs)}", code="E207")
        return self._specs[name]

    def _compile(
        self, name: str, types: Mapping[str, str], makers: Mapping[str, InnerMap | None], *, is_for_items: bool
    ) -> CompiledMap:
        """Compiles a map, once for each set of named values. `types` are those of the named values, and `makers` are
        the maps that have made the items of such values.
        """
        key = (name, is_for_items, frozenset(types.items()))
        if key not in self._maps:
            fields: list[MappedField] = []
            for entry in self._spec(name).entries:
                field = self._compile_entry(entry, f"map.{name}", types, makers)
                fields.append(field)
                if entry.role == "let":
                    types = {**types, entry.path[0]: self._type_of(entry, types)}
                    makers = {**makers, entry.path[0]: field.maker}
            self._maps[key] = self._build(name, fields, is_for_items=is_for_items)
        return self._maps[key]

    def _build(self, name: str, fields: list[MappedField], *, is_for_items: bool) -> CompiledMap:
        environment = self._environment
        mapping = CompiledMap(name, fields, environment.functions, environment.budget, is_for_items=is_for_items)
        environment.add_group(mapping)
        return mapping

    def _type_of(self, entry: MapEntry, types: Mapping[str, str]) -> str:
        if isinstance(entry.value, Computed):
            return self._environment.compile(entry.value.text, types).named_type
        return type_name(entry.value.value) if isinstance(entry.value, Fixed) else "list"

    def _compile_entry(
        self, entry: MapEntry, prefix: str, types: Mapping[str, str], makers: Mapping[str, InnerMap | None]
    ) -> MappedField:
        field = MappedField(entry.role, entry.path, f"{prefix}.{entry.label}")
        value = entry.value
        compiled = self._environment.compile
        if isinstance(value, Fixed):
            return replace(field, value=value.value)
        if isinstance(value, Computed):
            program = compiled(value.text, types)
            source = item_path_of(program.tree, {})
            maker = makers.get(source[0]) if source[1:] == (ONE_ITEM,) else None
            if entry.role == "let":
                return replace(field, program=program.with_all_matches(), maker=maker)
            nullable = NullableField.of(entry.path[-1], program) if entry.role == "field" else None
            return replace(field, program=program, maker=maker, nullable=nullable)
        by = tuple(compiled(key.text, {**types, **item_variables(is_grouped=False)}) for key in value.by)
        inner_types = {**types, **item_variables(is_grouped=bool(by))}
        inner = cache(partial(self._compile, value.map, inner_types, makers, is_for_items=True))
        program = compiled(value.items.text, types).with_all_matches(EVERY)
        return replace(field, program=program, by=by, inner=inner, maker=inner)
