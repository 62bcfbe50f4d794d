"""Runs a staged step for a stored message: calls its functions, plans its requests, and applies their replies."""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

from msgspec import Struct
from msgspec.structs import replace

from esb.engine.routing.compiled_route import (
    STAGED_KINDS,
    CompiledStep,
)
from esb.engine.routing.plan_context import DecisionLog, PlanContext, PlanListener
from esb.engine.routing.planner import Planner
from esb.engine.routing.probe_mark import NOT_SENT
from esb.engine.routing.purpose import call_as_repeat, planning_with
from esb.engine.routing.step_runner import PlanEnded
from esb.engine.routing.watches.indexed_reads import Path, is_on_first_page
from esb.engine.routing.xml_copies import note_xml_losses
from esb.engine.store.records import (
    NewDelivery,
    NewMessage,
)
from esb.errors import MessageError
from esb.message.delivery_marks import MAY_MISS_KEY, MISS_IS_REJECTION, MISS_IS_RESPONSE, REPEATABLE_KEY, REQUEST_ID_KEY
from esb.message.guesses import WORK, call_with, note_guess
from esb.message.ids import derived_uid
from esb.message.message import Message
from esb.message.part_names import Names
from esb.plugin.remote_steps import Answer, Question, RemoteStep, requested_route


class PlannedRequest(Struct, frozen=True):
    """A request as a delivery, with the copies that its target's steps send aside."""

    delivery: NewDelivery
    copies: Sequence[NewMessage] = ()


class StepCall[T]:
    """A stand-in step that calls a function, so that the real step's `if` and error handling apply. `result` keeps what
    the function has returned.
    """

    def __init__(self, call: Callable[[Message], T]) -> None:
        self._call = call
        self.result: T | None = None

    def apply(self, message: Message) -> Sequence[Message]:
        self.result = self._call(message)
        return (message,)


@dataclass(eq=False, repr=False)
class AnsweredStep:
    """A RemoteStep with its replies, which is pure like any other step.

    A reply may have a further page if all `_reads` stay on its first page. `_refused` are the targets whose
    refusal the step may take for "not found". `_doubted` are the targets whose "not found" is an unexpected
    web page."""

    _step: RemoteStep
    _answers: Mapping[str, Answer]
    _reads: Sequence[Path]
    _refused: Sequence[str]
    _doubted: Sequence[str]
    _names: Names

    def apply(self, message: Message) -> Sequence[Message]:
        try:
            result = self._add_answers(message)
        except MessageError as error:
            if self._refused:
                error.is_unanswered = True  # no outcome drops the message
            elif error.outcome is not None and not error.is_unanswered:
                self._note_web_pages()
            raise
        self._note_refusals()
        self._note_web_pages()
        return result

    def _note_refusals(self) -> None:
        for target in self._refused:
            meaning = f'{target} has refused a lookup or its response is incomplete, and that counts as "not found"'
            remedy = "look up the cause in the message's attempts. Then correct the request, the rights or max_reply"
            note_guess(meaning, remedy, is_notice=True)

    def _note_web_pages(self) -> None:
        for target in self._doubted:
            meaning = (
                f'{target} has answered with a web page, unlike its other responses, and that counts as "not found"'
            )
            remedy = f"no known key is found there either. Check whether {target} is down, and release when it works"
            note_guess(meaning, remedy, is_notice=True)

    def _add_answers(self, message: Message) -> Sequence[Message]:
        if self._reads and any(answer.further for answer in self._answers.values()):
            whole = {name: replace(answer, further="") for name, answer in self._answers.items()}
            with suppress(MessageError):  # the further page may be its cause
                result = self._step.answered(message, whole)
                if all(is_on_first_page(path, after) for after in result for path in self._reads):
                    return result
        return self._step.answered(message, self._answers)

    def explain_result(self, message: Message) -> str:
        """For `esb explain`: which targets replied, and why the others did not."""
        answers = {self._names.shown("target", name): answer for name, answer in self._answers.items()}
        texts = (f"{name} {'answered' if answer.found else answer.missing}" for name, answer in answers.items())
        return ", ".join(texts)


def call_step[T](
    planner: Planner, stop: int, message: Message, call: Callable[[Message], T], decisions: DecisionLog
) -> T | None:
    """Calls a function of a staged step, with the `if` and the error handling of any other step.

    Returns None when the message skips the step. Raises PlanEnded or Invalid."""
    stand_in = StepCall(call)
    context = PlanContext(decisions, message.raw, message.headers)
    planner.steps.run([replace(planner.route.steps[stop], step=stand_in)], [message], context)
    if decisions.doubts:
        planner.doubts.require_none(decisions.doubts, message)
    return stand_in.result


def plan_request(
    planner: Planner,
    stop: int,
    question: Question,
    number: int,
    until: float | None,
    stored_headers: Mapping[str, str],
    decisions: DecisionLog,
) -> PlannedRequest:
    """Plans a request of a staged step as a delivery with this number. Raises PlanEnded or Invalid."""
    message = question.message
    context = PlanContext(decisions.with_same_lookups(), message.raw, stored_headers, first_step=number)
    step = planner.route.steps[stop]
    target = step.request_targets[question.target]
    work = planner.work_for(message.uid, context.decisions, documents=[])
    route = requested_route(question.target)
    if route is None:
        call_with(WORK, work, planner.recipients.add_delivery, target, message, context)
        delivery = context.deliveries[0]
    else:
        body, media = call_with(WORK, work, planner.recipients.encode_body, message, context)
        if body is not None:
            is_final = planner.loses_xml_in(route)
            call_with(WORK, work, partial(note_xml_losses, message, body.data or b"", is_final=is_final))
        delivery = NewDelivery(target=question.target, body=body, due=message.accepted_at, media=media)
    if delivery.target != question.target:  # the stand-in of a test message accepts deliveries, but does not reply
        delivery = replace(delivery, target=question.target, state="dropped", reason=NOT_SENT)
    deadlines = [time for time in (delivery.expires, until) if time is not None]
    if not message.hops and planner.route.reading.applies_to(message.source):  # also in the queue of a broker
        deadlines.append(message.accepted_at + planner.route.reading.timeout_s)
    delivery = replace(delivery, nr=number, expires=min(deadlines, default=None))
    if target.responds_once and not step.serial:
        times_asked = sum(question.target in earlier.request_targets for earlier in planner.route.steps[: stop + 1])
        request_id = f"{message.uid}.{question.target}.q{times_asked}"
        delivery = replace(delivery, values={**delivery.values, REQUEST_ID_KEY: request_id})
    if question.promise or question.target in step.spec.promises:
        delivery = replace(delivery, values={**delivery.values, REPEATABLE_KEY: ""})
    if question.number == 1 and _may_miss(step, question.target):  # a later page must exist
        meaning = MISS_IS_REJECTION if question.target in planner.route.own_404_rules else MISS_IS_RESPONSE
        delivery = replace(delivery, values={**delivery.values, MAY_MISS_KEY: meaning})
    copies = planner.copies.plan_all(context) if context.copies else ()
    if context.decisions.doubts:
        planner.doubts.require_none(context.decisions.doubts, message)
    return PlannedRequest(delivery, [replace(copy, uid=derived_uid(copy.uid, question.target)) for copy in copies])


def _may_miss(step: CompiledStep, target: str) -> bool:
    """Whether a request is a lookup whose step says what happens if nothing is found. A write is no lookup."""
    effect = step.effect
    is_lookup = effect.lookup == step.spec.names.shown("target", target)
    return effect.expects_misses and (is_lookup or not step.request_targets[target].may_change)


def _find_rejected(step: CompiledStep, answers: Mapping[str, Answer]) -> Sequence[str]:
    """Returns the targets that have refused a lookup which may miss, or whose "not found" is doubtful. There are none
    if the step has enough responses of others.
    """
    refused = [name for name in step.request_targets if name in answers and answers[name].rejected]
    if refused and not step.serial and step.step.enough(answers, len(refused)):
        return ()
    return [name for name in refused if _may_miss(step, name)]


def plan_route_request(planner: Planner, route: str, message: Message, number: int) -> NewMessage:
    """Plans the message by which the request with this number enters a route. Raises PlanEnded or Invalid."""
    context = PlanContext(DecisionLog(), message.raw, message.headers)
    record = planner.plan_in_route(route, message, context, uid_parts=("call", route, str(number)), made="call")
    return replace(record, part=number)


def apply_answers(
    planner: Planner,
    stop: int,
    message: Message,
    answers: Mapping[str, Answer],
    decisions: DecisionLog,
    listener: PlanListener | None = None,
) -> Message:
    """Runs a staged step with the replies to its requests, and returns the resulting message. Raises PlanEnded or
    Invalid.
    """
    context = PlanContext(decisions, message.raw, message.headers, listener)
    try:
        return planner.steps.run([_with_answers(planner, stop, answers)], [message], context)[0]
    except PlanEnded as ended:
        if ended.state == "dropped":  # no plan follows, in which the doubts would be reviewed
            planner.doubts.require_none(decisions.doubts, message)
        raise


def _with_answers(planner: Planner, stop: int, answers: Mapping[str, Answer]) -> CompiledStep:
    """Binds the step at `stop` to the replies to its requests, so that it can run like a pure step."""
    step = planner.route.steps[stop]
    reads = planner.route.indexed_reads.get(stop, ())
    rejected = _find_rejected(step, answers)
    answered = AnsweredStep(
        _step=step.step,
        _answers=answers,
        _reads=reads,
        _refused=[name for name in rejected if not answers[name].status],
        _doubted=[name for name in rejected if answers[name].status],
        _names=step.spec.names,
    )
    return replace(step, step=answered, members=replace(step.members, explain_result=answered.explain_result))


def message_before(
    planner: Planner,
    stop: int,
    message: Message,
    begin: int,
    answers: Mapping[int, Mapping[str, Answer]],
    earlier: DecisionLog,
) -> Message:
    """Computes the message as it arrives at a staged step.

    The steps before it run again, since they are pure. Steps that send requests get their stored `answers`, and SQL
    lookups give the rows in the `earlier` decisions."""
    context = PlanContext(earlier.with_same_lookups(), message.raw, message.headers)
    steps = []
    for index, step in enumerate(planner.route.steps[begin:stop], begin):
        if step.kind == "remote":
            steps.append(_with_answers(planner, index, answers.get(index, {})))
        elif step.kind not in STAGED_KINDS:
            steps.append(step)
    with planning_with(is_restore=True):
        return call_as_repeat(planner.steps.run, steps, [message], context)[0]
