"""One request in memory, with the states of its deliveries."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping

from msgspec import Struct, field
from msgspec.structs import replace

from esb.engine.delivery.lane import Lane
from esb.engine.routing.planner import Planner
from esb.engine.store.outbox.accounting import WAITING_STATES
from esb.engine.store.outbox.facts import step_of_request
from esb.engine.store.records import NewMessage, Settlement, StoredDelivery
from esb.engine.store.staged.sequential_requests import SequenceState
from esb.engine.store.staged.step_requests import RequestState
from esb.plugin.remote_steps import Answer
from esb.plugin.targets import Reply


class Undelivered(Struct, frozen=True):
    """A delivery in memory that has not succeeded, with the fields that `read_undelivered` gives for a stored one."""

    id: int
    target: str
    nr: int
    state: str
    expires: float | None
    route: str
    kind: str | None
    code: str | None


class UnstoredDelivery(Struct, eq=False):
    """Tracks one delivery that exists only in memory: hands it over for sending, and receives its outcome.

    `name` and `about` are the name and the fingerprint of a step's request. `lane` has the delivery now. `kind` and
    `code` are those of its last failure.
    """

    row: StoredDelivery
    changed: asyncio.Event
    lanes: Mapping[str, Lane]
    state: str
    reason: str
    name: str
    about: bytes
    lane: Lane | None = None
    kind: str | None = None
    code: str | None = None
    is_rejected: bool = False
    answer: Answer | None = None
    reply: Reply | None = None

    @property
    def is_in_flight(self) -> bool:
        return self.lane is not None and self.row.row in self.lane.outcomes.commits.in_flight

    def needs_action(self, now: float) -> bool:
        """Whether this in-memory delivery must be sent now, or has expired so that its request goes on without it."""
        return self._is_due(now) or (self.state in WAITING_STATES and self.is_overdue(now))

    def is_overdue(self, now: float) -> bool:
        return self.row.expires is not None and self.row.expires <= now

    def _is_due(self, now: float) -> bool:
        """Whether the delivery must be passed to a lane now: it is due, and its target's present lane does not have it.
        A reload may have replaced the lane in which it waits.
        """
        has_new_lane = self.lanes.get(self.row.target) not in (None, self.lane)
        return self.state == "due" and self.row.due <= now and has_new_lane and not self.is_in_flight

    def send_if_due(self, now: float) -> None:
        if self._is_due(now):
            self._leave_lane()
            self.lane = self.lanes[self.row.target]
            self.row.on_outcome = self._note_outcome
            self.lane.queue.add_local(self.row)

    def end(self, state: str) -> None:
        """Ends a waiting delivery in this state, so that it gets no further attempt. An attempt in flight still reports
        its outcome.
        """
        if self.state in WAITING_STATES:
            self.state = state
            if not self.is_in_flight:
                self._leave_lane()

    def _leave_lane(self) -> None:
        """Takes the delivery out of its lane's queue. Its row is also marked as withdrawn, because a worker that waits
        for its rate limit keeps it.
        """
        if self.lane is not None:
            left, self.row = self.row, replace(self.row, on_outcome=None)
            left.is_withdrawn = True
            left.on_outcome = lambda outcome, reply: None
            self.lane.queue.remove_local(left.row)
            self.lane = None

    def _note_outcome(self, outcome: Settlement, reply: Reply | None) -> None:
        """Takes over the outcome of an attempt from the lane, and wakes the request."""
        row = self.row
        self.lane = row.on_outcome = None
        self.reason = outcome.reason
        self.answer = outcome.answer
        self.reply = reply
        self.is_rejected = outcome.cause == "rejected"
        row.attempts += outcome.counts
        row.maybe_sent |= outcome.maybe_sent
        if outcome.attempt is not None:
            self.kind = outcome.attempt.kind
            self.code = outcome.attempt.code
        if self.state == "due" or outcome.state == "delivered":
            self.state = outcome.state
            row.due = outcome.due or 0.0
        self.changed.set()


class UnstoredRequest(Struct, eq=False):
    """The state of one request that is answered in memory, with its deliveries.

    `message` has the plan so far. `failure` is the status and the reason with which the wait has ended. `stuck` were
    the targets that held it up at the last check.
    """

    message: NewMessage
    planner: Planner
    only_reads: bool
    is_abandoned: Callable[[], bool] | None
    deliveries: list[UnstoredDelivery] = []
    changed: asyncio.Event = field(default_factory=asyncio.Event)
    failure: tuple[int, str] | None = None
    stuck: Mapping[int, str] = {}

    async def wait(self) -> None:
        """Waits until a delivery has an outcome, or the responder finds that one is due or the request has failed."""
        await self.changed.wait()
        self.changed.clear()

    def undelivered(self) -> list[Undelivered]:
        return [
            Undelivered(row.row, row.target, row.nr, item.state, row.expires, row.route, item.kind, item.code)
            for item in self.deliveries
            if item.state != "delivered"
            for row in [item.row]
        ]

    def step_state(self, stop: int, known: Mapping[str, Answer], now: float) -> RequestState | SequenceState:
        """Returns the state of the requests of the step at index `stop`, as the store would give it. `known` are the
        answers of its earlier turns.
        """
        own = [item for item in self.deliveries if step_of_request(item.row.nr) == stop]
        answers = dict(known)
        failed = dict[str, Answer]()
        waiting = dict[str, float | None]()
        is_serial = self.planner.route.steps[stop].serial
        for item in (item for item in own if item.name not in known):
            if item.answer is not None:
                answers[item.name] = replace(item.answer, about=item.about)
            elif item.state in WAITING_STATES and not (is_serial and item.lane is None and item.is_overdue(now)):
                waiting[item.name] = item.row.expires
            else:
                reason = "no answer in time" if item.state in WAITING_STATES else item.reason or item.state
                failed[item.name] = Answer(
                    reason=reason, about=item.about, unsure=item.row.maybe_sent, rejected=item.is_rejected
                )
        if is_serial:
            return SequenceState(answers, failed, frozenset(waiting), {}, own[-1].row.nr if own else 0)
        return RequestState(answers, waiting, failed, {}, {item.name: item.about for item in own})
