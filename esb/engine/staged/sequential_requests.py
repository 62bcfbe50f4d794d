"""The requests of a SerialStep, which are sent one after the other."""

from collections.abc import Mapping

from msgspec.structs import replace

from esb.engine.routing.requests import (
    PlannedRequest,
    plan_route_request,
)
from esb.engine.routing.step_runner import PlanEnded
from esb.engine.staged.present_reads import find_lifetime_s, give_up, limit_request
from esb.engine.staged.repeated_requests import decide_repeat, request_label
from esb.engine.staged.request_protocol import ReplySource, UnknownReplies, request_fingerprint
from esb.engine.staged.resume import Resumed
from esb.engine.store.journeys import delivery_id
from esb.engine.store.outbox.facts import REQUESTS_PER_STEP, request_numbers
from esb.engine.store.staged.final_answers import READ_LABEL
from esb.engine.store.staged.sequential_requests import SequenceState
from esb.engine.store.staged.stages import StageProgress
from esb.engine.store.staged.step_requests import RequestTurn
from esb.errors import MessageError, describe
from esb.message.message import PAGE_HEADER
from esb.plugin.remote_steps import Answer, Question, requested_route

UNDOES_HEADER = "undoes"
"""The header that names the delivery which a request undoes."""


class SequentialRequests:
    """Plans the requests of a step that sends one after the other (a SerialStep). It implements `StepRequests`."""

    def plan_turn(self, waiting: Resumed, state: SequenceState, now: float) -> RequestTurn | None:
        """Plans the next request, or continues the message when there is none."""
        planner = waiting.planner
        row = waiting.row
        stop = waiting.stop
        new_replies = dict(state.unsaved)
        unmatched = list(waiting.release.unmatched)
        ids = {**waiting.release.ids, **_undoable_ids(waiting, state.requests)}
        if (target := _find_missed_by_tick(waiting, state, now)) is not None:
            return give_up(waiting, target)
        while True:
            replies = {**state.answers, **new_replies}
            request, is_skipped = _next_request(waiting, replies)
            if is_skipped:
                return RequestTurn(waiting.go_on().progress)
            if request is None:
                return RequestTurn(waiting.go_on(replies).progress, new_replies)
            if request.called in state.waiting:
                return RequestTurn(StageProgress(message=row, stage=row.stage), new_replies) if new_replies else None
            if request.fault:
                new_replies[request.called] = unsent_reply(request.fault)
                continue
            try:
                planned, request = _plan_request(waiting, request, state.last + 1, ids, now)
                delivery = planned.delivery
                made = planned.copies
                route = requested_route(request.target)
                made = made if route is None else (plan_route_request(planner, route, request.message, delivery.nr),)
            except (PlanEnded, MessageError) as error:
                new_replies[request.called] = unsent_reply(describe(error))
                continue
            fingerprint = request_fingerprint(request, delivery)
            label = request_label(planner.route.steps, stop, request.target, request.name)
            label = READ_LABEL if request.promise == "only_reads" else label
            repeat = decide_repeat(waiting, delivery, fingerprint, label, () if request.undoes else unmatched)
            if repeat.answer is not None:
                new_replies[request.called] = repeat.answer
                ids[request.called] = repeat.answer.id
                unmatched.remove(next(item for item in unmatched if item.about == repeat.answer.about))
                continue
            sent = repeat.delivery if replies else limit_request(waiting, repeat.delivery, now)
            progress = StageProgress(message=row, made=made, deliveries=[sent], stage=row.stage)
            labels = {request.called: label}
            calls = {} if repeat.call is None else {made[0].uid: repeat.call}
            return RequestTurn(progress, new_replies, {request.called: fingerprint}, labels, delivery.nr, calls)

    def replay(self, waiting: Resumed, reply_to: ReplySource) -> dict[str, Answer] | UnknownReplies | None:
        """Collects the replies to the step's requests from `reply_to`, without sending anything. Returns
        `UnknownReplies` at the first request whose reply is not known, and None if the message skips the step.
        """
        replies: dict[str, Answer] = {}
        sent: dict[str, str] = {}
        while True:
            request, is_skipped = _next_request(waiting, replies)
            if request is None:
                return None if is_skipped else replies
            name = request.called
            number = request_numbers(waiting.stop).start + len(replies)
            if request.fault:
                replies[name] = unsent_reply(request.fault)
                continue
            planned, request = _plan_request(waiting, request, number, sent, waiting.row.accepted_at)
            if (reply := reply_to(request, planned)) is None:
                return UnknownReplies((request.target,))
            replies[name] = reply
            sent[name] = delivery_id(waiting.row.uid, request.target, number, 0)


def _find_missed_by_tick(waiting: Resumed, state: SequenceState, now: float) -> str | None:
    """Returns the target of a step's first request for a present value, if its tick can get no reply any more."""
    lifetime_s = find_lifetime_s(waiting)
    if lifetime_s is None or state.answers or now < waiting.row.accepted_at + lifetime_s:
        return None
    unanswered = [name for name, answer in state.unsaved.items() if not answer.rejected]
    return next((state.requests[name][0] for name in unanswered if name in state.requests), None)


def _undoable_ids(waiting: Resumed, requests: Mapping[str, tuple[str, int]]) -> dict[str, str]:
    """Returns the delivery id of each sent request by its name, so that a later request can undo it. The result is
    empty for a step that fetches pages, which are never undone.
    """
    if waiting.step.effect.responses:
        return {}
    return {name: delivery_id(waiting.row.uid, target, nr, 0) for name, (target, nr) in requests.items()}


def _next_request(waiting: Resumed, replies: Mapping[str, Answer]) -> tuple[Question | None, bool]:
    """Asks a step that sends its requests one after the other for the next request, given the replies so far.

    Returns that request or None, and whether the message skips the step.
    """
    found = waiting.call(lambda given: (waiting.step.step.following(given, replies), False))
    return found or (None, True)


def _plan_request(
    waiting: Resumed, request: Question, number: int, sent: Mapping[str, str], now: float
) -> tuple[PlannedRequest, Question]:
    """Plans a request, and returns it as it is sent. One that undoes another names that delivery in a header, and does
    not expire."""
    stop = waiting.stop
    number = max(number, request_numbers(stop).start)
    if number not in request_numbers(stop):
        fault = f"the step has sent {REQUESTS_PER_STEP} requests for this message, which is its limit"
        raise MessageError(f"{fault}. Replay the message", code="M354")
    undone_delivery = sent.get(request.undoes)
    if undone_delivery is not None:
        message = request.message.with_header(UNDOES_HEADER, undone_delivery)
        request = replace(request, message=message)
    timeout = waiting.step.step.timeout
    planned = waiting.request(request, number, None if timeout is None else now + request.after + timeout)
    if request.page:
        own = planned.delivery.headers
        headers = {**(waiting.row.headers if own is None else own), PAGE_HEADER: request.page}
        planned = replace(planned, delivery=replace(planned.delivery, headers=headers))
    if request.undoes:
        return replace(planned, delivery=replace(planned.delivery, expires=None)), request
    if request.after:
        return replace(planned, delivery=replace(planned.delivery, due=now + request.after)), request
    return planned, request


def unsent_reply(reason: str) -> Answer:
    """Returns the failed answer that stands for a request which cannot be sent."""
    return Answer(reason=f"the request cannot be sent: {reason}")
