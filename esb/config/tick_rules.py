"""Finds the work of a timer's routes that is the same for each tick, so that one tick can stand in for another.

Work that depends on the time of its tick stands for a period of its own, and is never left out.
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import chain
from typing import Any, Final, Literal

from msgspec import Struct

from esb.config.lint.fields.variables import VariableUse, readings_by_step
from esb.config.model import Config
from esb.config.route_graph import RouteGraph
from esb.config.specs.components import StepSpec
from esb.config.specs.routes import RouteSpec
from esb.config.ways import with_inner_steps
from esb.config.writes import may_change
from esb.expressions import Environment, ExpressionProblems
from esb.expressions.syntax.parser import parse
from esb.expressions.syntax.syntax_tree import Name, Select, children
from esb.plugin.declarations.effects import UNKNOWN_EFFECT
from esb.plugin.remote_steps import requested_route

NEXT_TICK: Final = "next_scheduled"
"""The field of `source` by which a source declares that it makes the same message again, and when."""

Input = Literal["time", "body", "variables"]
_INPUT_OF_NAME: Final[frozendict[str, Input]] = frozendict(
    now="time",
    today="time",
    source="time",
    body="body",
    raw="body",
    local="variables",
    header="variables",
)


class TickRule(Struct, frozen=True):
    """The work of a route that is the same for each tick. The default has none.

    `present_reads` are the indexes of the steps that ask for a present value: they only read, nothing is written before
    them, and their request is always the same. `first_request` is the index of the route's first request, if that is
    always the same, and may write or calls a route. With `has_same_deliveries` the route sends no request, and always
    the same deliveries.
    """

    present_reads: frozenset[int] = frozenset()
    first_request: int | None = None
    has_same_deliveries: bool = False

    def is_same_at(self, step: int | None) -> bool:
        """Whether the next tick would only repeat a tick that waits at this step, or with None for its targets."""
        if step is None:
            return self.has_same_deliveries
        return step in self.present_reads or step == self.first_request


class _Use(Struct, frozen=True):
    """A text or a step of a route, with the inputs on which its result depends."""

    reading: VariableUse
    inputs: frozenset[Input]


def find_tick_rules(config: Config, environment: Environment) -> dict[str, TickRule]:
    """Returns the `TickRule` of each route that has a timer, or gets the same messages for each tick from such a route.

    A route with `once` has none, because the key of a tick that is given up would suppress the next one.
    """
    graph = RouteGraph(config.routes)
    passed = graph.reached(name for name, route in config.routes.items() if _has_timer(route))
    varying = [route for route in passed if not _only_hands_over(config, route, environment)]
    behind_varying = graph.paths(name for route in varying for name in graph.following(route.name))
    return {
        route.name: _find_rule(config, route, environment)
        for route in passed
        if route.name not in behind_varying and not _has_key(route)
    }


def _find_rule(config: Config, route: RouteSpec, environment: Environment) -> TickRule:
    of_steps, others = readings_by_step(config, route)
    present_reads: set[int] = set()
    varies = False
    for index, (step, readings) in enumerate(zip(route.do, of_steps, strict=True)):
        uses = _find_uses(readings, environment)
        if _ends_sameness(step, uses, route.do[index:], varies=varies):
            return TickRule(frozenset(present_reads))
        if not step.callees:
            varies = varies or "time" in _inputs_of(uses)
        elif "time" in _inputs_of(uses) or (varies and _sends_message(uses)):
            return TickRule(frozenset(present_reads))
        elif any(requested_route(name) is not None or may_change(config, step, name) for name in step.callees):
            is_first = not present_reads and not varies and _calls_only_same_reads(config, step, environment)
            return TickRule(frozenset(present_reads), first_request=index if is_first else None)
        else:
            present_reads.add(index)
            varies = True
    is_one_message = all(step.effect.body != "parts" for step in route.do)
    has_only_targets = all(to.target is not None for to in route.recipients)
    varies = varies or "time" in _inputs_of(_find_uses(others, environment))
    return TickRule(frozenset(present_reads), has_same_deliveries=is_one_message and has_only_targets and not varies)


def _calls_only_same_reads(config: Config, step: StepSpec, environment: Environment) -> bool:
    """Whether the routes that a step calls, if any, only read and do not use the time."""
    called = {name: route for name in step.callees if (route := requested_route(name)) is not None}
    if any(may_change(config, step, name) for name in called):
        return False
    reached = RouteGraph(config.routes).reached(called.values())
    return all("time" not in _inputs_of(_find_all_uses(config, route, environment)) for route in reached)


def _has_timer(route: RouteSpec) -> bool:
    return any(NEXT_TICK in (source.source_fields or ()) for source in route.sources)


def _has_key(route: RouteSpec) -> bool:
    return route.once is not None or any(source.once is not None for source in route.sources)


def _only_hands_over(config: Config, route: RouteSpec, environment: Environment) -> bool:
    """Whether a route hands the same messages to other routes for each tick, and does nothing else."""
    uses = _find_all_uses(config, route, environment)
    has_own_work = any(step.callees or step.component.stateful for step in _steps_of(uses))
    has_only_routes = all(to.route is not None for to in route.recipients)
    return has_only_routes and not has_own_work and not _has_key(route) and "time" not in _inputs_of(uses)


def _ends_sameness(step: StepSpec, uses: Sequence[_Use], rest: Sequence[StepSpec], *, varies: bool) -> bool:
    """Whether no tick can stand in for another behind this step: the step joins or delays messages, lets only some
    ticks pass, or gives each its own parts or headers.

    `rest` are the steps from this one on. `varies` says whether the message differs from tick to tick.
    """
    is_delayed = any(item.effect.timing == "delays" for item in _steps_of(uses))
    if is_delayed or step.component.stateful or any(item.callees for item in _inner_steps(step)):
        return True
    if step.effect.body == "parts":
        is_gathered = any(item.component.stateful for item in rest)
        return varies or is_gathered or step.options.once is not None or "time" in _inputs_of(uses)
    is_decisive = step.effect.filters or any(path.startswith("header") for path in step.effect.sets)
    deciding = _inputs_of(uses if is_decisive else [use for use in uses if use.reading.place == (*step.place, "if")])
    return "time" in deciding or (varies and bool(deciding))


def _inner_steps(step: StepSpec) -> Iterable[StepSpec]:
    return with_inner_steps([item for steps in step.inner for item in steps])


def _steps_of(uses: Iterable[_Use]) -> list[StepSpec]:
    return [use.reading.subject for use in uses if isinstance(use.reading.subject, StepSpec)]


def _sends_message(uses: Sequence[_Use]) -> bool:
    """Whether the request of a step is made of the message. In the options of its target, `body` is the request."""
    own = [use for use in uses if isinstance(use.reading.subject, str) and use.reading.place[0] != "target"]
    has_own_content = any(use.reading.place[-1] != "if" for use in own)
    return not has_own_content or "body" in _inputs_of(own) or "variables" in _inputs_of(uses)


def _inputs_of(uses: Iterable[_Use]) -> set[Input]:
    return {item for use in uses for item in use.inputs}


def _find_all_uses(config: Config, route: RouteSpec, environment: Environment) -> list[_Use]:
    of_steps, others = readings_by_step(config, route)
    return _find_uses(chain(others, *of_steps), environment)


def _find_uses(readings: Iterable[VariableUse], environment: Environment) -> list[_Use]:
    return [_Use(reading, _find_inputs(reading, environment)) for reading in readings]


def _find_inputs(reading: VariableUse, environment: Environment) -> frozenset[Input]:
    """Returns the inputs of a text or a step. A step with hidden inputs, such as a program, may use the time."""
    subject = reading.subject
    if isinstance(subject, StepSpec):
        is_opaque = subject.effect == UNKNOWN_EFFECT or not subject.component.trusted or subject.option("file")
        return frozenset({"time"} if is_opaque or subject.effect.timing == "delays" else ())
    try:
        if reading.is_template:
            trees = [part.tree for part in environment.compile_template(subject).segments if not isinstance(part, str)]
        else:
            trees = [parse(subject)]
    except ExpressionProblems:  # its component compiles it in another way
        return frozenset(_INPUT_OF_NAME.values())
    return frozenset(item for tree in trees for item in _iter_inputs(tree))


def _iter_inputs(node: Any) -> Iterator[Input]:
    """Yields the input of each variable that a syntax tree reads."""
    match node:
        case Select(operand=Name(name="source"), field="name"):
            return
        case Select(operand=Name(name="message"), field="accepted"):
            yield "time"
        case Name(name=name, local=False) if name in _INPUT_OF_NAME:
            yield _INPUT_OF_NAME[name]
        case _:
            for part in children(node):
                yield from _iter_inputs(part)
