"""Finds the names of the fields that a route sums or calculates with, also through maps and in later routes.

A map may move a field anywhere, so fields are followed by their last names.
"""

import re
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from typing import Any, Final

from esb.config.lint.fields.step_reads import StepReads
from esb.config.lint.option_texts import expressions_in
from esb.config.map_fields import Computed, expressions_of
from esb.config.maps.text_template import template_tokens
from esb.config.model import Config
from esb.config.route_graph import RouteGraph
from esb.config.sections.unavailable import used_maps
from esb.config.specs.components import StepSpec
from esb.config.specs.routes import RouteSpec
from esb.config.ways import steps_of, targets_of, with_inner_steps
from esb.errors import OptionError
from esb.expressions import Environment, ExpressionProblems
from esb.expressions.body_reads import Value, Variables
from esb.expressions.syntax.parser import parse
from esb.expressions.syntax.syntax_tree import Call, Constant, Index, Macro, Name, Select, Ternary, children, walk
from esb.groups import group_pairs
from esb.message.xml.element_text import TEXT_KEY
from esb.plugin.members import StepMembers
from esb.plugin.option_types import Template

_SUMS: Final = ("sum", "avg")
_HAS_SUM: Final = re.compile("|".join(_SUMS)).search
_TAKE_NULL: Final = frozenset(("+", "<", "<=", ">", ">=", "min", "max", "join"))
"""The calculations that give a result for null. The others fail."""


class _SumReads(StepReads):
    """Also collects the names in the arguments of sums."""

    def __init__(self, config: Config, environment: Environment) -> None:
        super().__init__(config, environment)
        self.names: set[str] = set()

    def follow(self, node: Any, variables: Variables) -> Value:
        if isinstance(node, Call) and node.name in _SUMS:
            self.names.update(_passed_names(node))
        return super().follow(node, variables)


def find_summed_names(
    route: str, config: Config, environment: Environment, members: Iterable[StepMembers]
) -> frozenset[str]:
    """Returns the last names of the fields whose values may reach a sum, or a calculation after the step that makes
    them. `members` are those of the route's steps.
    """
    routes = RouteGraph(config.routes).reached([route])
    steps = [step for spec in routes for step in steps_of(spec, config.targets)]
    collector = _SumReads(config, environment)
    for step in steps:
        collector.add_step(step)
    for add_reads in filter(None, (one.add_reads for one in members)):
        add_reads(collector)
    texts = [step.condition or "" for step in steps]
    texts += [text for spec in routes for text in spec.conditions.values()]
    texts += [text for target in targets_of(config, routes) for text, _ in expressions_in(target)]
    for text in filter(_HAS_SUM, texts):
        with suppress(ExpressionProblems):
            is_template = isinstance(text, Template)
            programs = environment.compile_template(text).segments if is_template else [environment.compile(text)]
            collector.add_programs(programs)
    return _with_sources(collector.names, steps, config) | _find_calculated(routes, config)


def _find_calculated(routes: Sequence[RouteSpec], config: Config) -> set[str]:
    """Walks the routes backwards, and returns the names that a step makes and a later one uses without a guard."""
    found: set[str] = set()
    used: set[str] = set()
    for route in reversed(routes):
        steps = steps_of(route, config.targets)
        own_count = len(list(with_inner_steps(route.do)))
        for target in targets_of(config, [route]):
            used |= _calculated_names(text for text, _ in expressions_in(target))
        for step in reversed(steps[own_count:]):
            used = _used_before(step, used, found, config)
        conditions = list(route.written_conditions.values())
        is_table = route.decision is not None or route.number_keys is not None
        used |= _key_names(conditions) if is_table else _calculated_names(conditions)
        used -= _tested_names(conditions)
        for step in reversed(steps[:own_count]):
            used = _used_before(step, used, found, config)
    return found


def _used_before(step: StepSpec, later: set[str], found: set[str], config: Config) -> set[str]:
    """Returns the names that this step or a `later` one uses without a guard. Adds those that it makes to `found`."""
    made = [(name, text) for name, text in _made_fields(step, config) if name in later]
    found.update(name for name, _ in made)
    options = [text for text, _ in expressions_in(step)]
    maps = [config.maps[str(place[1])] for name in step.maps for place in used_maps(name, config.maps, set())]
    fields = [value.text for spec in maps for entry in spec.entries for value in expressions_of(entry.value)]
    decision = config.decisions.get(step.effect.decision or "")
    conditions = [step.condition] if step.condition else []
    own = _calculated_names([*conditions, *options, *fields]) | _key_names(decision.when.values() if decision else ())
    own -= _tested_names(conditions)
    names = own | later | _key_names(text for _, text in made)
    return names - _tested_names(options) if step.effect.filters and not conditions else names


def _calculated_names(texts: Iterable[str]) -> set[str]:
    """The names that expressions join or put in order, except those that the same expression tests."""
    names: set[str] = set()
    for text in texts:
        calls = (node for tree in _trees_of([text]) for node in walk(tree) if isinstance(node, Call))
        passed = {name for call in calls if call.name in _TAKE_NULL for name in _passed_names(call, is_sum=False)}
        names |= passed - _tested_names([text])
    return names


def _key_names(texts: Iterable[str]) -> set[str]:
    """The names that make up the results of expressions."""
    return {name for tree in _trees_of(texts) for name in _passed_names(tree, is_sum=False)}


def _tested_names(texts: Iterable[str]) -> set[str]:
    """The names of which expressions ask whether they have a value."""
    names: set[str] = set()
    for node in (node for tree in _trees_of(texts) for node in walk(tree)):
        match node:
            case (
                Macro(name="has" | "presence", operand=part)
                | Call(name="isBlank", arguments=(part,))
                | Call(name="==" | "!=", arguments=(part, Constant(value=None | "")))
            ):
                names.update(_passed_names(part))
    return names


def _trees_of(texts: Iterable[str]) -> Iterator[Any]:
    """Yields the syntax trees of expressions, and of the placeholders of templates. The linter reports invalid ones."""
    for text in texts:
        with suppress(ExpressionProblems, OptionError):
            if isinstance(text, Template):
                yield from (parse(token.text) for token in template_tokens(text) if token.kind in ("value", "if"))
            else:
                yield parse(text)


def _with_sources(summed: Iterable[str], steps: Iterable[StepSpec], config: Config) -> frozenset[str]:
    """Adds to the summed names those from which maps and `set` make these fields."""
    texts = group_pairs(field for step in steps for field in _made_fields(step, config))
    names = list(summed)
    for name in names:  # the list grows
        for text in texts.get(name, ()):
            with suppress(ExpressionProblems):
                names += set(_passed_names(parse(text))).difference(names)
    return frozenset(names)


def _made_fields(step: StepSpec, config: Config) -> Iterator[tuple[str, str]]:
    """Yields the last name and the expression of each field or named value that a step makes."""
    for text, place in expressions_in(step):
        if place[-1] in step.effect.sets:
            yield str(place[-1]).rpartition(".")[2], text
    for place in (place for name in step.maps for place in used_maps(name, config.maps, set())):
        for entry in config.maps[str(place[1])].entries:
            if entry.path and isinstance(entry.value, Computed):
                yield entry.path[-1], entry.value.text


def _passed_names(node: Any, *, is_sum: bool = True) -> Iterator[str]:
    """Yields the last names of the fields that make up a value. It leaves out those that only select items, and those
    with a `default`, which must be a number in a sum.
    """
    match node:
        case Select(field=name) | Index(index=Constant(value=str(name))) | Name(name=name) if name != TEXT_KEY:
            yield name
            return
        case Select(operand=operand) | Index(operand=operand) | Macro(name="filter", operand=operand):
            parts = [operand]
        case Macro(name="default", arguments=(Constant(value=int() | float()),)):
            parts = []
        case Macro(name="default", arguments=(other,)) if not is_sum:
            parts = [other]
        case Macro(operand=operand, arguments=(*_, result)):
            parts = [operand, result]
        case Ternary(yes=yes, no=no):
            parts = [yes, no]
        case _:
            parts = list(children(node))
    for part in parts:
        yield from _passed_names(part, is_sum=is_sum)
