"""The fields of the body that a step reads: in its options, its map and its decision table."""

from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Final

from esb.config.map_fields import Computed, Each, item_variables
from esb.config.model import Config
from esb.config.sections.option_values import leaves
from esb.config.sections.unavailable import each_of_step
from esb.config.specs.components import StepSpec
from esb.expressions import Environment, ExpressionProblems, ExpressionProgram
from esb.expressions.body_reads import BODY, COMPUTED, BodyReference, Read, ReadCollector, Value, Variables
from esb.expressions.values import type_name
from esb.message.trees.tree_path import TreePath, chooses_items
from esb.plugin.members import StepMembers
from esb.plugin.option_types import Expression, RequestMap, Template

_MAX_MAPS: Final = 500
"""The uses of maps that are followed in one step. Maps that use each other have very many paths."""
_PART_OPTIONS: Final = ("once", "keys", "order_by")
"""The options of a split that read its parts."""


def reads_of_step(
    step: StepSpec, config: Config, environment: Environment, members: StepMembers = StepMembers()
) -> tuple[Read, ...]:
    """Returns the fields of the body that a step reads, without those of its `if` and its inner steps. `members` are
    those of the opened step.
    """
    collector = StepReads(config, environment)
    collector.add_step(step)
    if members.add_reads is not None:
        members.add_reads(collector)
    if members.fields_read is not None:
        for text in members.fields_read():
            with suppress(ValueError):
                collector.use_value(frozenset({BodyReference(TreePath.parse(text, ("body",)).keys)}))
    return collector.reads


class StepReads(ReadCollector):
    """Collects the fields of the body that the expressions, templates and maps of steps read. An invalid text reads
    none.
    """

    def __init__(self, config: Config, environment: Environment) -> None:
        super().__init__()
        self._config = config
        self._environment = environment
        self._map_count = 0

    @property
    def has_skipped_maps(self) -> bool:
        """Whether there were too many uses of maps to follow them all."""
        return self._map_count > _MAX_MAPS

    def add_step(self, step: StepSpec) -> None:
        """Adds the fields that a step reads in its options, its decision table and its map."""
        for path, value in leaves(step.options):
            self.place = step.option_place(path)
            if isinstance(value, RequestMap):
                self.add_map(value.name, BODY, {})
            elif isinstance(value, Template) and not (step.effect.body == "parts" and path[0] in _PART_OPTIONS):
                with suppress(ExpressionProblems):
                    self.add_programs(self._environment.compile_template(value).segments)
            elif isinstance(value, Expression):
                self.use_value(self._follow_text(value, {**BODY, "item": self._chosen_item(str(path[-1]))}))
        if (decision := self._config.decisions.get(step.effect.decision or "")) is not None:
            for column, text in decision.when.items():
                self.place = ("decision", decision.name, "when", column)
                self.use_value(self._follow_text(text, BODY))
        if (each := each_of_step(step)) is not None:
            self._add_each(each, BODY, {}, ())
        elif step.effect.map is not None:
            self.add_map(step.effect.map, BODY, {})

    def add_programs(self, programs: Iterable[ExpressionProgram | str]) -> None:
        """Adds the reads of expressions, or of the segments of a template."""
        for program in programs:
            if isinstance(program, ExpressionProgram):
                self.use(program.tree)

    def _follow_text(
        self, text: str, variables: Variables, types: Mapping[str, str] = {}, *, is_list: bool = False
    ) -> Value:
        try:
            tree = self._environment.compile(text, types).tree
        except ExpressionProblems:
            return COMPUTED
        return self.items(tree, variables) if is_list else self.follow(tree, variables)

    def _chosen_item(self, text: str) -> Value:
        """Returns what `item` stands for in the value of a path that selects items. Also notes the fields that its
        selectors compare as read.
        """
        if not (text.startswith("body") and chooses_items(text)):
            return COMPUTED
        path = TreePath.parse(text, ("body",), choices=True)
        for at, choice in path.choices:
            self.use_value(frozenset({BodyReference((*path.keys[:at], *choice.field))}) if choice.field else COMPUTED)
        return frozenset({BodyReference(path.keys[: path.choices[-1][0]])})

    def add_map(self, name: str, variables: Variables, types: Mapping[str, str], within: tuple[str, ...] = ()) -> None:
        """Adds the reads of a map. `types` are those of its named values. A map within itself uses its whole item."""
        self._map_count += 1
        if name in within or self._map_count > _MAX_MAPS:
            self.use_value(variables.get("item", COMPUTED))
            return
        spec = self._config.maps.get(name)
        if spec is None:
            return
        for entry in spec.entries:
            value = entry.value
            found = COMPUTED
            kind = "dyn"
            if isinstance(value, Each):
                self._add_each(value, variables, types, (*within, name))
            elif isinstance(value, Computed):
                self.place = value.place
                found = self._follow_text(value.text, variables, types)
                with suppress(ExpressionProblems):
                    kind = self._environment.compile(value.text, types).named_type
            else:
                kind = type_name(value.value)
            if entry.role == "let":
                variables, types = {**variables, entry.path[0]: found}, {**types, entry.path[0]: kind}
            else:
                self.use_value(found)

    def _add_each(self, each: Each, variables: Variables, types: Mapping[str, str], within: tuple[str, ...]) -> None:
        self.place = each.items.place
        items = self._follow_text(each.items.text, variables, types, is_list=True)
        inner = {**variables, "item": items, "index": COMPUTED, "outer": variables.get("item", BODY["body"])}
        types = {**types, **item_variables(is_grouped=bool(each.by))}
        for key in each.by:
            self.place = key.place
            self.use_value(self._follow_text(key.text, inner, types))
        self.add_map(each.map, {**inner, "group": items} if each.by else inner, types, within)
