"""Follows the variables (`local`) through each route, and reports one that is read where no step has set it."""

from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import Final, NamedTuple

from esb.config.lint.fields.fields_read import fields_read
from esb.config.lint.option_texts import expressions_in
from esb.config.map_fields import expressions_of
from esb.config.model import Config
from esb.config.sections.expressions import ExpressionChecker
from esb.config.sections.part_keys import find_split
from esb.config.sections.unavailable import each_of_step, map_expressions
from esb.config.specs.components import Place, StepSpec
from esb.config.specs.routes import RecipientSpec, RouteSpec
from esb.config.specs.targets import TargetSpec
from esb.config.toml.diagnostics import Diagnostics, suggest_name
from esb.config.ways import with_inner_steps
from esb.errors import OptionError
from esb.expressions import ExpressionProgram, TemplateProgram
from esb.message.trees.tree_path import TreePath
from esb.plugin.declarations.effects import UNKNOWN_EFFECT
from esb.plugin.option_types import Template

_ROOT: Final = "local"
_ANY: Final = "*"
"""Stands among the names after a step that may set any variable."""

Names = frozenset[str]


class VariableUse(NamedTuple):
    """A text of the configuration or a step, with the variables that may be set there."""

    subject: str | StepSpec
    place: Place
    known: Names
    is_template: bool = False
    is_whole: bool = False
    """The route has a split, but the message here is no part: it is not split yet, or gathered again."""


def check_variables(config: Config, diagnostics: Diagnostics, expressions: ExpressionChecker) -> None:
    """Reports each unset variable in the expressions of the configuration."""
    if not any(f"{_ROOT}." in text for text in config.file_texts.values()):
        return
    for route, (text, place, known, is_template, _) in route_readings(config):
        if isinstance(text, str) and _ROOT in text:
            found = expressions.parse_template(text) if is_template else expressions.parse_expression(text, "item")
            parts = found.segments if isinstance(found, TemplateProgram) else (found,)
            for error in _unset([part for part in parts if isinstance(part, ExpressionProgram)], known):
                problem = error.problems[0]
                message = f'route "{route.name}": {problem.message}'
                offset = text.find(f"{_ROOT}.{error.option}")
                diagnostics.add(place, problem.code, message, problem.hint, offset=None if offset < 0 else offset)


def unset_in_step(config: Config, step: StepSpec, programs: Sequence[ExpressionProgram]) -> Iterator[OptionError]:
    """The errors for unset variables in expressions that are known only when their step is opened."""
    if not any(_ROOT in program.text for program in programs):
        return
    for _, reading in route_readings(config):
        if isinstance(reading.subject, StepSpec) and reading.place == step.place:
            for problem in (error.problems[0] for error in _unset(programs, reading.known)):
                yield OptionError("", problem.message, problem.hint, code=problem.code)


def _unset(programs: Sequence[ExpressionProgram], known: Names) -> Iterator[OptionError]:
    if _ANY in known:
        return
    paths = [path for program in programs for path in fields_read(program.tree, _ROOT) if not path.guarded]
    guarded = {path.keys[0] for program in programs for path in fields_read(program.tree, _ROOT) if path.guarded}
    for name in sorted({path.keys[0] for path in paths} - guarded - known):
        similar = suggest_name(name, sorted(known)) if known else ""
        hint = (
            similar if similar.startswith("did you mean") else f'set it before: {{ set = {{ "local.{name}" = ... }} }}'
        )
        yield OptionError(name, f"no step sets local.{name} before it is read", hint, code="E821")


def route_readings(config: Config) -> Iterator[tuple[RouteSpec, VariableUse]]:
    """Yields each step, expression and template of every route, with the `local` variables that may be set there. A
    route that gets responses begins with the variables of their requests.
    """
    flows = {name: _Flow(config, route, frozenset()) for name, route in config.routes.items()}
    pending = list(flows.values())
    while pending:
        for name, given in pending.pop().handed_on:
            if name in flows and not given <= flows[name].initial:
                flows[name] = _Flow(config, config.routes[name], given | flows[name].initial)
                pending.append(flows[name])
    for name, flow in flows.items():
        if name not in config.stopped_routes:
            yield from ((config.routes[name], reading) for reading in flow.readings)


def readings_by_step(config: Config, route: RouteSpec) -> tuple[list[list[VariableUse]], list[VariableUse]]:
    """Returns the readings of each step in a route's `do`, with those of the targets that it asks, and all others."""
    flow = _Flow(config, route, frozenset())
    bounds = flow.step_bounds
    of_steps = [flow.readings[start:end] for start, end in pairwise(bounds)]
    return of_steps, flow.readings[: bounds[0]] + flow.readings[bounds[-1] :]


class _Flow:
    """Walks one route and collects its steps and texts in `readings`, each with the variables that may be set there.
    `handed_on` are the routes that get responses, with the variables for them. `step_bounds` are the indexes in
    `readings` at which the steps of the route's `do` begin and end.
    """

    def __init__(self, config: Config, route: RouteSpec, initial: Names) -> None:
        self._config = config
        self.initial = initial
        self._entered: list[str] = []
        self._is_whole = False
        self.readings: list[VariableUse] = []
        self.handed_on: list[tuple[str, Names]] = []
        self._read(route.once, (*route.place, "once"), initial, is_template=True)
        self._read(route.order_by, (*route.place, "order_by"), initial, is_template=True)
        for source in route.sources:
            if source.once is not route.once:
                self._read(source.once, (*source.place, "once"), initial, is_template=True)
        for name, text in route.keys.items():
            self._read(text, (*route.place, "keys", name), initial, is_template=True)
        self._has_split = self._is_whole = find_split(route) is not None
        known = initial
        self.step_bounds = [len(self.readings)]
        for step in route.do:
            known = self._follow([step], known)
            self.step_bounds.append(len(self.readings))
        self._send(route.to, known)
        for place, condition in route.written_conditions.items():
            self._read(condition, place, known)
        for case in route.cases:
            self._send(case.to, self._follow(case.do, known))

    def _read(self, text: str | None, place: Place, known: Names, *, is_template: bool = False) -> None:
        if text is not None:
            self.readings.append(VariableUse(text, place, known, is_template, self._is_whole))

    def _follow(self, steps: Sequence[StepSpec], known: Names) -> Names:
        """Records which `local` variables each of these steps may read, and returns those that may be set afterwards.

        A step that sends requests or repeats may read what it sets itself.
        """
        for step in steps:
            after = known.union(*map(_names_set, with_inner_steps([step])))
            self._read(step.condition, (*step.place, "if"), known)
            if step.effect.body == "parts":
                self._is_whole = False
            self._read_step(step, after if step.inner or (step.callees and not step.effect.responses) else known)
            for inner in step.inner:
                self._follow(inner, after)
            if step.component.stateful and step.effect.body == "tree" and step.condition is None:
                self._is_whole = self._has_split
            known = after
        return known

    def _read_step(self, step: StepSpec, known: Names) -> None:
        config = self._config
        self.readings.append(VariableUse(step, step.place, known, is_whole=self._is_whole))
        for text, place in expressions_in(step):
            self._read(text, place, known, is_template=isinstance(text, Template))
        for value in (*expressions_of(each_of_step(step)), *map_expressions(step.maps, config.maps)):
            self._read(value.text, value.place, known)
        if (decision := config.decisions.get(step.effect.decision or "")) is not None:
            for column, when in decision.when.items():
                self._read(when, ("decision", decision.name, "when", column), known)
        for name in (*step.callees, *step.target_names):
            self._deliver(config.targets.get(name), known)

    def _send(self, recipients: Sequence[RecipientSpec], known: Names) -> None:
        for to in recipients:
            if to.choice is not None:
                self._read(to.choice.selector, (*to.choice.place, to.choice.key), known, is_template=True)
            after = self._deliver(self._config.targets.get(to.target or ""), self._follow(to.do, known))
            if (topic := self._config.topics.get(to.topic or "")) is not None:
                self._read(topic.partition_by, ("topic", str(to.topic), "partition_by"), after, is_template=True)
            if to.response is not None:
                self.handed_on.append((to.response, after))

    def _deliver(self, target: TargetSpec | None, known: Names) -> Names:
        """Records which `local` variables the steps and expressions of a target may read, and returns those that may be
        set after its steps.
        """
        if target is None or target.name in self._entered:
            return known
        self._entered.append(target.name)  # a step of a target may send a copy to that target
        known = self._follow(target.do, known)
        self._entered.pop()
        self._read(target.order_by, (*target.place, "order_by"), known, is_template=True)
        for value in map_expressions(target.request_maps, self._config.maps):
            self._read(value.text, value.place, known)
        for part in (target, *self._config.find_targets(target.linked_targets)):
            for text, place in expressions_in(part):
                self._read(text, place, known, is_template=isinstance(text, Template))
        return known


def _names_set(step: StepSpec) -> Iterator[str]:
    """The variables that a step sets. One that declares no effect may set any."""
    if step.effect is UNKNOWN_EFFECT:
        yield _ANY
    for text in step.effect.sets:
        if text.startswith(_ROOT):
            try:
                yield from TreePath.parse(text, (_ROOT,), choices=True).keys[:1]
            except ValueError:
                yield _ANY  # reported when the step is opened
