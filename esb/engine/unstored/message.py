"""One message of a request in memory: the request itself, or one that has entered another route."""

from msgspec import Struct
from msgspec.structs import replace

from esb.config.specs.components import ReplySpec
from esb.engine.staged.resume import Resumed
from esb.engine.store.outbox.accounting import WAITING_STATES
from esb.engine.store.outbox.rows import END_SEVERITY, STATE_BY_SEVERITY
from esb.engine.store.records import MessageState, NewMessage
from esb.engine.store.staged.sequential_requests import SequenceState
from esb.engine.store.staged.step_requests import RequestState
from esb.engine.unstored.delivery import UnstoredDelivery
from esb.plugin.remote_steps import Answer, requested_route


class Asker(Struct, eq=False):
    """Waits for the reply of a message and its successors: the caller of the request, or a step with its `call`."""

    spec: ReplySpec
    deadline: float | None
    call: UnstoredDelivery | None = None
    answer: Answer | None = None
    """The answer that is saved with its first message."""

    def waits_for(self, name: str) -> bool:
        """Whether the response of this target, or the reply of a step in `route:NAME`, is the awaited one."""
        if self.spec.kind == "from":
            return self.spec.target == name
        return requested_route(name) is not None


class UnstoredMessage(Struct, eq=False):
    """The state of one message in memory."""

    planned: NewMessage
    """The message with the stage, the state and the decisions of its latest plan."""
    parent: UnstoredMessage | None
    asker: Asker
    deliveries: list[UnstoredDelivery] = []
    copies: list[NewMessage] = []
    """The messages that outlive the request. They are stored with its record, and go on from there."""
    answers: dict[int, dict[str, Answer]] = {}
    """The answers that its steps have had, by step and name."""
    decided: dict[tuple[int, str], Answer] = {}
    """Those of them that no target has given, such as failures and replies from the cache."""
    restored: dict[str, Resumed] = {}
    plan_at: float | None = 0.0
    """The time from which its planning can go on; None while it waits for an outcome."""
    has_asked: bool = False
    """It has left a step with requests."""

    @property
    def state(self) -> MessageState:
        """The state of the message, which follows from its plan and its deliveries."""
        planned = self.planned
        if planned.stage or planned.state != "open":
            return planned.state
        worst = 0
        for item in self.deliveries:
            if item.request is None:
                if item.state in WAITING_STATES:
                    return "open"
                worst = max(worst, END_SEVERITY[item.state])
        return STATE_BY_SEVERITY[worst]

    def can_be_planned(self, now: float) -> bool:
        """Whether planning can continue now.

        The message must be at a stage, and have an outcome to go on with or a request whose time is over.
        """
        if not self.planned.stage:
            return False
        if self.plan_at is not None:
            return self.plan_at <= now
        return any(item.is_overdue(now) for item in self.deliveries)

    def step_state(self, stop: int, now: float, *, is_serial: bool) -> RequestState | SequenceState:
        """Returns the state of the requests of the step at index `stop`, as the store would give it."""
        known = self.answers.get(stop, {})
        answers = dict(known)
        failed: dict[str, Answer] = {}
        waiting: dict[str, float | None] = {}
        marks: dict[str, bytes] = {}
        last = 0
        for item in self.deliveries:
            request = item.request
            if request is None or request.step != stop:
                continue
            last = item.row.nr
            if request.name in known:
                continue
            marks[request.name] = request.about
            is_between_attempts = is_serial and item.lane is None
            if item.answer is not None:
                answers[request.name] = replace(item.answer, about=request.about)
            elif item.state in WAITING_STATES and not (is_between_attempts and item.is_overdue(now)):
                waiting[request.name] = item.row.expires
            else:
                failed[request.name] = _failure_of(item, request.about)
        if is_serial:
            return SequenceState(answers, failed, frozenset(waiting), {}, last)
        return RequestState(answers, waiting, failed, {}, marks)


def _failure_of(item: UnstoredDelivery, about: bytes) -> Answer:
    """Returns the failed answer for a request that got no response."""
    reason = "no answer in time" if item.state in WAITING_STATES else item.reason or item.state
    return Answer(reason=reason, about=about, unsure=item.may_have_acted, rejected=item.cause == "rejected")
