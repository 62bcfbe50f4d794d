"""One delivery of a request in memory: its way to the lane, and its outcomes."""

import asyncio

from msgspec import Struct
from msgspec.structs import replace

from esb.engine.delivery.lane import Lane
from esb.engine.delivery.prefetch_window import PrefetchWindow
from esb.engine.outbound import Outbound
from esb.engine.store.outbox.accounting import WAITING_STATES
from esb.engine.store.outbox.rows import MAYBE_SENT_NOTE
from esb.engine.store.records import (
    MAY_REPEAT,
    QUESTION_NOTES,
    AttemptRecord,
    DeliveryState,
    NewDelivery,
    Settlement,
    StoredDelivery,
)
from esb.engine.store.staged.sequential_requests import has_reached_target
from esb.message.causes import Cause
from esb.plugin.remote_steps import Answer, requested_route
from esb.plugin.targets import Reply


class StepRequest(Struct, frozen=True):
    """The place of a delivery among the requests of a step. `about` is its fingerprint."""

    step: int
    name: str
    about: bytes
    label: str
    is_serial: bool


class UnstoredDelivery(Struct, eq=False):
    """Tracks one delivery that exists only in memory: hands it over for sending, and receives its outcomes."""

    planned: NewDelivery
    row: StoredDelivery
    request: StepRequest | None
    """None for a delivery to a recipient."""
    outbound: Outbound
    changed: asyncio.Event
    """Wakes its request."""
    state: DeliveryState
    reason: str
    is_behind_others: bool
    """Earlier deliveries of its order key may still wait in the store."""
    cause: Cause = ""
    note: str = ""
    ended_at: float | None = None
    answer: Answer | None = None
    reply: Reply | None = None
    outcomes: list[Settlement] = []
    has_news: bool = False
    """Its request has not yet acted on its last outcome."""
    lane: Lane | None = None
    """The lane to which it was given, until its outcome."""
    window: PrefetchWindow | None = None
    """The way to the broker, if it has taken that."""

    @property
    def is_in_flight(self) -> bool:
        return self.lane is not None and self.row.row in self.lane.outcomes.commits.in_flight

    @property
    def failed_attempts(self) -> list[AttemptRecord]:
        return [outcome.attempt for outcome in self.outcomes if outcome.attempt is not None]

    @property
    def may_have_acted(self) -> bool:
        """Whether the target may have acted although the delivery has failed."""
        is_call = requested_route(self.row.target) is not None
        return is_call or self.row.maybe_sent or any(map(has_reached_target, self.failed_attempts))

    def is_overdue(self, now: float) -> bool:
        """Whether the delivery still waits although its time is over."""
        return self.state in WAITING_STATES and self.row.expires is not None and self.row.expires <= now

    def must_be_sent(self, now: float) -> bool:
        """Whether the delivery is due, and the present lane of its target does not have it.

        A reload may have replaced the lane in which it waits. A delivery for the broker may have been dropped, as it is
        for an outage of the broker.
        """
        lane = self.outbound.lanes.get(self.row.target)
        if self.state != "due" or self.row.due > now or lane is None or self.is_in_flight:
            return False
        return lane is not self.lane or (self.window is not None and not self.window.contains(self.row))

    def send(self) -> None:
        """Gives the delivery to the lane of its target, or to the broker if the nodes share the target's limits.

        A request that leaves no record must not reach the broker's disk either.
        """
        self._withdraw()
        row = self.row
        row.on_outcome = self._note_outcome
        self.lane = self.outbound.lanes[row.target]
        if row.is_recorded and self.request is None and self.outbound.uses_broker(self.lane):
            self.window = self.outbound.relay.windows[row.target]
            self.window.add_local(row)
        else:
            self.lane.queue.add_local(row)

    def end(self, state: DeliveryState, now: float) -> None:
        """Ends the delivery in this state. It gets no further attempt, and the outcome of a running one is ignored."""
        self._withdraw()
        self.state = state
        self.ended_at = now

    def end_call(self, answer: Answer, cause: Cause, now: float) -> None:
        """Ends the call of a route with its answer, which may say why there is no reply."""
        self.end("delivered" if answer.status else "dropped", now)
        self.row.attempts += 1
        self.reason = answer.reason
        self.cause = cause
        self.answer = answer if answer.status else None
        self.has_news = True

    def _withdraw(self) -> None:
        """Takes the delivery out of its lane's queue. Its row is also marked as withdrawn, because a worker that waits
        for its rate limit keeps it.
        """
        if self.lane is None:
            return
        left = self.row
        self.row = replace(left, on_outcome=None)
        left.is_withdrawn = True
        left.on_outcome = _ignore_outcome
        self.lane.queue.remove_local(left.row)
        if self.window is not None:
            self.window.remove_local(left.row)
        self.lane = self.window = None

    def _note_outcome(self, outcome: Settlement, reply: Reply | None) -> None:
        """Takes over the outcome of an attempt, as the store does for other deliveries, and wakes the request."""
        row = self.row
        self.lane = self.window = row.on_outcome = None
        self.outcomes.append(outcome)
        self.state = outcome.state
        self.reason = outcome.reason
        self.cause = outcome.cause
        self.note = outcome.note
        self.answer = outcome.answer
        self.reply = reply
        row.attempts += outcome.counts
        row.maybe_sent = outcome.maybe_sent or (row.maybe_sent and outcome.note != MAY_REPEAT)
        if outcome.state == "due":
            row.due = outcome.due or 0.0
            row.question = outcome.note if outcome.note in QUESTION_NOTES else ""
            row.maybe_received = outcome.note == MAYBE_SENT_NOTE
        else:
            self.ended_at = self.outbound.clock.now()
            self.has_news = True
        self.changed.set()


def _ignore_outcome(outcome: Settlement, reply: Reply | None) -> None:
    """Ignores the outcome of a delivery that was withdrawn."""
