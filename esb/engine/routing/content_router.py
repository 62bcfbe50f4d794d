"""Decides which cases of a route are true for a message, and restores earlier decisions."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Protocol

from msgspec import Struct

from esb.config.model import CaseSpec, RouteSpec
from esb.engine.routing.row_use import RowCounter
from esb.errors import MissingField
from esb.expressions import Environment


class CaseMatch(Protocol):
    """The result of evaluating the cases. A `usual` result is the same object each time, so that it can be a cache
    key."""

    @property
    def cases(self) -> tuple[int, ...]: ...

    @property
    def missing(self) -> Sequence[tuple[int, MissingField]]: ...

    @property
    def leaves(self) -> int: ...

    @property
    def usual(self) -> bool: ...

    @property
    def lacks(self) -> str: ...


class Cases(Protocol):
    """A compiled case list (esb.expressions.case_list.Cases)."""

    is_strict: bool

    def choose(self, scope: Mapping[str, Any], /) -> CaseMatch: ...

    def matching(self, scope: Mapping[str, Any], /) -> CaseMatch: ...

    def decided(self, index: int, leaves: int, /, *, held: bool) -> tuple[Leaf, ...]: ...

    @property
    def programs(self) -> Sequence[Any]: ...


class RoutingDecision(Struct, frozen=True, eq=False):
    """The true cases of a message, by index and by name. `missing`: cases that were false because of a missing field,
    with that field. `leaves`: the bits of the conditions' parts that were true, the lowest first. A `usual` decision is
    the same object each time. `lacks` is the field for which the route's outcome `missing` applies."""

    cases: tuple[int, ...]
    names: tuple[str, ...] = ()
    missing: Mapping[str, str] = {}
    leaves: bytes = b""
    usual: bool = False
    lacks: str = ""


class Leaf(Protocol):
    """A part of a condition, and whether it was true."""

    @property
    def text(self) -> str: ...

    @property
    def true(self) -> bool: ...


class CaseDecision(Struct, frozen=True):
    """An evaluated case: whether it was true, and the parts of its condition that decided it. `missing` is the missing
    field that made it false."""

    case: str
    true: bool
    leaves: tuple[Leaf, ...] = ()
    missing: str = ""


class Router:
    """Evaluates the cases of one route. With `match = "first"` the first true case applies, with "all" every true
    one."""

    def __init__(self, cases: Cases, specs: Sequence[CaseSpec], match: str) -> None:
        self.cases = cases
        self.programs = cases.programs
        self.uses = RowCounter()
        self._names = tuple(spec.name for spec in specs)
        self._all = match == "all"
        self._match = cases.matching if self._all else cases.choose
        self._usual: dict[CaseMatch, RoutingDecision] = {}

    def route(self, scope: Mapping[str, Any]) -> RoutingDecision:
        """The cases that are true. Raises ExpressionError, with the index of the case in its attribute `case`, when a
        case fails for any other reason than a missing field."""
        match = self._match(scope)
        routed = self._usual.get(match) or self._to_decision(match)
        self.uses.count(routed.names)
        return routed

    def _to_decision(self, match: CaseMatch) -> RoutingDecision:
        routed = RoutingDecision(
            match.cases,
            tuple([self._names[index] for index in match.cases]),
            {self._names[index]: error.place or str(error) for index, error in match.missing},
            match.leaves.to_bytes((match.leaves.bit_length() + 7) // 8, "little"),
            match.usual,
            match.lacks,
        )
        if match.usual:
            self._usual[match] = routed
        return routed

    def restore(self, names: Sequence[str], missing: Mapping[str, str], leaves: bytes) -> tuple[CaseDecision, ...]:
        """Restores an earlier decision from its stored form: every case that was evaluated. Empty if other
        cases have made the decision."""
        if any(name not in self._names for name in names):
            return ()
        bits = int.from_bytes(leaves, "little")
        last = len(self._names) if self._all or not names else self._names.index(names[0]) + 1
        indexes: Sequence[int] = range(last)
        if self.cases.is_strict and missing and not names:  # the search has stopped, and no other result has counted
            indexes = [index for index in indexes if self._names[index] in missing]
        return tuple(self._restore_case(index, names, missing, bits) for index in indexes)

    def _restore_case(self, index: int, names: Sequence[str], missing: Mapping[str, str], bits: int) -> CaseDecision:
        name = self._names[index]
        if name in missing:
            return CaseDecision(name, False, (), missing[name])
        return CaseDecision(name, name in names, self.cases.decided(index, bits, held=name in names))


def build_router(spec: RouteSpec, environment: Environment) -> Router:
    """Compiles the cases of a route."""
    cases = environment.compile_cases([case.when for case in spec.cases], is_strict=spec.missing is not None)
    return Router(cases, spec.cases, spec.match)
