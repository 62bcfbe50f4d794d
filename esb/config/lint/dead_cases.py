"""Reports cases that no message reaches, and messages that no case covers."""

from collections.abc import Mapping, Sequence

from msgspec import Struct

from esb.config.model import Config
from esb.config.sections.expressions import ExpressionChecker
from esb.config.specs.routes import CaseSpec, RouteSpec
from esb.config.toml.diagnostics import Diagnostics
from esb.expressions.checks.unreachable_cases import EarlierCases, is_never_true
from esb.expressions.syntax.syntax_tree import Constant
from esb.groups import find_repeated


class CaseReachability(Struct, frozen=True):
    """Checks every route for cases that no message reaches, and for messages that match no case."""

    config: Config
    diagnostics: Diagnostics
    expressions: ExpressionChecker

    def check(self) -> None:
        for route in self.config.routes.values():
            if not self._has_table(route):
                self._check_contradictions(route)
            if route.decision is None:  # its rules were compared when they were read
                self._check_repeated(route)
            self._check_unmatched(route)

    def _has_table(self, route: RouteSpec) -> bool:
        """Whether the route's cases come from a table. Rows that each compare one key can repeat, but neither
        contradict nor cover each other.
        """
        return isinstance(self.config.raw_values["route"][route.name].get("cases"), Mapping)

    def _check_contradictions(self, route: RouteSpec) -> None:
        """Warns of a case whose parts exclude each other."""
        for case in route.cases:
            program = None if case.when is None else self.expressions.parse_expression(case.when)
            if program is not None and is_never_true(program.tree):
                message = (
                    f'route "{route.name}": case "{case.name}" can never be true: its conditions exclude each other'
                )
                self.diagnostics.block(
                    (*case.place, "when"),
                    "W365",
                    message,
                    "correct the conditions, or write || if one of them is enough",
                    waive_if="the case is meant to be off",
                )

    def _check_repeated(self, route: RouteSpec) -> None:
        """Reports a case after one with the same condition, or after one that is always true. Cases after an
        `otherwise` were reported before."""
        if route.match != "first":
            return
        conditions: dict[str, CaseSpec] = {}
        always: CaseSpec | None = None
        for case in _list_repeatable(route):
            same = always or conditions.get(" ".join((case.when or "").split()))
            if case.when is not None and same is not None:
                message = (
                    f'route "{route.name}": case "{case.name}" is never reached: "{same.name}" before it has '
                    f"the same condition"
                )
                self.diagnostics.add(case.place, "E163", message, "remove it, or move it up")
            elif case.when is not None:
                conditions[" ".join(case.when.split())] = case
                always = case if self._is_true(case.when) else always
        if self._has_table(route):
            return
        if always is None and len(conditions) == len([case for case in route.cases if case.when is not None]):
            self._check_covered(route)

    def _check_covered(self, route: RouteSpec) -> None:
        """Warns of a case whose messages all match earlier cases."""
        earlier = EarlierCases()
        before = list[CaseSpec]()
        for case in route.cases:
            program = None if case.when is None else self.expressions.parse_expression(case.when)
            if program is None or is_never_true(program.tree):
                continue
            if covering := [before[index] for index in earlier.covering(program.tree)]:
                names = " or ".join(f'"{other.name}"' for other in covering)
                message = (
                    f'route "{route.name}": case "{case.name}" never gets a message: all of them match {names} first'
                )
                self.diagnostics.block(
                    (*case.place, "when"),
                    "W320",
                    message,
                    f'move it above "{covering[0].name}"',
                    waive_if="you keep the case for later",
                )
            earlier.add(program.tree)
            before.append(case)

    def _is_true(self, text: str) -> bool:
        program = self.expressions.parse_expression(text)
        return program is not None and isinstance(program.tree, Constant) and program.tree.value is True

    def _ends_with_copy(self, route: RouteSpec) -> bool:
        """Whether the last case gets every message, besides the other cases that match."""
        return route.match == "all" and not self._has_table(route) and self._is_true(str(route.cases[-1].when))

    def _check_unmatched(self, route: RouteSpec) -> None:
        """Warns when messages may match no case, and `unmatched` is not set."""
        places = [(*route.place, "unmatched"), ("defaults", "unmatched")]
        open_ended = bool(route.cases) and all(case.when is not None for case in route.cases)
        if not open_ended or _has_row_for_all(route) or self._ends_with_copy(route):
            return
        if not any(map(self.diagnostics.source_map.has, places)):
            message = (
                f'route "{route.name}": a message that matches no case is parked by default, and waits for a person'
            )
            hint = 'add { name = "rest", otherwise = true, ... }, or write unmatched = "park" if that is meant'
            self.diagnostics.warn((*route.place, "cases"), "W321", message, hint, key=True)


def _list_repeatable(route: RouteSpec) -> Sequence[CaseSpec]:
    """The cases that may repeat a condition. Of a table, these are the rows with a key that it has twice."""
    if route.table is None:
        return route.cases
    keys = [" ".join(row.condition.split()) for row in route.table.rows]
    return [route.case_of_row(at) for at in find_repeated(keys)]


def _has_row_for_all(route: RouteSpec) -> bool:
    rules = () if route.decision is None else route.decision.rules
    return any(all(condition.is_empty for condition in rule.conditions) for rule in rules)
