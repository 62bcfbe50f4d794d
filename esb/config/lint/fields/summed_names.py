"""Finds the names of the fields that a route passes to `sum` or `avg`, also through maps and in later routes.

A map may move a field anywhere, so fields are followed by their last names.
"""

import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Any, Final

from esb.config.lint.fields.step_reads import StepReads
from esb.config.lint.option_texts import expressions_in
from esb.config.map_fields import Computed
from esb.config.model import Config
from esb.config.route_graph import RouteGraph
from esb.config.sections.unavailable import used_maps
from esb.config.specs.components import StepSpec
from esb.config.ways import steps_of, targets_of
from esb.expressions import Environment, ExpressionProblems
from esb.expressions.body_reads import Value, Variables
from esb.expressions.syntax.parser import parse
from esb.expressions.syntax.syntax_tree import Call, Constant, Index, Macro, Name, Select, Ternary, children
from esb.groups import group_pairs
from esb.message.xml.element_text import TEXT_KEY
from esb.plugin.members import StepMembers
from esb.plugin.option_types import Template

_SUMS: Final = ("sum", "avg")
_HAS_SUM: Final = re.compile("|".join(_SUMS)).search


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
    """Returns the last names of the fields whose values may reach a sum. `members` are those of the route's steps."""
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
    return _with_sources(collector.names, steps, config)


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


def _passed_names(node: Any) -> Iterator[str]:
    """Yields the last names of the fields that make up a value. It leaves out those that only select items, and those
    with a number as their `default`.
    """
    match node:
        case Select(field=name) | Index(index=Constant(value=str(name))) | Name(name=name) if name != TEXT_KEY:
            yield name
            return
        case Select(operand=operand) | Index(operand=operand) | Macro(name="filter", operand=operand):
            parts = [operand]
        case Macro(name="default", arguments=(Constant(value=int() | float()),)):
            parts = []
        case Macro(operand=operand, arguments=(*_, result)):
            parts = [operand, result]
        case Ternary(yes=yes, no=no):
            parts = [yes, no]
        case _:
            parts = list(children(node))
    for part in parts:
        yield from _passed_names(part)
