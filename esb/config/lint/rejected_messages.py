"""Finds messages that an acknowledgement rejects by a contract, and that still reach a target."""

from collections.abc import Iterator, Sequence
from typing import Any, Final, NamedTuple

from esb.config.lint.fields.fields_read import path_of
from esb.config.model import Config
from esb.config.route_graph import RouteGraph
from esb.config.sections.expressions import ExpressionChecker
from esb.config.specs.components import StepSpec
from esb.config.specs.routes import CaseSpec, RecipientSpec, RouteSpec
from esb.config.toml.diagnostics import Diagnostics, message_prefix
from esb.config.ways import RecipientPath, ways_of, with_inner_steps
from esb.expressions.syntax.syntax_tree import Call, Constant, ListLiteral, Logic

_TYPE_FIELD: Final = ("type",)


class _Rejection(NamedTuple):
    """A type of message, and the contract by which an acknowledgement rejects it."""

    type: str
    contract: str


class RejectedMessages:
    """Reports W377 for each contract of an acknowledgement that the messages pass by on their way to a target."""

    def __init__(self, config: Config, diagnostics: Diagnostics, expressions: ExpressionChecker) -> None:
        self._config = config
        self._diagnostics = diagnostics
        self._expressions = expressions
        self._graph = RouteGraph(config.routes)

    def check(self) -> None:
        for route in self._config.routes.values():
            for way in ways_of(route, self._config.targets):
                for step in with_inner_steps(way.steps):
                    if step.component.rejects is not None:
                        self._check_step(step, route, way.to)

    def _check_step(self, step: StepSpec, route: RouteSpec, to: RecipientSpec) -> None:
        assert step.component.rejects is not None
        for kind, contract in step.component.rejects(step.options).items():
            rejection = _Rejection(kind, contract)
            found = (
                name
                for other, way in self._ways_beside(route, to, (route.name,))
                for name in self._reached_unchecked(other, way, rejection, ())
            )
            if targets := ", ".join(f'target "{name}"' for name in dict.fromkeys(found)):
                message = (
                    f"{message_prefix(step.place)}the partner is told that a {kind} which breaks {contract} "
                    f"is rejected, but it still goes to {targets}"
                )
                hint = f"""add {{ check = "{contract}", if = 'body.type == "{kind}"' }} after the split on that way"""
                self._diagnostics.block(
                    (*step.place, "check", kind),
                    "W377",
                    message,
                    hint,
                    waive_if="the target is meant to get rejected messages, as an archive is",
                )

    def _ways_beside(
        self, route: RouteSpec, to: RecipientSpec, passed: tuple[str, ...]
    ) -> Iterator[tuple[RouteSpec, RecipientPath]]:
        """Yields the ways that a message for this recipient can take too, also in the routes that hand it over."""
        own_case = _case_of(route, to)
        for way in ways_of(route, self._config.targets):
            case = _case_of(route, way.to)
            if own_case is None or case is None or case is own_case or route.match == "all":
                yield route, way
        if not route.from_route:
            return
        for earlier in self._config.routes.values():
            for handover in earlier.recipients:
                if handover.route == route.name and earlier.name not in passed:
                    yield from self._ways_beside(earlier, handover, (*passed, earlier.name))

    def _reached_unchecked(
        self, route: RouteSpec, way: RecipientPath, rejection: _Rejection, passed: tuple[str, ...]
    ) -> Iterator[str]:
        """Yields the targets at the ends of this way that get a rejected message."""
        if self._is_stopped(route, way.steps, rejection) or not self._can_take(route, way.to, rejection.type):
            return
        target = self._config.targets.get(way.to.target or "")
        if target is not None and "acknowledgements" not in target.traits:
            yield target.name
        following = self._graph.subscribers(way.to.topic) if way.to.topic else [way.to.route or ""]
        for name in following:
            if name in self._config.routes and name not in passed:
                later = self._config.routes[name]
                for onward in ways_of(later, self._config.targets):
                    yield from self._reached_unchecked(later, onward, rejection, (*passed, name))

    def _is_stopped(self, route: RouteSpec, steps: Sequence[StepSpec], rejection: _Rejection) -> bool:
        """Whether a step refuses the message, filters its type out, or replaces it by an acknowledgement."""
        for step in steps:
            if step.component.rejects is not None:
                return True
            if step.condition is not None and self._result(step.condition, rejection.type) is not True:
                continue
            effect = step.effect
            if effect.is_check and effect.contract == rejection.contract and (step.bad or route.bad).kind != "note":
                return True
            if effect.filters and self._result(str(step.main_value), rejection.type) is False:
                return True
            if step.inner and any(self._is_stopped(route, inner, rejection) for inner in step.inner):
                return True
        return False

    def _can_take(self, route: RouteSpec, to: RecipientSpec, kind: str) -> bool:
        """Whether the cases of a route may send a message of this type to the recipient."""
        own_case = _case_of(route, to)
        if own_case is None or route.decision is not None:
            return True
        for case in route.cases_of_rows():
            result = None if case.when is None else self._result(case.when, kind)
            if case.to is own_case.to:
                if result is not False:
                    return True
            elif result is True and (route.match == "first" or own_case.when is None):
                return False
        return False

    def _result(self, condition: str, kind: str) -> bool | None:
        program = self._expressions.parse_expression(condition)
        return None if program is None else _result_for_type(program.tree, kind)


def _case_of(route: RouteSpec, to: RecipientSpec) -> CaseSpec | None:
    return next((case for case in route.cases if any(other is to for other in case.to)), None)


def _result_for_type(node: Any, kind: str) -> bool | None:
    """Returns the result of a condition for every message of this type, or None if it depends on more."""
    match node:
        case Logic(operator=operator, parts=parts):
            results = {_result_for_type(part, kind) for part in parts}
            decisive = operator == "||"
            if decisive in results:
                return decisive
            return None if None in results else not decisive
        case Call(name="!", arguments=(inner,)):
            result = _result_for_type(inner, kind)
            return None if result is None else not result
        case Call(name="==" | "!=" | "in", arguments=(left, right)):
            field, other = (right, left) if isinstance(left, Constant) else (left, right)
            items = other.items if isinstance(other, ListLiteral) else (other,)
            if path_of(field, {}) == _TYPE_FIELD and all(isinstance(item, Constant) for item in items):
                is_named = any(str(item.value) == kind for item in items)
                return is_named != (node.name == "!=")
    return None
