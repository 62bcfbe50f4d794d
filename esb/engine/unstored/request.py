"""One request in memory: applies the plans and outcomes of its messages, and finds its reply.

`esb.engine.store.staged.replies` does the same for stored messages.
"""

import asyncio
from collections.abc import Callable, Mapping, Sequence

from msgspec.structs import replace

from esb.config.reading_routes import ReadingRoute
from esb.config.specs.components import ReplySpec
from esb.engine.ingress.reading_requests import Undelivered
from esb.engine.outbound import Outbound
from esb.engine.routing import reply_correlation as replies
from esb.engine.routing.planner import Planner
from esb.engine.store.outbox.accounting import WAITING_STATES
from esb.engine.store.outbox.facts import Stage, may_have_asked
from esb.engine.store.outbox.rows import HELD_STATES, RowNumbers, due_delivery
from esb.engine.store.records import NewDelivery, NewMessage
from esb.engine.store.staged.replies import answer_of_reply, describe_missing_reply, describe_unused_reply
from esb.engine.store.staged.responses import message_of_response
from esb.engine.store.staged.stages import StageProgress
from esb.engine.store.staged.step_requests import RequestTurn
from esb.engine.unstored.delivery import StepRequest, UnstoredDelivery
from esb.engine.unstored.message import Asker, UnstoredMessage
from esb.message.causes import Cause
from esb.message.delivery_marks import RESPONSE_ROUTE_KEY
from esb.plugin.remote_steps import ROUTE_PREFIX, Answer, requested_route
from esb.plugin.targets import Reply

_UNFINISHED_STATES = ("open", *HELD_STATES)


class UnstoredRequest:
    """The state of one request that is answered in memory.

    `planners` are those of its route and of the routes behind it. Without `is_recorded` it will only be counted.
    """

    def __init__(
        self,
        accepted: NewMessage,
        planners: Mapping[str, Planner],
        outbound: Outbound,
        numbers: RowNumbers,
        is_abandoned: Callable[[], bool] | None,
        *,
        is_recorded: bool,
    ) -> None:
        self.accepted = accepted
        self.planners = planners
        self.reading: ReadingRoute = planners[accepted.route].route.reading
        self.only_reads = self.reading.applies_to(accepted.source)
        self.is_abandoned = is_abandoned
        self.is_recorded = is_recorded
        self.has_ended = False
        self.messages: list[UnstoredMessage] = []
        """The request's own message first, and each other behind the one that has made it."""
        self.deliveries: list[UnstoredDelivery] = []
        self.changed = asyncio.Event()
        """Set when a delivery has an outcome, when something is due, and when the request has failed."""
        self.reply: Reply | None = None
        self.failure: tuple[int, str] | None = None
        """The status and the reason with which the wait has ended."""
        self.stuck: Mapping[int, str] = {}
        """The targets that held it up at the last check."""
        self._outbound = outbound
        self._clock = outbound.clock
        self._numbers = numbers

    # Plans

    def begin(self, spec: ReplySpec) -> None:
        """Carries out the first plan of the request, whose caller waits for this reply."""
        self._add_message(self.accepted, None, Asker(spec, self.accepted.accepted_at + spec.timeout))

    def apply_turn(self, message: UnstoredMessage, turn: RequestTurn, known: Mapping[str, Answer]) -> None:
        """Carries out the next plan of a message at a stage. `known` are the answers that its step has had before."""
        progress = turn.progress
        before = message.planned
        requests: list[StepRequest] = []
        if may_have_asked(before.stage):
            step = int(Stage.parse(before.stage).detail)
            message.answers[step] = {**known, **turn.answers}
            for name, answer in turn.answers.items():
                message.decided[step, name] = answer
            for name, about in turn.requests.items():
                requests.append(StepRequest(step, name, about, turn.labels[name], is_serial=turn.number is not None))
            if progress.stage != before.stage:
                self._leave_step(message, step, progress)
        message.planned = replace(
            before,
            stage=progress.stage,
            state=progress.state,
            reason=progress.reason,
            cause=progress.cause,
            trace=before.trace if progress.trace is None else progress.trace,
            keys=before.keys or progress.keys,
            turn=progress.turn,
            kept=progress.kept,
        )
        if progress.stage != before.stage:
            message.plan_at = 0.0
        self._carry_out(message, progress.deliveries, requests, progress.made, progress.answer)

    def _add_message(self, planned: NewMessage, parent: UnstoredMessage | None, asker: Asker) -> None:
        planned = planned.before_turn()
        message = UnstoredMessage(planned, parent, asker)
        self.messages.append(message)
        self._carry_out(message, planned.deliveries, (), planned.made_messages, planned.answer)

    def _carry_out(
        self,
        message: UnstoredMessage,
        deliveries: Sequence[NewDelivery],
        requests: Sequence[StepRequest],
        made: Sequence[NewMessage],
        answer: Answer | None,
    ) -> None:
        """Adds the deliveries and messages of a plan, and passes on the reply of its steps.

        The deliveries are either the `requests` of a step, or go to recipients.
        """
        asker = message.asker
        if requests:
            for new, request in zip(deliveries, requests, strict=True):
                self._add_delivery(message, new, request)
        elif deliveries:
            for new in replies.expire_awaited(asker.spec, asker.deadline, deliveries):
                self._add_delivery(message, new, None)
        if answer is not None and (answer.is_refusal or asker.waits_for(ROUTE_PREFIX + message.planned.route)):
            self._take_answer(message, answer)
        for other in made:
            if other.made == "route":
                self._add_message(other, message, asker)
            elif other.made == "call":
                self._add_message(other, message, self._ask_route(message, other))
            else:
                message.copies.append(other)

    def _ask_route(self, caller: UnstoredMessage, called: NewMessage) -> Asker:
        """Returns the asker of a message that a step of `caller` sends to a route."""
        name = (ROUTE_PREFIX + called.route, called.part)
        call = next(item for item in caller.deliveries if (item.row.target, item.row.nr) == name)
        planner = self.planners.get(called.route)
        return Asker(ReplySpec() if planner is None else planner.spec.call_reply, call.row.expires, call)

    def _add_delivery(self, message: UnstoredMessage, new: NewDelivery, request: StepRequest | None) -> None:
        planned = message.planned
        row = due_delivery(self._numbers.next_delivery(), 0, planned, new, new.body or planned.body, 0, False)
        row.is_recorded = self.is_recorded
        if self.is_recorded:
            row.unsaved_ancestors = (planned, self.accepted)
        item = UnstoredDelivery(
            new, row, request, self._outbound, self.changed, new.state, new.reason, row.order_key is not None
        )
        message.deliveries.append(item)
        self.deliveries.append(item)

    def _leave_step(self, message: UnstoredMessage, step: int, progress: StageProgress) -> None:
        """Ends the other requests of a step whose message goes on."""
        message.has_asked = True
        message.restored.clear()
        for item in message.deliveries:
            if item.request is not None and item.request.step == step and item.state != "delivered":
                item.end("superseded", self._clock.now())
                if progress.has_failed and progress.state in HELD_STATES:
                    self._supersede_failure(item)

    def _supersede_failure(self, call: UnstoredDelivery) -> None:
        """Ends the called message or its dead letter, if their failure has become the reason of the calling message."""
        called = next((message for message in self.messages if message.asker.call is call), None)
        if called is None:
            return
        planned = called.planned
        if planned.state in HELD_STATES and planned.reason and call.reason.endswith(planned.reason):
            called.planned = replace(planned, state="superseded", cause="")
        for item in called.deliveries:
            is_refused = item.request is None and item.state == "dead" and not item.row.maybe_sent
            if is_refused and call.reason.endswith(item.reason):
                item.end("superseded", self._clock.now())

    # Outcomes and replies

    def take_outcomes(self, message: UnstoredMessage) -> None:
        """Acts on the deliveries of a message that have ended, or were parked, since the last call."""
        for item in message.deliveries:
            if not item.has_news:
                continue
            item.has_news = False
            if item.request is None:
                self._take_response(message, item)
            else:
                message.plan_at = 0.0

    def _take_response(self, message: UnstoredMessage, item: UnstoredDelivery) -> None:
        """Passes the outcome of a delivery to the route that takes its response, and to the asker that waits for it."""
        asker = message.asker
        is_delivered = item.state == "delivered"
        if is_delivered and RESPONSE_ROUTE_KEY in item.row.values:
            response = message_of_response(item.outcomes[-1], self._clock.now())
            response = replace(response, caller=self.accepted.caller, config_hash=self.accepted.config_hash)
            self._add_message(response, message, asker)
        if item.reply is None or not asker.waits_for(item.row.target):
            return
        if message.parent is None:
            self.reply = self.reply or item.reply
        elif is_delivered and asker.call is None and self.reply is None:
            self.reply = item.reply  # unlike an answer, it has the cookies
            asker.answer = answer_of_reply(item.reply)
        elif is_delivered:
            self._take_answer(message, answer_of_reply(item.reply))

    def _take_answer(self, message: UnstoredMessage, answer: Answer) -> None:
        """Gives the answer of a message to its asker. Only the first one counts."""
        asker = message.asker
        call = asker.call
        if call is None:
            if self.reply is None:
                self.reply = replies.answer_reply(self.accepted.uid, answer)
                asker.answer = answer
        elif call.state in WAITING_STATES:
            call.end_call(answer, "", self._clock.now())
        else:
            has_reply = call.state == "delivered"
            asker.answer = None if has_reply else asker.answer or answer
            reason = message.planned.reason or describe_unused_reply(has_reply=has_reply)
            message.planned = replace(message.planned, reason=reason)

    def end_hopeless_calls(self) -> None:
        """Ends each call of a route that will give no reply."""
        for message in self.messages:
            asker = message.asker
            if asker.call is None or asker.call.state not in WAITING_STATES or self.has_work_for(asker):
                continue
            family = [other for other in self.messages if other.asker is asker]
            ends = [(other.state, other.planned.reason) for other in family]
            reason = _describe_failed_delivery(family) or describe_missing_reply(ends)
            cause: Cause = "rejected" if any(map(_has_rejection, family)) else ""
            asker.call.end_call(Answer(reason=reason), cause, self._clock.now())

    def has_work_for(self, asker: Asker) -> bool:
        """Whether a plan or a delivery is left that may give this asker its reply."""
        for message in self.messages:
            if message.asker is not asker:
                continue
            if message.planned.stage:
                return True
            if asker.spec.kind == "from" and any(map(self._may_respond, message.deliveries)):
                return True
        return False

    def _may_respond(self, item: UnstoredDelivery) -> bool:
        """Whether a delivery is worth waiting for.

        A write is not if it is parked, or if a member of a group may have it: only the store would know which one.
        """
        if self.only_reads:
            return item.state in WAITING_STATES or item.has_news
        lane = self._outbound.lanes.get(item.row.target)
        return item.state == "due" and not (item.row.maybe_sent and lane is not None and lane.spec.members)

    def reply_without_response(self) -> Reply | None:
        """Returns the reply to a request whose work is over without the awaited response, or None if it has none."""
        uid = self.accepted.uid
        own = self.messages[0]
        family = [message for message in self.messages if message.asker is own.asker]
        for message in family:
            if message.planned.state in HELD_STATES:
                return replies.failed_reply(uid, message.planned.state, message.planned.reason)
        failure = _describe_failed_delivery(family)
        if failure and self.only_reads:
            return replies.failed_reply_for(uid, failure)
        if failure or own.state == "open":
            return None
        route = requested_route(own.asker.spec.target or "")
        if route is None or own.state != "done":
            return replies.final_reply(uid, own.state, own.planned.reason)
        return replies.accepted_reply(uid) if route == own.planned.route and not own.has_asked else None

    # The end

    def undelivered(self) -> list[Undelivered]:
        found = []
        for item in self.deliveries:
            if item.state != "delivered":
                row = item.row
                failures = [(attempt.kind, attempt.code) for attempt in item.failed_attempts]
                kind, code = failures[-1] if failures else (None, None)
                found.append(Undelivered(row.row, row.target, row.nr, item.state, row.expires, row.route, kind, code))
        return found

    def expire(self, reason: str) -> None:
        """Expires all messages and deliveries that would wait for a target or an operator."""
        self.has_ended = True
        for message in self.messages:
            if message.state in _UNFINISHED_STATES:
                message.planned = message.planned.ended("expired", message.planned.reason or reason)
        for item in self.deliveries:
            if item.state in WAITING_STATES or item.state == "dead":
                item.end("expired", self._clock.now())


def _describe_failed_delivery(family: Sequence[UnstoredMessage]) -> str:
    """Returns `STATE: reason` of the first delivery that their asker has waited for in vain, or ""."""
    for message in family:
        spec = message.asker.spec
        for item in message.deliveries:
            is_failed = item.request is None and item.state in ("dead", "expired")
            if is_failed and replies.is_awaited(spec, item.planned):
                return f"{item.state}: {item.reason}"
    return ""


def _has_rejection(message: UnstoredMessage) -> bool:
    """Whether a target has refused a delivery of this message, or a request of its steps."""
    if any(item.state == "dead" and item.cause == "rejected" for item in message.deliveries):
        return True
    return any(answer.rejected for answers in message.answers.values() for answer in answers.values())
