"""Asks whether deliveries with an unknown outcome have arrived.

A delivery passes its lane up to three times. Its note in the store says how far it is, so that each step holds after a
crash, on any node, and keeps its place in the order:

    possibly sent --waits--> WAITS_TO_ASK --is asked about--> delivered, parked, or MAY_REPEAT --is sent--> no note
"""

import asyncio
import re
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, Final, Literal

from msgspec import Struct
from msgspec.structs import replace

from esb.config.policies.retry import Dead, DeliveryHistory, Failure, Park, classify, decide
from esb.config.specs.targets import AskFirst
from esb.engine.delivery.delivery_builder import NeedsAttention
from esb.engine.delivery.failure_summary import summarise
from esb.engine.delivery.hidden_values import with_deliveries
from esb.engine.delivery.lane import Lane
from esb.engine.delivery.lane_context import LaneContext
from esb.engine.delivery.sent_record import SentRecorder
from esb.engine.routing.compiled_route import fill_template, question_body
from esb.engine.routing.component_services import BusServices
from esb.engine.store.outbox.facts import request_numbers
from esb.engine.store.outbox.rows import RELEASED_NOTE
from esb.engine.store.records import (
    MAY_REPEAT,
    QUESTION_CLASS,
    QUESTION_WAIT_CODE,
    WAITS_TO_ASK,
    AttemptRecord,
    Settlement,
    StoredDelivery,
)
from esb.errors import PLUGIN_ERRORS, EsbError, ExpressionError
from esb.message.bodies.diff import answer_reader
from esb.message.delivery_marks import REPEATABLE_KEY, planned_values
from esb.message.masking import Mask
from esb.plugin.compiled import Program
from esb.plugin.targets import Receipt, Reply

NOT_ARRIVED = "D561"
STILL_UNKNOWN = "D562"
NOT_ANSWERED = "D563"
MAX_TEXT_CHARS: Final = 500
_NO_VALUE: Final = "the message was planned without a value that the question needs"
_BEGIN_OF_XML: Final = re.compile(rb"(?:\xef\xbb\xbf)?\s*<")


class TargetQuestion:
    """Asks another target whether a lane's deliveries with an unknown outcome have arrived, and settles them by the
    answer. `lanes` are all lanes of the bus: the one that answers has its own address, login, rate limit and pause.
    """

    def __init__(self, lane: Lane, lanes: Mapping[str, Lane], services: BusServices, context: LaneContext) -> None:
        spec = lane.spec.ask_first
        assert spec is not None
        self._lane = lane
        self._lanes = lanes
        self._context = context
        self._asked = spec.target
        self._wait = lane.spec.question_wait
        self._rules = AnswerRules(spec, services)
        body = question_body(lane.spec, services.environment)
        self._body = None if body is None else services.environment.compile_template(body)
        self._map_key = spec.body if lane.spec.request_maps else None

    def applies_to(self, delivery: StoredDelivery) -> bool:
        """Whether a delivery needs the question, because the target may already have it. An erased delivery does not:
        the lane drops it.
        """
        if REPEATABLE_KEY in delivery.values:
            return False
        store = self._context.store
        if delivery.row > 0:
            delivery.doubt_if_before(store.start.unsure_until, self._wait, self._context.clock.now())
        is_doubtful = (delivery.maybe_sent or delivery.maybe_received) and delivery.question != MAY_REPEAT
        return is_doubtful and delivery.row not in store.erased_deliveries

    async def ask(self, rows: Sequence[StoredDelivery], task: asyncio.Task[Any]) -> Callable[[], None]:
        """Asks about the deliveries that have waited or that an operator has released, and lets the others wait.
        Returns a function that records the results. After a question without an answer, the rest of a batch waits too.
        """
        steps: list[Callable[[], None]] = []
        is_down = False
        for row in rows:
            if row.question != WAITS_TO_ASK and not row.is_released:
                steps.append(partial(self._begin_wait, row))
                continue
            started = self._context.clock.now()
            verdict = ArrivalVerdict("later", "gives no answer now") if is_down else await self._ask_about(row, task)
            is_down = verdict.kind == "later"
            steps.append(partial(self._record, row, verdict, started))
        return partial(_run_all, steps)

    async def _ask_about(self, delivery: StoredDelivery, task: asyncio.Task[Any]) -> ArrivalVerdict:
        """Asks about one delivery. Returns the verdict, without secrets and hidden values in its text."""
        request = self._request(delivery)
        if request is None:
            return ArrivalVerdict("unknown", f"was not asked: {_NO_VALUE}")
        verdict = await self._send(request, task)
        if verdict.kind == "arrived" and (delivery.round or delivery.made == "replay"):
            verdict = ArrivalVerdict("unknown", "has found it, but cannot tell this replay from the first delivery")
        recorder = SentRecorder()
        recorder.prepare(request.exchange, self._context.mask.secret_values())
        text = (await self._mask_for(delivery)).text(recorder.without_secrets(verdict.text))
        return replace(verdict, text=text[:MAX_TEXT_CHARS])

    async def _mask_for(self, delivery: StoredDelivery) -> Mask:
        hidden = self._context.hidden_values
        mask = hidden.mask()
        return with_deliveries(self._context.mask if mask is None else await hidden.read(mask, [delivery]), [delivery])

    def _request(self, delivery: StoredDelivery) -> StoredDelivery | None:
        """Builds the request that asks whether a delivery has arrived. Returns None if the delivery lacks a value for
        it.

        Each request has an id of its own, because a target that recognises ids would repeat its earlier answer.
        """
        request = replace(
            delivery,
            target=self._asked,
            nr=request_numbers(0).start + int(self._context.clock.now() * 1000),
            round=0,
            attempts=0,
            maybe_sent=False,
            maybe_received=False,
            values=planned_values(delivery.values),
            exchange=None,
        )
        try:
            if self._map_key is not None:
                body = delivery.values[self._map_key].encode()
            elif self._body is not None:
                body = fill_template(self._body, None, delivery.values).encode()
            else:
                return request
        except KeyError:
            return None
        return replace(request, content=body, size=len(body), media="application/json", head=0, body_file=None)

    async def _send(self, request: StoredDelivery, task: asyncio.Task[Any]) -> ArrivalVerdict:
        lane = self._lanes.get(self._asked)
        if lane is not None:
            await lane.connection.was_opened.wait()
        if lane is None or not lane.admit_for_group():
            return ArrivalVerdict("later", "is down, paused or off")
        try:
            receipt = await lane.send_for_group(request, task)
        except NeedsAttention:
            return ArrivalVerdict("unknown", f"was not asked: {_NO_VALUE}")
        except asyncio.CancelledError:
            if task.cancelling():
                raise
            return ArrivalVerdict("later", "was cancelled by its own library")
        except PLUGIN_ERRORS as error:
            failure = replace(classify(error), summary=summarise(error, request.exchange))
            return self._judge_failure(lane, request, failure)
        lane.flow.record_success()
        if receipt is not None and receipt.reply is not None:
            # `ok` or `classes` may have accepted a refusal. A query without rows has a 404 only in its reply.
            is_refusal = request.exchange is not None and (request.exchange.status or 0) >= 300
            return self._rules.judge(receipt.reply, is_refusal=is_refusal)
        if request.exchange is not None and request.exchange.status is not None:
            return ArrivalVerdict("later", "answered only in part")
        return ArrivalVerdict("unknown", "took the question, but gave no response")

    def _judge_failure(self, lane: Lane, request: StoredDelivery, failure: Failure) -> ArrivalVerdict:
        """Turns a failed question into a verdict.

        An outage and a refused login count against the asked target, as for a delivery of its own.
        """
        exchange = request.exchange
        if failure.kind == "permanent" and exchange is not None and (exchange.status or 0) >= 400:
            lane.flow.record_success()
            answer = Reply(status=exchange.status or 0, body=exchange.answer or b"", media_type="")
            return self._rules.judge(answer, is_refusal=True)
        text = f"failed with {failure.code}: {failure.text}"
        if failure.kind in ("permanent", "fault"):
            return ArrivalVerdict("unknown", text)
        policy = lane.settings.policy
        lane.flow.record_failure(failure, policy)
        if failure.kind == "auth" and policy.auth.pause == "target":
            lane.flow.record_refused_login(
                request.id, float(policy.auth.probe), f"{failure.code} at a question", is_shared=failure.is_about_login
            )
        return ArrivalVerdict("later", text)

    def _begin_wait(self, delivery: StoredDelivery) -> None:
        text = f"it may have arrived, so {self._asked} is asked after {self._wait}"
        entry = self._entry(delivery, QUESTION_WAIT_CODE, text, self._context.clock.now())
        self._put_back(delivery, WAITS_TO_ASK, self._wait, entry)

    def _record(self, delivery: StoredDelivery, verdict: ArrivalVerdict, started: float) -> None:
        """Gives the delivery the outcome that follows from the verdict."""
        outcomes = self._lane.outcomes
        now = self._context.clock.now()
        finding = f"{self._asked} {verdict.text}"
        policy = self._lane.settings.policy_of(delivery)
        age = (
            0.0
            if self._lane.settings.expiry_suspended
            else outcomes.failures.policy.age(delivery.since or delivery.accepted_at, now)
        )
        if verdict.kind == "arrived":
            outcomes.answered([delivery], [Receipt(note=f"it has arrived: {finding}", reply=verdict.reply)], started)
        elif verdict.kind == "not arrived":
            text = f"it has not arrived: {finding}"
            entry = self._entry(delivery, NOT_ARRIVED, text, started)
            decision = decide(
                policy,
                Failure("transient", NOT_ARRIVED, text),
                DeliveryHistory(delivery.id, delivery.attempts, age),
                now,
            )
            if delivery.attempts and isinstance(decision, Dead):
                outcomes.failures.end(delivery, decision, entry)
            else:
                self._put_back(delivery, MAY_REPEAT, 0.0, entry, maybe_sent=False)
        elif verdict.kind == "later" and age <= policy.transient.max_age + self._wait:
            wait = min(max(float(policy.transient.first), age - self._wait), float(policy.transient.cap))
            entry = self._entry(delivery, NOT_ANSWERED, f"{finding}. It is asked again", started)
            if delivery.is_released:  # a receipt that says "possibly sent" would end the release
                self._put_back(delivery, RELEASED_NOTE, wait, entry, maybe_sent=False)
            else:
                self._put_back(delivery, WAITS_TO_ASK, wait, entry)
        elif delivery.is_released:
            entry = self._entry(
                delivery, STILL_UNKNOWN, f"{finding}. The delivery is sent, because it was released", started
            )
            self._put_back(delivery, MAY_REPEAT, 0.0, entry)
        else:
            outcomes.failures.end(
                delivery, Park(f"outcome unknown: {finding}"), self._entry(delivery, STILL_UNKNOWN, finding, started)
            )

    def _put_back(
        self, delivery: StoredDelivery, note: str, wait_s: float, entry: AttemptRecord, *, maybe_sent: bool = True
    ) -> None:
        """Makes a delivery due again after `wait_s`, with this note. It leaves its batch, which would make it due
        together with the others.
        """
        outcome = Settlement(
            delivery=delivery,
            state="due",
            due=self._context.clock.now() + wait_s,
            note=note,
            reason=entry.code,
            attempt=entry,
            counts=False,
            maybe_sent=maybe_sent,
            leaves_batch=True,
        )
        self._lane.outcomes.commits.settle(outcome)

    def _entry(self, row: StoredDelivery, code: str, text: str, started: float) -> AttemptRecord:
        """Builds the record of a question for the message's history of attempts.

        The answer itself is not stored: it may be about other messages too.
        """
        now = self._context.clock.now()
        return AttemptRecord(
            n=1,
            at=now,
            kind=QUESTION_CLASS,
            code=code,
            place=f"target.{row.target}",
            params={"text": text},
            ms=(now - started) * 1000,
        )


def _run_all(steps: Sequence[Callable[[], None]]) -> None:
    for step in steps:
        step()


class ArrivalVerdict(Struct, frozen=True):
    """The finding whether a delivery has arrived. The kind "later" means that the question has got no answer. `text`
    has the reason, and `reply` replaces the lost response.
    """

    kind: Literal["arrived", "not arrived", "unknown", "later"]
    text: str
    reply: Reply | None = None


class AnswerRules:
    """The conditions of one `ask_first`. A verdict needs exactly one of them to be true."""

    def __init__(self, spec: AskFirst, services: BusServices) -> None:
        self._conditions = {
            "arrived": services.expression(spec.arrived),
            "not_arrived": services.expression(spec.not_arrived),
        }
        self._response = None if spec.response is None else services.expression(spec.response)
        self._read = answer_reader(services.codec)
        self._json = services.codec("json", {})

    def judge(self, answer: Reply, *, is_refusal: bool = False) -> ArrivalVerdict:
        """Decides from an answer whether the delivery has arrived.

        A refusal, such as 404, counts only for a condition that reads `status`: the page of an error lacks the same
        fields as an empty result.
        """
        variables = self._variables(answer)
        answered = f"answered {answer.status}"
        faults = {name: _fault(program, variables, is_refusal) for name, program in self._conditions.items()}
        if all(faults.values()):
            reasons = ", and ".join(f"`{name}` {fault}" for name, fault in faults.items())
            return ArrivalVerdict("unknown", f"{answered}: {reasons}")
        if not any(faults.values()):
            return ArrivalVerdict("unknown", f"{answered}: both `arrived` and `not_arrived` are true")
        if not faults["arrived"]:
            return self._arrived(variables, answered)
        if answer.further:
            return ArrivalVerdict("unknown", f"{answered}, and it may be on a further page ({answer.further})")
        return ArrivalVerdict("not arrived", answered)

    def _variables(self, answer: Reply) -> Mapping[str, Any]:
        """Returns the variables `status` and `reply` for the conditions. `reply` is a tree, or else a text. An empty
        body gives none, so that no condition on it is true.
        """
        if not answer.body.strip():
            return {"status": answer.status}
        media = answer.media_type or ("application/xml" if _BEGIN_OF_XML.match(answer.body) else "")
        tree = self._read(answer.body, media)
        if tree is None and answer.body.strip() != b"null":
            tree = answer.body.decode("utf-8", "replace").strip()
        return {"status": answer.status, "reply": tree}

    def _arrived(self, variables: Mapping[str, Any], answered: str) -> ArrivalVerdict:
        if self._response is None:
            return ArrivalVerdict("arrived", answered)
        try:
            return ArrivalVerdict(
                "arrived", answered, Reply(body=self._json.encode(self._response.evaluate(variables)))
            )
        except EsbError as error:
            return ArrivalVerdict("arrived", f"{answered}, but `response` cannot be computed: {error}")


def _fault(condition: Program, variables: Mapping[str, Any], is_refusal: bool) -> str:
    """The reason why a condition does not hold; "" when it does."""
    if is_refusal and not condition.reads("status"):
        return "does not read the status, so it applies only to 2xx"
    try:
        return "" if condition.evaluate(variables) is True else "is false"
    except ExpressionError as error:
        return f"cannot be decided: {error}" if "reply" in variables else "needs a reply, which is empty"
