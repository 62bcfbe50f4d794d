"""Finds the fields at the top of the body that a route uses, so that its read need not build the others.

Only what is known to be harmless is allowed. Anything else means the whole tree.
"""

from collections.abc import Iterable, Mapping, Sequence
from copy import copy
from typing import Any, Final

from msgspec.structs import replace

from esb.config.lint.fields.step_reads import StepReads
from esb.config.model import Config
from esb.config.specs.components import StepSpec
from esb.engine.routing.compiled_route import CompiledChoice, CompiledRoute, CompiledStep, RecipientItem
from esb.expressions import Environment, ExpressionProblems, ExpressionProgram, TemplateProgram
from esb.expressions.body_reads import COMPUTED, Value, Variables
from esb.expressions.key_template import KeyTemplate
from esb.expressions.syntax.syntax_tree import Call, Constant, Index, Name, Select, children
from esb.message.trees.tree_path import TreePath
from esb.message.trees.tree_rules import TreeRules
from esb.plugin.members import CodecMembers
from esb.plugin.registry import is_shipped_file

_BODY_NAMES: Final = ("body", "outer")
"""In the map of an `each`, `outer` may be the body."""


class WholeTreeNeeded(Exception):
    """Ends the search for used fields: the route may use any field, so its read must build the whole tree."""


def with_short_read(route: CompiledRoute, config: Config, environment: Environment) -> CompiledRoute:
    """Adds a faster variant of the first read step to a route, which builds only the fields that the route uses.

    The route stays unchanged if these fields cannot be known. So does a route with hidden fields, since a mask searches
    the whole tree.
    """
    read = route.steps[0] if route.steps else None
    if read is None or read.kind != "read" or read.condition is not None or not _is_shipped(read.spec):
        return route
    for_paths = CodecMembers.of(read.step.codec).for_paths
    if for_paths is None or read.members.tree_types or route.taps or route.mask.has_fields:
        return route
    collector = _PathCollector(read, config, environment)
    try:
        collector.add_route(route)
    except WholeTreeNeeded, ExpressionProblems:
        return route
    reader = copy(read.step)
    reader.codec = for_paths(collector.paths)
    return route if reader.codec is None else replace(route, short_read=replace(read, step=reader))


def uses_only_its_paths(step: StepSpec) -> bool:
    """Whether a step knows the body only by its expressions and the paths that it edits, or else writes it."""
    effect = step.effect
    if not _is_shipped(step) or step.component.stateful or effect.contract is not None:
        return False
    if effect.body == "same" and (effect.reads_only_options or effect.replies_to == "sender"):
        return True
    return effect.map is not None or effect.body in ("written", "inner")


def _is_shipped(step: StepSpec) -> bool:
    return is_shipped_file(getattr(step.component.open, "__module__", ""))


class _PathCollector(StepReads):
    """Collects the top-level fields of the body that a route uses, as `paths` for `CodecMembers.for_paths`. Its methods
    raise WholeTreeNeeded if any field may be used.
    """

    def __init__(self, read: CompiledStep, config: Config, environment: Environment) -> None:
        super().__init__(config, environment)
        self.paths: set[str] = set()
        self._format: str = read.step.format
        self._own_modules = ("esb.", type(read.step.codec).__module__)

    def add_route(self, route: CompiledRoute) -> None:
        """Adds the paths that a route uses behind its read."""
        self._add_texts(
            [route.once, route.order_by, route.target_order_by, *route.keys.values(), *route.router.programs]
        )
        is_mapped = self._add_steps(route.steps[1:], is_mapped=False)
        self._add_recipients(route.always, is_mapped=is_mapped)
        for case in route.cases:
            is_mapped_in_case = self._add_steps(case.steps, is_mapped=is_mapped)
            self._add_recipients(case.to, is_mapped=is_mapped_in_case)
        if self.has_skipped_maps:
            raise WholeTreeNeeded

    def _add_recipients(self, recipients: Iterable[RecipientItem], *, is_mapped: bool) -> None:
        """Adds the paths that the items of a `to` use. Another route and a topic get bytes, and so need no tree."""
        for to in recipients:
            if isinstance(to, CompiledChoice):
                self._add_texts([to.names])
                self._add_recipients(to.allowed.values(), is_mapped=is_mapped)
                continue
            target_steps = () if to.target is None else to.target.steps
            self._add_steps((*to.steps, *target_steps), is_mapped=is_mapped)
            if to.target is not None:
                self._add_texts([to.target.order_by, *(placeholder.program for placeholder in to.target.placeholders)])
            if to.topic is not None:
                self._add_texts([to.topic.partition_by])

    def _add_steps(self, steps: Sequence[CompiledStep], *, is_mapped: bool) -> bool:
        """Adds the paths of these steps. Returns whether a map has certainly replaced the body after them."""
        for step in steps:
            if step.kind != "pure" or step.foreign or not uses_only_its_paths(step.spec):
                raise WholeTreeNeeded
            if step.effect.body == "written" and step.step.format != self._format:
                rules = TreeRules.of(step.step.format)  # a table looks for its numbers in the tree that was read
                if not is_mapped or not (rules.typed or rules.xml) or CodecMembers.of(step.step.codec).memory_of:
                    raise WholeTreeNeeded
            self._add_texts([step.condition])
            self.add_step(step.spec)
            self._add_edits(step.effect.edits)
            for inner in step.inner:
                self._add_steps(inner, is_mapped=is_mapped)
            is_mapped = is_mapped or (step.effect.body == "mapped" and step.condition is None)
        return is_mapped

    def _add_edits(self, texts: Iterable[str]) -> None:
        """Adds the first name of each path of the body that a step changes."""
        for text in texts:
            path = TreePath.parse(text, ("body", "header", "local"), choices=True)
            if path.root == "body":
                if not path.steps or not isinstance(path.steps[0], str):
                    raise WholeTreeNeeded
                self.paths.add(path.steps[0])

    def _add_texts(self, texts: Iterable[ExpressionProgram | TemplateProgram | KeyTemplate | None]) -> None:
        for text in texts:
            if text is not None:
                self.add_programs([text] if isinstance(text, ExpressionProgram) else text.segments)

    def _follow_text(
        self, text: str, variables: Variables, types: Mapping[str, str] = {}, *, is_list: bool = False
    ) -> Value:
        """Adds the paths of an expression's text. Raises ExpressionProblems: an unknown expression may use anything."""
        return self.follow(self._environment.compile(text, types).tree, variables)

    def follow(self, node: Any, variables: Variables) -> Value:
        """Adds the fields of the body that an expression reads. Raises WholeTreeNeeded unless a constant name follows
        each `body`.
        """
        waiting = [node]
        while waiting:
            node = waiting.pop()
            match node:
                case (
                    Select(operand=Name(name=root), field=path)
                    | Index(operand=Name(name=root), index=Constant(value=str(path)))
                ) if root in _BODY_NAMES:
                    self.paths.add(path)
                case Call(
                    name=self._format, operand=None, arguments=(Name(name="body"), Constant(value=str(path)))
                ) if self._is_known(self._format):
                    self.paths.add(path)
                case Name(name=root) if root in _BODY_NAMES:
                    raise WholeTreeNeeded
                case Call(name=name) if self._wants_scope(name) and not self._is_known(name):
                    raise WholeTreeNeeded
                case _:
                    waiting += children(node)
        return COMPUTED

    def _wants_scope(self, name: str) -> bool:
        function = self._environment.functions.get(name)
        return function is not None and function.wants_scope

    def _is_known(self, name: str) -> bool:
        """Whether a function is safe to use when the read step parses only those fields that expressions name.

        A function of esb takes no field from the scope, and the codec provides for its own functions.
        """
        call = getattr(self._environment.functions.get(name), "call", None)
        function = getattr(call, "func", call)  # within a partial
        return str(getattr(function, "__module__", "")).startswith(self._own_modules)
