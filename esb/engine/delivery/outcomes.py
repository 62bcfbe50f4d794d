"""Turns the results of attempts into outcomes, commits them, and passes them on to senders that wait.

A lane calls `begin` before an attempt, and `answered` or `failed` after it. A delivery keeps its slot in the queue and
its record as under way until its outcome is on disk.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from functools import partial
from http import HTTPStatus
from itertools import groupby
from operator import attrgetter
from typing import Any, Literal

from msgspec import Struct
from msgspec.structs import replace

from esb.config.policies.retry import Dead, Disposition, Failure, History, Park, PauseTarget, RetryAt, classify
from esb.engine.delivery.delivery_builder import NeedsAttention, ValueMissing
from esb.engine.delivery.delivery_doubts import is_doubted
from esb.engine.delivery.expected_misses import NEVER_FOUND, DataEvidence, ExpectedMiss
from esb.engine.delivery.failure_policy import FailurePolicy, LaneSettings
from esb.engine.delivery.flow_control import FlowControl
from esb.engine.delivery.hidden_values import (
    has_answer,
    masked_words,
    may_repeat_values,
    with_deliveries,
    without_origin,
)
from esb.engine.delivery.lane_context import DeliveryCounters, DeliveryQueue, LaneContext, LocalOutcomes
from esb.engine.delivery.occupancy import Occupancy, Wait, wait_for_age
from esb.engine.delivery.outage import OutageMonitor
from esb.engine.delivery.sender import Unmounted
from esb.engine.delivery.sent_record import SentRecorder
from esb.engine.delivery.unexpected_responses import UnexpectedResponse, note_unexpected, to_error
from esb.engine.metrics import NullCounters
from esb.engine.routing.log_extras import about_delivery
from esb.engine.routing.masked_text import masked_error
from esb.engine.routing.probe_mark import is_marked
from esb.engine.routing.reply_correlation import delivered_reply, encode_reply, failed_reply, reply_spec_for
from esb.engine.store.outbox.early_retries import CIRCUIT_OPEN, RETRY_AFTER
from esb.engine.store.records import AttemptRecord, Settlement, SettlementResult, StoredDelivery
from esb.errors import BodyDamaged, DeliveryError, Rejected, StoreError, Throttled, describe
from esb.message.caller_rules import CALLER_HEADER, ONLY_READS, asks_for_retry, is_callers_fault, refuses_value
from esb.message.causes import Cause
from esb.message.delivery_marks import (
    LISTED_KEY,
    MAY_MISS_KEY,
    RESPONSE_ROUTE_KEY,
    STALE_KEY,
    UNDELETED_KEY,
    UNSTORED_KEY,
    why_unreadable,
)
from esb.message.exchange import Exchange
from esb.message.guesses import note_guess
from esb.message.masking import Mask, searchable_text
from esb.plugin.remote_steps import Answer
from esb.plugin.targets import NotAttempted, Occupied, Receipt, Reply

log = logging.getLogger("esb.delivery")
attempts_log = logging.getLogger("esb.delivery.attempts")
"""One line for each failed attempt, which the journal has too. `logging_setup` leaves them out."""

WRITE_RETRY_S = 1.0
"""Seconds before a failed commit of an outcome is repeated."""

ENDED_DURING_ATTEMPT = "outcome unknown: the process ended during the delivery"
DEFERRED = "the target is unreachable (circuit open); the delivery is sent when a probe succeeds"

_UNCOUNTED = NullCounters()

_outcome_key = attrgetter("route", "made", "nr", "media", "values", "exchange")
"""Successful deliveries of a lane that are equal in these fields and in their receipt have the same outcome."""


class BatchFailure(Struct, frozen=True):
    """Describes how the failure of a delivery relates to its batch."""

    id: str = ""
    """The id of the batch, if it has failed as a whole."""
    counts: bool = True
    """Whether the failure counts against the target. That is true for only one member of a failed batch."""
    mask: Mask | None = None
    """Hides the secrets of all bodies of the batch."""
    leaves_batch: bool = False
    """Whether the delivery was rejected by itself, and is no member any more."""
    keeps_evidence: bool = True
    """Whether the target's response is stored."""


class RefusedInBatch(Rejected):
    """The target has taken a batch without this delivery. The delivery leaves the batch, and its attempt names it."""

    def __init__(self, message: str, batch: str, code: str = "D641") -> None:
        super().__init__(message, code=code)
        self.batch = batch


ALONE = BatchFailure()
"""The failure of a delivery that has no batch."""
REJECTED_APART = BatchFailure(leaves_batch=True)
"""The failure of one delivery in an attempt that has a result for each."""


class OutcomeWriter:
    """Writes the outcomes of one lane."""

    def __init__(
        self,
        settings: LaneSettings,
        policy: FailurePolicy,
        flow: FlowControl,
        queue: DeliveryQueue,
        context: LaneContext,
        outage: OutageMonitor,
        *,
        evidence: DataEvidence,
    ) -> None:
        self._data_evidence = evidence
        self.outage = outage
        self.policy = policy
        self.occupancy = Occupancy()
        self.wrong_values: deque[int] = deque(maxlen=1000)
        """The last rows in which the target has refused or not found the value of a waiting caller."""
        self.on_idle: Callable[[], None] = lambda: None
        """Called when no write is left."""
        self._settings = settings
        self._flow = flow
        self._queue = queue
        self._context = context
        self._inflight_slots: dict[int, int] = {}
        """For each row under way its slot in the journal of running attempts; 0 when it has none."""
        self._pending_writes = 0
        self._last_write: asyncio.Future[Any] | None = None
        self._collected: list[Settlement] = []
        """The successes that wait for `flush`."""
        self._store = context.outcomes if isinstance(context.outcomes, LocalOutcomes) else None
        self._recorder = SentRecorder()
        self._message_mask: Mask | None = None
        """The mask that `record_masked` has found, while it records."""

    @property
    def is_idle(self) -> bool:
        """Whether every outcome is on disk."""
        return self._pending_writes == 0

    @property
    def under_way(self) -> Collection[int]:
        """The rows of the attempts whose outcomes are not on disk yet."""
        return self._inflight_slots.keys()

    def flush(self) -> asyncio.Future[Any] | None:
        """Hands the collected outcomes to the store. Returns the newest write."""
        if self._store is not None and self._collected:
            settlements = self._collected
            self._collected = []
            self._last_write = self._store.settle_all(settlements)
            self._last_write.add_done_callback(partial(self._on_all_committed, settlements))
        return self._last_write

    def begin_write(self) -> None:
        """Counts another write of this lane as running, until `end_write`."""
        self._pending_writes += 1

    def end_write(self) -> None:
        """Ends a write, whether it succeeded or not."""
        self._pending_writes -= 1
        if not self._pending_writes:
            self.on_idle()

    def begin(self, rows: Sequence[StoredDelivery]) -> None:
        """Records that the deliveries are under way, until their outcomes are on disk.

        After a crash this record shows that the target may have them. Raises StoreError: then they must not be sent.
        """
        slots = self._context.outcomes.begin(rows)
        for position, slot in enumerate(slots):
            self._inflight_slots[rows[position].row] = slot

    def withdraw(self, rows: Sequence[StoredDelivery]) -> None:
        """Takes `begin` back for deliveries that wait, and of which nothing was sent."""
        self._context.outcomes.end([self._inflight_slots[row.row] for row in rows])
        for row in rows:
            self._inflight_slots[row.row] = 0

    def settle_if_unsendable(self, row: StoredDelivery, now: float, *, may_expire: bool = True) -> bool:
        """Settles a delivery that must not be sent, and returns whether it did so.

        An erased or expired delivery ends. An unreadable one is parked. So is one that was under way when a process
        ended, where an operator has to decide.
        """
        if row.is_withdrawn or row.row in self._context.store.erased_deliveries:
            outcome = Settlement(delivery=row, state="dropped", reason="erased", counts=False)
            if CALLER_HEADER in row.headers:
                # This outcome may overtake the write that ends the request of a caller who has left.
                outcome = replace(outcome, state="expired", reason="expired")
            self.settle(outcome)
            return True
        damage = why_unreadable(row.values, row.headers)
        if damage:
            self._park(row, damage, maybe_sent=False, cause="unstored" if UNSTORED_KEY in row.headers else "")
            return True
        if may_expire and row.expires is not None and now >= row.expires and not self._settings.expiry_suspended:
            self.settle(Settlement(delivery=row, state="expired", reason="expired", counts=False))
            return True
        if (row.crashes or row.maybe_received) and self.policy.parks_unknown(row):
            self._park(row, ENDED_DURING_ATTEMPT)
            return True
        if may_expire and STALE_KEY in row.values:
            error = self._context.doubts.find_stale(row, now)
            if error is not None:
                self.failed(row, error, now)
                return True
        return False

    def defer(self, rows: Sequence[StoredDelivery], now: float) -> bool:
        """Lets deliveries of an unreachable target wait in the store without an attempt.

        Returns False when they must be tried.
        """
        if any(map(self._needs_attempt, rows)):
            return False
        ages = [self._age(row, now) for row in rows]
        until = self.outage.untried_until(rows, ages, now)
        if until is None:
            return False
        for row in rows:
            self.settle(
                Settlement(delivery=row, state="due", due=until, counts=False, reason=DEFERRED, cause="circuit-open")
            )
        return True

    def _needs_attempt(self, row: StoredDelivery) -> bool:
        """Whether a delivery must be tried although its target is unreachable.

        Somebody waits for the result, or a deferral would lose something: the count of crashes, the note of a release
        or a question, or the id of a batch, which needs all its members due together.
        """
        has_history = row.crashes or row.is_released or row.question or row.maybe_received or row.batch
        return bool(has_history) or self._is_awaited(row) or is_marked(row.headers)

    def answered(
        self, rows: Sequence[StoredDelivery], results: Sequence[Receipt | Exception | None], started: float
    ) -> None:
        """Records the results of an attempt. A delivery is delivered unless its result is an error."""
        ended = self._context.clock.now()
        if len(rows) == 1:
            self._answered_one(rows[0], results[0], started, ended)
            return
        keys = list(map(_outcome_key, rows))  # all at once, because recording an outcome changes its row
        position = 0
        for (result, _), run in groupby(zip(results, keys, strict=True)):
            count = len(list(run))
            alike = rows[position : position + count]
            position += count
            exchange = alike[0].exchange
            are_usual = len(alike) > 1 and (exchange is None or not exchange.unexpected)
            if are_usual and not isinstance(result, Exception) and not self._is_awaited(alike[0]):
                self._delivered_all(alike, result, started, ended)
                continue
            for row in alike:
                self._answered_one(row, result, started, ended)

    async def record_masked(
        self, rows: Sequence[StoredDelivery], results: Iterable[object], record: Callable[[], None]
    ) -> None:
        """Looks up the hidden values that errors among the results may repeat, then calls `record`.

        `record` is called also when the search is cancelled, so that no outcome is lost.
        """
        hidden = self._context.hidden_values
        mask = hidden.mask()
        pairs = list(zip(rows, results, strict=False))
        failed = [row for row, result in pairs if isinstance(result, BaseException) and may_repeat_values(row, result)]
        if mask is None and not any(has_answer(result) for _, result in pairs):
            failed = []
        if not failed:
            record()
            return
        message_mask = None
        mask = mask or self._context.mask
        try:
            message_mask = await hidden.read(mask, failed)
        finally:
            self._message_mask = message_mask or without_origin(mask, failed)
            try:
                record()
            finally:
                self._message_mask = None

    def _is_awaited(self, row: StoredDelivery) -> bool:
        """Whether a step, a route or a sender waits for the outcome of this delivery."""
        is_response_used = row.is_request or row.on_outcome is not None or RESPONSE_ROUTE_KEY in row.values
        return is_response_used or reply_spec_for(self._context.replies, row) is not None

    def _answered_one(
        self, row: StoredDelivery, result: Receipt | Exception | None, started: float, ended: float
    ) -> None:
        """Records the result of one delivery. A receipt can still count as a failure."""
        context = self._context
        response_route = row.values.get(RESPONSE_ROUTE_KEY)
        if response_route and isinstance(result, Receipt):
            is_absent = _answer_of(result).is_absent
            if is_absent and not context.reads_status(response_route):
                result = _reject_not_found(row, response_route)
        if CALLER_HEADER in row.headers and isinstance(result, Receipt):
            if result.reply is not None and 400 <= result.reply.status < 500:
                self.wrong_values.append(row.row)
            result = self._retry_for_late_caller(row, result)
        if row.exchange is not None and row.exchange.unexpected and isinstance(result, Receipt):
            if context.is_strict(row.route):
                result = to_error(row, row.exchange)
            else:
                note_unexpected(row, row.exchange)
        if isinstance(result, Exception):
            self.failed(row, result, started, REJECTED_APART)
            return
        self._count_response(row, result)
        if self.occupancy.waits:
            self.occupancy.end(row.id)
        self.outage.record_answer(ended, is_retry=row.attempts > 0)
        if STALE_KEY in row.values:
            context.doubts.note_sent(row, started)
        if not is_marked(row.headers):
            context.counters.delivered(row.route, row.target, ended - started, ended - row.accepted_at)
        is_request = row.is_request
        row.deletion = None if result is None else result.deletion
        reply_spec = reply_spec_for(context.replies, row) if context.replies and not is_request else None
        reply = None if reply_spec is None else delivered_reply(reply_spec, row.uid, result)
        exchange, recorder = self._take_exchange(row)
        if row.on_outcome is not None and not is_request:  # nothing is recorded
            self.settle(Settlement(delivery=row, state="delivered"), reply)
            return
        keeps_sent = row.on_outcome is None and context.keeps_sent(row.route)
        note = "" if result is None else recorder.note(result.note)
        response = None if result is None else result.reply
        settlement = Settlement(
            delivery=row,
            state="delivered",
            note=note,
            reply=None if reply is None else encode_reply(reply),
            decides=reply_spec is None or reply_spec.target is not None,
            answer=self._answer_for_step(row, result, note, exchange) if is_request else None,
            shadow_answer=context.keep_answer(row, "delivered", result, "") if row.values else None,
            sent=recorder.record(row, exchange, started, response) if keeps_sent else None,
        )
        if RESPONSE_ROUTE_KEY in row.values and response is not None:
            settlement = replace(settlement, response=encode_reply(response))
        if reply_spec is None and not is_request:
            self._collect((settlement,))
        else:
            self.settle(settlement, reply)

    def _answer_for_step(
        self, row: StoredDelivery, receipt: Receipt | None, note: str, exchange: Exchange | None
    ) -> Answer:
        """A miss that may come from a wrong URL is no response, so `enrich` neither drops nor refuses its message.

        A caller that only reads has no message to lose.
        """
        is_unproven = isinstance(receipt, ExpectedMiss) and not self._data_evidence.exists
        if is_unproven and row.headers.get(CALLER_HEADER) != ONLY_READS:
            return Answer(reason=NEVER_FOUND.text)
        return _answer_of(receipt, note, exchange)

    def _count_response(self, row: StoredDelivery, receipt: Receipt | None) -> None:
        """Counts a success of the target. Until it has returned data, its misses count as rejections.

        The keys of waiting callers never count, because any caller could pause the target.
        """
        if isinstance(receipt, ExpectedMiss):
            if CALLER_HEADER not in row.headers and not self._data_evidence.exists:
                self._flow.record_failure(NEVER_FOUND, self._settings.policy_of(row))
                return
        elif MAY_MISS_KEY in row.values:
            self._data_evidence.learn(receipt)
        self._flow.record_success()

    def _delivered_all(
        self, rows: Sequence[StoredDelivery], receipt: Receipt | None, started: float, ended: float
    ) -> None:
        """Records successful deliveries with equal outcomes, for which no sender waits.

        The effect is that of `_answered_one` for each, but the common work is done once.
        """
        context = self._context
        first = rows[0]
        self._flow.record_success()
        self.outage.record_answer(ended, is_retry=first.attempts > 0)
        if STALE_KEY in first.values:
            context.doubts.note_sent(first, started)
        waited = [ended - row.accepted_at for row in rows if not is_marked(row.headers)]
        if waited:
            context.counters.delivered_all(first.route, first.target, ended - started, waited)
        exchange, recorder = self._take_exchange(first)
        note = "" if receipt is None else recorder.note(receipt.note)
        shadow_answer = context.keep_answer(first, "delivered", receipt, "")
        records_by_size: Mapping[int, bytes] = {}
        if exchange is not None and context.keeps_sent(first.route):
            records_by_size = recorder.record_all(rows, exchange, started, receipt.reply if receipt else None)
        settlements = []
        for row in rows:
            row.exchange = None
            row.deletion = None if receipt is None else receipt.deletion
            settlements.append(
                Settlement(
                    delivery=row,
                    state="delivered",
                    note=note,
                    shadow_answer=shadow_answer,
                    sent=records_by_size.get(row.size),
                )
            )
        self._collect(settlements)

    def _collect(self, settlements: Sequence[Settlement]) -> None:
        """Collects successes for which no sender waits.

        The successes of one iteration of the event loop are written together.
        """
        if self._store is None:  # over a broker each has a receipt of its own
            for settlement in settlements:
                self.settle(settlement)
            return
        if not self._collected:
            self._pending_writes += 1
            asyncio.get_running_loop().call_soon(self.flush)
        self._collected += settlements

    def failed(self, row: StoredDelivery, error: BaseException, started: float, batch: BatchFailure = ALONE) -> None:
        """Records the error of a delivery.

        Some errors park or postpone the delivery, and do not count as an attempt.
        """
        if isinstance(error, (NeedsAttention, BodyDamaged)):
            self._park(row, str(error), maybe_sent=not isinstance(error, (ValueMissing, BodyDamaged)))
            return
        if isinstance(error, Rejected) and error.needs_consent:
            cause: Cause = "doubted" if is_doubted(error) else "unconfirmed"
            self._park(row, self.mask_for(row).text(str(error)), maybe_sent=False, cause=cause)
            return
        if isinstance(error, Occupied):
            self._wait_until_free(row, error)
            return
        tries_next_member = isinstance(error, Unmounted) and self._settings.spec.members
        if isinstance(error, NotAttempted) and not tries_next_member:
            self._postpone(row, error)
            return
        self._record_failed_attempt(row, error, started, batch)

    def _record_failed_attempt(
        self, row: StoredDelivery, error: BaseException, started: float, batch: BatchFailure
    ) -> None:
        """Lets the policy decide the consequence of a failure, and stores the attempt with its outcome."""
        now = self._context.clock.now()
        exchange, recorder = self._take_exchange(row)
        mask = batch.mask or self.mask_for(row)
        if isinstance(error, DeliveryError) and error.evidence:  # the reason may quote a hidden field of the answer
            mask = mask.with_values_of(error.evidence[:8192])

        def hide(text: str) -> str:
            return mask.text(recorder.without_secrets(text))

        failure = self._classify(row, error, exchange)
        failure = replace(failure, text=hide(failure.text))
        self._log_failure(row, failure, error, mask)
        evidence = error.evidence if isinstance(error, DeliveryError) and batch.keeps_evidence else b""
        attempt = AttemptRecord(
            n=row.attempts + 1,
            at=now,
            kind=failure.kind,
            code=failure.code,
            place=f"target.{row.target}",
            params=_attempt_params(error, evidence, hide),
            ms=(now - started) * 1000,
            batch=error.batch if isinstance(error, RefusedInBatch) else "",
        )
        age = 0.0 if self._settings.expiry_suspended else self._age(row, now)
        history = History(id=batch.id or row.id, attempts=row.attempts + 1, age=age)
        disposition = self.policy.decide(row, failure, history, now, counts=batch.counts)
        if isinstance(error, UnexpectedResponse):
            disposition = Park(f"outcome unknown: {failure.text}")
        is_retried = not isinstance(disposition, (Dead, Park))
        self._counters(row).failed(row.route, row.target, failure.kind, is_retried)
        if isinstance(disposition, Dead) and has_answer(error) and (not batch.id or failure.kind == "permanent"):
            assert isinstance(error, DeliveryError)  # a rejected batch has one member; others fail together
            disposition = Dead(disposition.reason + masked_words(error, mask, recorder.without_secrets))
        self.outage.record_failure(row, history.id, failure, now)
        deferred_until = self.outage.defer_retry(row, failure, age, now)
        if deferred_until is not None and isinstance(disposition, RetryAt) and disposition.at > now:
            disposition = RetryAt(max(disposition.at, deferred_until))
            attempt = replace(attempt, params={**attempt.params, CIRCUIT_OPEN: True})
        elif failure.after is not None:
            attempt = replace(attempt, params={**attempt.params, RETRY_AFTER: True})
        sent = None
        if self._context.keeps_sent(row.route):
            sent = recorder.record(row, exchange, at=started, reply=None, evidence=evidence)
        refusal = None
        if isinstance(error, Rejected) and error.answer_type and not batch.id:
            refusal = Reply(status=502, body=recorder.answer(evidence), media_type=error.answer_type)
        attempt = self.policy.complete(row, attempt)
        outcome, reply = self._apply_disposition(row, failure, disposition, attempt, batch=batch, refusal=refusal)
        if failure.kind == "permanent" and outcome.state in ("dead", "parked") and LISTED_KEY in row.values:
            outcome = replace(outcome, cause="undeleted" if UNDELETED_KEY in row.values else "whole-list")
        elif failure.kind == "permanent" and outcome.state == "dead" and self._is_awaited(row):
            is_not_found = isinstance(error, Rejected) and error.is_not_found and not batch.id
            outcome = replace(outcome, cause="" if is_not_found else "rejected")
        self.settle(replace(outcome, leaves_batch=batch.leaves_batch, sent=sent), reply)

    def _classify(self, row: StoredDelivery, error: BaseException, exchange: Exchange | None) -> Failure:
        """Finds the kind of a failure, by which the retry policy decides.

        With `ask_first` a server's error may hide a success. The fault of a waiting caller is permanent.
        """
        failure = classify(error)
        spec = self._settings.spec
        if spec.ask_first is not None and _may_have_acted(failure, exchange):
            return replace(failure, kind="unknown")
        has_caller = CALLER_HEADER in row.headers and not row.is_released and self._is_awaited(row)
        if has_caller and is_callers_fault(failure.kind, exchange, self._context.login_owner(row.route, row.target)):
            if not spec.component.trusted or refuses_value(
                error, exchange, passes_headers=bool(spec.option("pass_headers"))
            ):
                self.wrong_values.append(row.row)
            return replace(failure, kind="permanent", is_about_values=True)
        return failure

    def _retry_for_late_caller(self, row: StoredDelivery, receipt: Receipt) -> Receipt | Throttled:
        """Turns a response that asks for a retry into an error, if its caller no longer waits.

        With `late = "deliver"` the bus then repeats the request for the caller. Any other receipt is returned as it is.
        """
        spec = reply_spec_for(self._context.replies, row)
        reply = receipt.reply
        is_late = spec is not None and spec.late == "deliver" and not self._context.has_waiting_caller(row.uid)
        if not is_late or reply is None or not asks_for_retry(reply.status, reply.headers):
            return receipt
        retry_after = reply.headers.get("retry-after", "")
        return Throttled(f"answered {reply.status}", after=float(retry_after) if retry_after.isdecimal() else None)

    def _take_exchange(self, row: StoredDelivery) -> tuple[Exchange | None, SentRecorder]:
        """Removes the exchange of the ended attempt from its row. Returns it with a recorder that is prepared for
        it."""
        exchange = row.exchange
        row.exchange = None
        self._recorder.prepare(exchange, self._context.mask.secret_values())
        return exchange, self._recorder

    def interrupted(self, row: StoredDelivery) -> None:
        """Records a cancelled attempt: the target may have the delivery."""
        now = self._context.clock.now()
        attempt = self.policy.interrupted(row, now)
        if self.policy.parks_unknown(row):
            self._park(row, "outcome unknown: the delivery was interrupted when the bus stopped", attempt)
            return
        outcome = Settlement(
            delivery=row, state="due", due=now, counts=False, maybe_sent=True, reason="interrupted", attempt=attempt
        )
        self.settle(outcome)

    def end(self, row: StoredDelivery, disposition: Dead | Park, record: AttemptRecord) -> None:
        """Makes a delivery a dead letter, or parks it, without another attempt."""
        failure = Failure(
            kind="unknown" if isinstance(disposition, Park) else "transient", code=record.code, text=disposition.reason
        )
        outcome, reply = self._apply_disposition(row, failure, disposition, record, batch=ALONE, refusal=None)
        self.settle(replace(outcome, counts=False, leaves_batch=True), reply)

    def _age(self, row: StoredDelivery, now: float) -> float:
        """The age that the retry policy limits. The wait for an occupied target does not count."""
        return self.policy.age(max(row.since or row.accepted_at, self.occupancy.seen_at), now)

    def _wait_until_free(self, row: StoredDelivery, error: Occupied) -> None:
        """Puts off a delivery whose target is occupied. The target has answered, so an outage is over."""
        now = self._context.clock.now()
        _, recorder = self._take_exchange(row)
        reason = self.mask_for(row).text(recorder.without_secrets(f"{error.code} {error}"))
        self._flow.record_success()
        self.outage.record_answer(now, is_retry=row.attempts > 0)
        age = self.policy.age(row.since or row.accepted_at, now)
        is_overdue = age > self._settings.policy_of(row).transient.max_age
        self.occupancy.record(row.id, Wait(reason, now, is_overdue))
        due = now + wait_for_age(now - row.accepted_at)
        self.settle(Settlement(delivery=row, state="due", due=due, counts=False, reason=reason, cause=error.cause))

    def _postpone(self, row: StoredDelivery, error: NotAttempted) -> None:
        """Puts off a delivery that no target could take. This waiting never makes it a dead letter."""
        now = self._context.clock.now()
        policy = self._settings.policy_of(row).transient
        age = now - (row.since or row.accepted_at)
        wait = min(max(float(policy.first), age), float(policy.cap))
        self.settle(
            Settlement(delivery=row, state="due", due=now + wait, counts=False, reason=str(error), cause=error.cause)
        )

    def _park(
        self,
        row: StoredDelivery,
        reason: str,
        attempt: AttemptRecord | None = None,
        *,
        maybe_sent: bool = True,
        cause: Cause = "",
    ) -> None:
        """Leaves the delivery to an operator."""
        self._counters(row).ended(row.route, row.target, "parked")
        log.warning(
            "%s of route %s is parked: %s",
            row.id,
            row.route,
            self.mask_for(row).text(reason)[:300],
            extra=about_delivery(row, "delivery.parked"),
        )
        outcome = Settlement(
            delivery=row,
            state="parked",
            reason=reason,
            cause=cause,
            counts=False,
            maybe_sent=maybe_sent,
            when_stuck=self._settings.spec.when_stuck,
            attempt=attempt,
        )
        self.settle(outcome)

    def _apply_disposition(
        self,
        row: StoredDelivery,
        failure: Failure,
        disposition: Disposition,
        attempt: AttemptRecord,
        *,
        batch: BatchFailure,
        refusal: Reply | None,
    ) -> tuple[Settlement, Reply | None]:
        """Carries out the policy's decision on a failed attempt.

        Returns the outcome to settle, and the reply to a sender that waits. `refusal` is the target's own reply, which
        is preferred to one of the bus.
        """
        reply = None
        maybe_sent = failure.kind == "unknown"
        match disposition:
            case RetryAt(at=at):
                outcome = Settlement(
                    delivery=row, state="due", due=at, attempt=attempt, maybe_sent=maybe_sent, reason=failure.code
                )
            case Dead(reason=reason):
                if not row.is_request and reply_spec_for(self._context.replies, row) is not None:
                    reply = refusal or failed_reply(row.uid, "dead", reason)
                outcome = self._final_outcome(row, "dead", reason, attempt=attempt, reply=reply, maybe_sent=maybe_sent)
            case Park(reason=reason):
                outcome = self._final_outcome(row, "parked", reason, attempt=attempt, reply=None, maybe_sent=maybe_sent)
            case PauseTarget(at=at, probe=probe, reason=reason):
                if batch.counts:
                    is_shared = failure.is_about_login and self._context.login_owner(row.route, row.target) != "caller"
                    self._flow.record_refused_login(batch.id or row.uid, probe, reason, is_shared=is_shared)
                if self._flow.pause is not None:  # the pause paces the attempts, and may end at any time
                    at = min(at, attempt.at + float(self._settings.policy_of(row).transient.first))
                outcome = Settlement(delivery=row, state="due", due=at, attempt=attempt, reason=failure.code)
        return outcome, reply

    def _final_outcome(
        self,
        row: StoredDelivery,
        state: Literal["dead", "parked"],
        reason: str,
        attempt: AttemptRecord,
        reply: Reply | None,
        *,
        maybe_sent: bool,
    ) -> Settlement:
        """Counts and logs a dead letter or a parked delivery, and returns its outcome.

        A request that only reads is not reported as parked, because it expires as soon as its caller has a reply.
        """
        only_reads = row.headers.get(CALLER_HEADER) == ONLY_READS and row.made == "source" and self._is_awaited(row)
        reported_state = "expired" if state == "parked" and only_reads else state
        if reported_state == state:
            self._counters(row).ended(row.route, row.target, state)
        event = f"delivery.{state}" if reported_state == state else "attempt.failed"
        failed_request = "a failed request (if its message or its undo is held: esb held list)"
        log.warning(
            "%s of route %s is %s: %s",
            row.id,
            row.route,
            failed_request if row.is_request and state == "dead" else reported_state,
            reason[:600],
            extra=about_delivery(row, event, attempt.code),
        )
        return Settlement(
            delivery=row,
            state=state,
            reason=reason,
            attempt=attempt,
            maybe_sent=maybe_sent,
            when_stuck=self._settings.spec.when_stuck,
            reply=None if reply is None else encode_reply(reply),
            shadow_answer=self._context.keep_answer(row, state, None, reason),
        )

    def settle(self, settlement: Settlement, reply: Reply | None = None) -> None:
        """Hands an outcome to the store's next commit. A failed write is repeated until it succeeds.

        A request that is not stored gets its outcome through its `on_outcome` instead.
        """
        on_outcome = settlement.delivery.on_outcome
        if on_outcome is not None:
            self._release(settlement.delivery)
            on_outcome(settlement, reply)
            return
        self._pending_writes += 1
        self._last_write = self._context.outcomes.settle(settlement)
        self._last_write.add_done_callback(partial(self._on_committed, settlement, reply))

    def _on_all_committed(
        self, settlements: Sequence[Settlement], write: asyncio.Future[Sequence[SettlementResult]]
    ) -> None:
        """Releases the deliveries of a `flush`, and passes on those that waited behind them.

        After a failure each outcome is written by itself, because one of them may be the cause.
        """
        if not write.cancelled() and write.exception() is not None:
            for settlement in settlements:
                self.settle(settlement)
        elif not write.cancelled():
            context = self._context
            slots = self._inflight_slots
            rows = [settlement.delivery for settlement in settlements]
            context.outcomes.end([slots.pop(row.row, 0) for row in rows])
            for row in rows:
                self.policy.on_committed(row)
            self._queue.release_all(rows)
            promoted = [row for settled in write.result() for row in settled.promoted]
            if promoted:
                context.enqueue(promoted)
        self.end_write()

    def _on_committed(
        self, settlement: Settlement, reply: Reply | None, write: asyncio.Future[SettlementResult]
    ) -> None:
        """Releases a delivery whose outcome is on disk, and continues the deliveries and senders that waited for it.

        After a failed write the delivery stays under way, and the write is repeated.
        """
        self.end_write()
        if write.cancelled():
            return
        error = write.exception()
        if error is not None:
            if not isinstance(error, StoreError):
                log.error(
                    "the outcome of %s could not be saved",
                    settlement.delivery.id,
                    exc_info=error,
                    extra=about_delivery(settlement.delivery, "outcome.unsaved"),
                )
            asyncio.get_running_loop().call_later(WRITE_RETRY_S, self.settle, settlement, reply)
            return
        row = settlement.delivery
        settled = write.result()
        context = self._context
        self._release(row)
        if settlement.state == "due":
            self._queue.reschedule()
        if settlement.cause == "circuit-open":
            self.outage.record_deferral()
        if settled.promoted:
            context.enqueue(settled.promoted)
        if row.is_request:
            if settlement.state != "due":
                context.on_reply(row)
        elif context.replies:
            context.pending_replies.on_outcome(context.replies, row, reply, settled.state)

    def _release(self, row: StoredDelivery) -> None:
        """Frees the slots of a delivery in the journal of running attempts and in the queue."""
        slot = self._inflight_slots.pop(row.row, 0)
        self._context.outcomes.end((slot,))
        self.policy.on_committed(row)
        self._queue.release_all((row,))

    def mask_for(self, *rows: StoredDelivery) -> Mask:
        """Returns the mask for errors and notes about deliveries, which may repeat hidden values of their bodies."""
        return with_deliveries(self._message_mask or self._context.hidden_values.mask() or self._context.mask, rows)

    def _counters(self, row: StoredDelivery) -> DeliveryCounters:
        """Returns the counters of the metrics for a delivery. Test messages are not counted."""
        return _UNCOUNTED if is_marked(row.headers) else self._context.counters

    def _log_failure(self, row: StoredDelivery, failure: Failure, error: BaseException, mask: Mask) -> None:
        """Logs a failed attempt. The fault of a plugin gets its traceback, and marks the target as degraded."""
        if failure.kind == "fault":
            self._context.health(f"target.{row.target}", "degraded", f"plugin fault: {failure.text[:200]}")
            log.error(
                "target %s: error in its plugin for %s",
                row.target,
                row.id,
                exc_info=masked_error(error, mask),
                extra=about_delivery(row, "plugin.fault", failure.code),
            )
        else:
            attempts_log.info(
                "target %s: %s of %s: %s",
                row.target,
                failure.kind,
                row.id,
                failure.code,
                extra=about_delivery(row, "attempt.failed", failure.code),
            )


def _reject_not_found(row: StoredDelivery, route: str) -> Rejected:
    """Makes the error for a "not found" that `route` would take for a response, and notes the remedy."""
    remedy = f"read source.status in route {route} to get it there"
    note_guess('"not found" is a dead letter, and no response', remedy, f"target.{row.target}", is_information=True)
    return Rejected(f"not found, so there is no response for route {route}", code="D448")


def _may_have_acted(failure: Failure, exchange: Exchange | None) -> bool:
    """Whether the target may have done its work despite a transient failure.

    A server can fail after its work, and a gateway can lose the response. Only 503 says that nothing was done.
    """
    status = 0 if exchange is None else exchange.status or 0
    return failure.kind == "transient" and status >= 500 and status != 503


def _answer_of(receipt: Receipt | None, note: str = "", exchange: Exchange | None = None) -> Answer:
    """Converts the target's response into the answer for the message that sent the request.

    Without a response, the masked `note` of the receipt is the reason.
    """
    reply = None if receipt is None else receipt.reply
    if reply is None:
        reason = f"no usable response: {note or 'it only accepts messages'}"
        has_lost_data = exchange is not None and exchange.status in (HTTPStatus.OK, HTTPStatus.PARTIAL_CONTENT)
        return Answer(reason=reason, taken=True, rejected=has_lost_data)
    return Answer(
        status=reply.status,
        body=reply.body,
        media_type=reply.media_type,
        headers=reply.headers,
        further=reply.further,
        reason="" if exchange is None else exchange.unexpected,
    )


def _attempt_params(error: BaseException, evidence: bytes, mask: Callable[[str], str]) -> Mapping[str, Any]:
    """Returns the error's text and up to 4 kB of the response, without secrets, for the record of an attempt."""
    params = {"text": mask(describe(error)[:4096])[:500]}
    if evidence:
        params["evidence"] = mask(searchable_text(evidence[:8192])[:8192])[:4096]
    return params
