"""Decides which requests without a result are a problem for an operator, and for how long."""

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from esb.clock import Clock
from esb.engine.delivery.lane import Lane
from esb.engine.outbound import Outbound
from esb.engine.store.records import NewMessage
from esb.errors import Problem, StepTimeout
from esb.message.caller_rules import digest_value, name_invalid_input

FAILURE_SHOWN_S: Final = 900.0
"""The longest time for which the status shows the last failure of a route."""
_FAULTS_OF_CODE: Final = ("M290", StepTimeout.code)
_FAULTS_OF_EXPRESSIONS: Final = ("M25", "M261")
"""The beginnings of the codes that a wrong value and a wrong expression have in common."""
_NOT_FOR_ADDRESS: Final = "M262"
FAILURES_OF_EVERY_CALLER: Final = 10
"""So many failed expressions, before a configuration has given its first result, are taken for a fault of the route."""


class Backend(Struct, frozen=True):
    """The state of a target at the moment when a request ended."""

    lane: Lane
    answers: int
    """The number of its responses until then."""
    rows: frozenset[int]
    """The deliveries that it was working on."""

    @property
    def is_still_busy(self) -> bool:
        """Whether the target still works on a delivery that it had when the request ended."""
        return not self.rows.isdisjoint(self.lane.outcomes.commits.in_flight)


class FailedRead(Struct, frozen=True, kw_only=True):
    """The last request of a route that got no result."""

    at: float
    uid: str
    """Empty if the request was not stored."""
    code: str
    reason: str
    count: int = 1
    """The number of such requests in this series."""
    backends: Sequence[Backend] = ()
    """The targets that the request has waited for."""
    is_outage: bool = False
    """These targets were known to fail."""


class RequestProblems:
    """Keeps the failures of requests by route.

    An outage ends when its targets work again, and any other failure when a request gets a result.
    """

    def __init__(self, outbound: Outbound, clock: Clock, is_down: Callable[[str], bool]) -> None:
        self._outbound = outbound
        self._clock = clock
        self._is_down = is_down
        self._failures: dict[str, FailedRead] = {}
        self._abandoned: dict[str, FailedRead] = {}
        self._working_configs: dict[str, str] = {}
        """By route: the hash of the last configuration that has given a result."""
        self._failed_expressions = Counter[tuple[str, str]]()
        """By route and hash of its configuration."""

    def list_open(self) -> dict[str, FailedRead]:
        """Returns the failures that need an operator now, by route."""
        hanging = {route: failure for route, failure in self._abandoned.items() if self._has_failed_since(failure)}
        lasting = {route: failure for route, failure in self._failures.items() if self._lasts(failure)}
        return hanging | lasting

    def add_failure(self, route: str, failure: FailedRead, targets: Iterable[str]) -> None:
        """Records a failure that its caller has not caused."""
        backends = self._observe(targets)
        failing = list(filter(self._is_failing, backends))
        before = self._failures.get(route)
        count = before.count + 1 if before is not None and self._lasts(before) else 1
        self._failures[route] = replace(failure, count=count, backends=failing or backends, is_outage=bool(failing))

    def add_abandoned(self, route: str, failure: FailedRead, targets: Sequence[str], deadline: float) -> None:
        """Records a request whose caller has left.

        It is a problem only if a target fails, or is still silent at the `deadline`. The oldest such request is kept,
        or impatient callers would hide a target that hangs.
        """
        backends = self._observe(targets)
        failure = replace(failure, reason=f"{failure.reason}, and {', '.join(targets)} has not responded")
        before = self._abandoned.get(route)
        if any(map(self._is_failing, backends)):
            self.add_failure(route, failure, targets)
        elif before is None or not any(map(self._is_silent, before.backends)):
            self._abandoned[route] = replace(failure, at=deadline, backends=backends)

    def add_result(self, message: NewMessage, status: int) -> None:
        """Records that a request got a result, which ends the recorded failure of its route.

        The failure stays if this result did not need the failed targets, for example because it came from the cache.
        """
        route = message.route
        if status < 400:
            self._working_configs[route] = message.config_hash
        failure = self._failures.get(route)
        if failure is None:
            return
        lowest_failing_status = 400 if failure.code == "D460" else 500
        if status >= lowest_failing_status:
            return
        uses_broker = self._outbound.uses_broker
        if all(self._has_answered(backend) or uses_broker(backend.lane) for backend in failure.backends):
            del self._failures[route]

    def count_errors(self, message: NewMessage, errors: Sequence[Problem]) -> None:
        """Counts a request for which an expression has failed."""
        if _is_of_expression(errors):
            self._failed_expressions[message.route, message.config_hash] += 1

    def _fails_for_everybody(self, message: NewMessage) -> bool:
        """Whether the route seems broken for all callers: under this message's configuration it has failed many
        requests, and has not given a result yet.
        """
        if self._working_configs.get(message.route) == message.config_hash:
            return False
        return self._failed_expressions[message.route, message.config_hash] >= FAILURES_OF_EVERY_CALLER

    def is_wrong_value(self, message: NewMessage, errors: Sequence[Problem], last: tuple[int, str] | None) -> bool:
        """Whether a request has failed because of a value from its caller, and not because of a fault in the route.

        The value may have stopped it before any target was asked, or at the last target. `last` has the row and the
        target of the last delivery.
        """
        if any(error.code in _FAULTS_OF_CODE for error in errors):
            return False
        if last is None:
            return not (_is_of_expression(errors) and self._fails_for_everybody(message))
        return self._find_refused(*last) is not None

    def name_invalid(self, message: NewMessage, errors: Sequence[Problem], last: tuple[int, str] | None) -> str:
        """Names the part of a failed request that is known to have an invalid value; "" if there is none.

        Before a target has responded, only the caller can have given a value that no address may have.
        """
        if last is None and any(error.code == _NOT_FOR_ADDRESS for error in errors):
            return "the request"
        refused = None if last is None else self._find_refused(*last)
        return name_invalid_input(message.source, message.headers, set(map(digest_value, refused or ())), errors)

    def _find_refused(self, row: int, target: str) -> Sequence[str] | None:
        return self._outbound.lanes[target].outcomes.failures.find_refused(row)

    def _observe(self, targets: Iterable[str]) -> list[Backend]:
        """Returns the present state of these targets."""
        lanes = [self._outbound.lanes[name] for name in targets]
        return [
            Backend(lane=lane, answers=lane.outcomes.outage.answers, rows=frozenset(lane.outcomes.commits.in_flight))
            for lane in lanes
        ]

    def _lasts(self, failure: FailedRead) -> bool:
        """Whether a failure is recent and, if it is an outage, one of its targets still fails."""
        is_recent = self._clock.now() < failure.at + FAILURE_SHOWN_S
        return is_recent and (not failure.is_outage or any(map(self._is_failing, failure.backends)))

    def _has_failed_since(self, failure: FailedRead) -> bool:
        """Whether a target of an abandoned request fails now, or is silent beyond the deadline."""
        hangs = self._clock.now() >= failure.at and any(map(self._is_silent, failure.backends))
        return self._lasts(failure) and (hangs or any(map(self._is_failing, failure.backends)))

    def _has_answered(self, backend: Backend) -> bool:
        """Whether the target has responded since it was observed, or a reload has replaced it."""
        lane = backend.lane
        return self._outbound.lanes.get(lane.name) is not lane or lane.outcomes.outage.answers != backend.answers

    def _is_failing(self, backend: Backend) -> bool:
        """Whether a target has not responded since it was observed, and is failing or down."""
        lane = backend.lane
        return not self._has_answered(backend) and (lane.outcomes.outage.has_failed or self._is_down(lane.name))

    def _is_silent(self, backend: Backend) -> bool:
        """Whether a target seems to hang: it still works on deliveries that it had when a request ended, and has not
        responded since.
        """
        return backend.is_still_busy and not self._has_answered(backend)


def _is_of_expression(errors: Sequence[Problem]) -> bool:
    return any(error.code.startswith(_FAULTS_OF_EXPRESSIONS) for error in errors)
