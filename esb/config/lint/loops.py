"""Reports routes that pass the same messages to each other in a circle, by handover or by a topic, until the hop
limit ends them."""

from collections.abc import Iterator
from typing import NamedTuple

from esb.config.model import Config
from esb.config.sections.expressions import ExpressionChecker
from esb.config.sections.stateful import runs_from_store
from esb.config.sections.topics import local_subscriptions
from esb.config.specs.components import StepSpec
from esb.config.specs.routes import CaseSpec, RecipientSpec, RouteSpec
from esb.config.toml.diagnostics import Diagnostics
from esb.expressions.case_list import literal_comparison
from esb.message.topic_names import topic_matches


class Handover(NamedTuple):
    """One hop in a possible loop: `route` hands over to the route `name`, or publishes to a topic that it subscribes
    to. It does so always, or in one `case`.
    """

    route: RouteSpec
    to: RecipientSpec
    name: str
    case: CaseSpec | None = None


class RouteLoops:
    """Warns of loops between routes that a message never leaves, since it matches the same cases each time."""

    def __init__(self, config: Config, diagnostics: Diagnostics, expressions: ExpressionChecker) -> None:
        self._routes = config.routes
        self._subscriptions = [(source.options.topic, route.name) for route, source in local_subscriptions(config)]
        self._diagnostics = diagnostics
        self._expressions = expressions

    def check(self) -> None:
        seen: set[str] = set()
        for route in self._routes.values():
            loop = self._shortest_loop(route, always=True) or self._shortest_loop(route, always=False)
            if loop and route.name not in seen and self._is_endless(loop):
                seen.update(handover.route.name for handover in loop)
                self._warn(loop)

    def _shortest_loop(self, route: RouteSpec, *, always: bool) -> list[Handover]:
        """The shortest path from a route to itself; [] when there is none."""
        paths: list[list[Handover]] = [[handover] for handover in self._handovers(route, always)]
        seen: set[str] = set()
        for path in paths:
            name = path[-1].name
            if name == route.name:
                return path
            if name not in seen and name in self._routes:
                seen.add(name)
                paths += [[*path, handover] for handover in self._handovers(self._routes[name], always)]
        return []

    def _handovers(self, route: RouteSpec, always: bool) -> Iterator[Handover]:
        yield from (Handover(route, to, name) for to in route.to for name in self._certain_routes(to))
        if always:
            return
        for case in route.cases:
            yield from (Handover(route, to, name, case) for to in case.to for name in self._certain_routes(to))

    def _certain_routes(self, to: RecipientSpec) -> Iterator[str]:
        """The routes that get every message of this item. A recipient that the message selects itself is not
        certain."""
        if to.choice is None and to.route is not None:
            yield to.route
        if to.choice is None and to.topic is not None:
            yield from (name for pattern, name in self._subscriptions if topic_matches(pattern, to.topic))

    def _is_endless(self, loop: list[Handover]) -> bool:
        """Whether a message can circle through this loop of routes for ever: it can match all cases of the loop, and
        matches them again in each round.
        """
        cases = [(handover.route, handover.case) for handover in loop if handover.case is not None]
        if not cases:
            return True
        if not all(self._leaves_unchanged(handover) for handover in loop):
            return False
        conditions = {None if case.when is None else case.when.strip() for _, case in cases}
        return len(conditions) == 1 and all(
            case.when is not None or self._only_compares_values(route) for route, case in cases
        )

    def _leaves_unchanged(self, handover: Handover) -> bool:
        steps = [*handover.route.do, *(() if handover.case is None else handover.case.do), *handover.to.do]
        return all(map(_is_repeatable, steps))

    def _only_compares_values(self, route: RouteSpec) -> bool:
        """Whether all conditions of a route's cases only compare with literals, so that some message matches none of
        them and reaches `otherwise`.
        """
        programs = [self._expressions.parse_expression(text) for text in route.conditions.values()]
        return all(program is not None and literal_comparison(program.tree) is not None for program in programs)

    def _warn(self, loop: list[Handover]) -> None:
        first = loop[0].route.name
        path = " -> ".join([*(handover.route.name for handover in loop), first])
        named = next((handover.case.name for handover in loop if handover.case is not None), None)
        what = "every message" if named is None else f'a message in case "{named}"'
        message = f'route "{first}": {what} runs in an endless loop ({path}) and becomes a dead letter after 16 hops'
        hint = "change the recipient in one of them" + (", or use a case" if named is None else "")
        self._diagnostics.warn(loop[0].to.place, "W307", message, hint)


def _is_repeatable(step: StepSpec) -> bool:
    """Whether a step leaves a message as it is and does not delay it, so that it matches the same cases again at once
    in a loop of routes.
    """
    effect = step.effect
    differs = effect.edits or effect.varies_by_id or effect.timing == "delays" or runs_from_store(step)
    return (effect.body == "same" or effect.has_codec) and not differs
