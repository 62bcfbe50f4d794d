"""Turns the error of an attempt into its outcome: another attempt, a dead letter, or a parked delivery.

Begin with `FailureWriter.failed`. `failure_policy` makes the decision; this module masks, logs and records it.
"""

import logging
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Literal

from msgspec import Struct
from msgspec.structs import replace

from esb.config.policies.retry import (
    DEFAULT_MAX_AGE,
    Dead,
    DeliveryHistory,
    Disposition,
    Failure,
    Park,
    PauseTarget,
    RetryAt,
    classify,
)
from esb.engine.delivery.delivery_builder import NeedsAttention, ValueMissing
from esb.engine.delivery.delivery_doubts import is_doubted
from esb.engine.delivery.expected_misses import DataEvidence
from esb.engine.delivery.failure_policy import FailurePolicy, LaneSettings
from esb.engine.delivery.failure_summary import summarise
from esb.engine.delivery.flow_control import FlowControl
from esb.engine.delivery.hidden_values import (
    has_answer,
    masked_words,
    may_repeat_values,
    with_deliveries,
    without_ancestor,
)
from esb.engine.delivery.lane_context import DeliveryCounters, LaneContext
from esb.engine.delivery.occupancy import Occupancy, Wait, wait_for_age
from esb.engine.delivery.outage import OutageMonitor
from esb.engine.delivery.outcome_commits import OutcomeCommits
from esb.engine.delivery.row_counters import counters_for
from esb.engine.delivery.sender import Unmounted
from esb.engine.delivery.sent_record import SentRecorder
from esb.engine.delivery.server_health import probe_time
from esb.engine.delivery.unexpected_responses import UnexpectedResponse
from esb.engine.metrics import NullCounters
from esb.engine.routing.log_extras import about_delivery
from esb.engine.routing.masked_text import masked_error
from esb.engine.routing.probe_mark import is_marked
from esb.engine.routing.reply_correlation import encode_reply, failed_reply, reply_spec_for
from esb.engine.store.outbox.early_retries import CIRCUIT_OPEN, RETRY_AFTER
from esb.engine.store.records import REFUSED_VALUES, AttemptRecord, Settlement, StoredDelivery
from esb.errors import BodyDamaged, DeliveryError, MaybeSent, Rejected, describe
from esb.message.caller_rules import CALLER_HEADER, ONLY_READS, digest_value, is_callers_fault, refuses_value
from esb.message.causes import Cause
from esb.message.delivery_marks import LISTED_KEY, MAY_MISS_KEY, UNDELETED_KEY
from esb.message.exchange import Exchange
from esb.message.masking import Mask, searchable_text
from esb.plugin.targets import NotAttempted, Occupied, Reply

log = logging.getLogger("esb.delivery")
attempts_log = logging.getLogger("esb.delivery.attempts")
"""One line for each failed attempt, which the journal has too. `logging_setup` leaves them out."""

_UNCOUNTED = NullCounters()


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
    """The rejection of one delivery in a batch that the target has otherwise taken. The delivery leaves the batch, and
    its attempt names that batch.
    """

    def __init__(self, message: str, batch: str, code: str = "D641") -> None:
        super().__init__(message, code=code)
        self.batch = batch

    @classmethod
    def of(cls, refusal: Rejected, batch: str) -> RefusedInBatch:
        """Converts a rejection into the rejection of one delivery in this batch."""
        error = cls(str(refusal), batch)
        error.summary = refusal.summary
        return error


ALONE = BatchFailure()
"""The failure of a delivery that has no batch."""
REJECTED_APART = BatchFailure(leaves_batch=True)
"""The failure of one delivery in an attempt that has a result for each."""


class FailureWriter:
    """Writes the outcomes of one lane's deliveries that have not succeeded."""

    def __init__(
        self,
        settings: LaneSettings,
        policy: FailurePolicy,
        flow: FlowControl,
        commits: OutcomeCommits,
        context: LaneContext,
        outage: OutageMonitor,
        *,
        evidence: DataEvidence,
    ) -> None:
        self._data_evidence = evidence
        self._outage = outage
        self.policy = policy
        self.occupancy = Occupancy()
        self.wrong_values: deque[tuple[int, Sequence[str]]] = deque(maxlen=1000)
        """The last rows in which the target has refused or not found the value of a waiting caller, each with the
        invalid values that its error names."""
        self._settings = settings
        self._flow = flow
        self._commits = commits
        self._context = context
        self._recorder = SentRecorder()
        self._message_mask: Mask | None = None
        """The mask that `record_masked` has found, while it records."""

    def failed(
        self, delivery: StoredDelivery, error: BaseException, started: float, batch: BatchFailure = ALONE
    ) -> None:
        """Records the error of a delivery.

        Some errors park or postpone the delivery, and do not count as an attempt.
        """
        if isinstance(error, (NeedsAttention, BodyDamaged)):
            self.park(delivery, str(error), maybe_sent=not isinstance(error, (ValueMissing, BodyDamaged)))
            return
        if isinstance(error, Rejected) and error.needs_consent:
            cause: Cause = "doubted" if is_doubted(error) else "unconfirmed"
            self.park(delivery, self.mask_for(delivery).text(str(error)), maybe_sent=False, cause=cause)
            return
        if isinstance(error, Occupied):
            self._wait_until_free(delivery, error)
            return
        tries_next_member = isinstance(error, Unmounted) and self._settings.spec.members
        if isinstance(error, NotAttempted) and not tries_next_member:
            self._postpone(delivery, error)
            return
        self._record_failed_attempt(delivery, error, started, batch)

    def _record_failed_attempt(
        self, row: StoredDelivery, error: BaseException, started: float, batch: BatchFailure
    ) -> None:
        """Lets the policy decide the consequence of a failure, and stores the attempt with its outcome."""
        now = self._context.clock.now()
        recorder = self._recorder
        exchange = recorder.take_exchange(row, self._context.mask.secret_values())
        mask = batch.mask or self.mask_for(row)
        if isinstance(error, DeliveryError) and error.evidence:  # the reason may quote a hidden field of the answer
            mask = mask.with_values_of(error.evidence[:8192])

        def hide(text: str) -> str:
            return mask.text(recorder.without_secrets(text))

        failure = self._classify(row, error, exchange)
        failure = replace(failure, text=hide(failure.text), summary=hide(summarise(error, exchange)))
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
        age = 0.0 if self._settings.expiry_suspended else self.age(row, now)
        history = DeliveryHistory(id=batch.id or row.id, attempts=row.attempts + 1, age=age)
        disposition = self.policy.decide(row, failure, history, now, counts=batch.counts)
        if isinstance(error, UnexpectedResponse):
            disposition = Park(f"outcome unknown: {failure.text}")
        is_retried = not isinstance(disposition, (Dead, Park))
        self._counters(row).failed(row.route, row.target, failure.kind, is_retried)
        if isinstance(disposition, Dead) and has_answer(error) and (not batch.id or failure.kind == "permanent"):
            assert isinstance(error, DeliveryError)  # a rejected batch has one member; others fail together
            disposition = Dead(disposition.reason + masked_words(error, mask, recorder.without_secrets))
        if self._may_hold_back(row, failure):
            self._flow.hold_back.record_failure(row, history.id, failure, self._settings.policy_of(row))
        self._outage.record_failure(row, history.id, failure, now)
        deferred_until = self._outage.defer_retry(row, failure, age, now)
        if deferred_until is not None and isinstance(disposition, RetryAt) and disposition.at > now:
            disposition = RetryAt(max(disposition.at, deferred_until))
            attempt = replace(attempt, params={**attempt.params, CIRCUIT_OPEN: True})
        elif failure.after is not None:
            attempt = replace(attempt, params={**attempt.params, RETRY_AFTER: True})
        if isinstance(error, Rejected) and error.invalid_values and self._context.is_awaited(row):
            digests = list(map(digest_value, error.invalid_values))
            attempt = replace(attempt, params={**attempt.params, REFUSED_VALUES: digests})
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
        elif failure.kind == "permanent" and outcome.state == "dead" and self._context.is_awaited(row):
            is_not_found = isinstance(error, Rejected) and error.is_not_found and not batch.id
            may_be_outage = row.made == "call" and exchange is not None and bool(exchange.doubtful_miss)
            outcome = replace(outcome, cause="" if is_not_found and not may_be_outage else "rejected")
        elif outcome.state == "dead" and MAY_MISS_KEY in row.values and _ends_by_default(failure, history.age):
            outcome = replace(outcome, cause="rejected")
        self._commits.settle(replace(outcome, leaves_batch=batch.leaves_batch, sent=sent), reply)

    def find_refused(self, row: int) -> Sequence[str] | None:
        """Returns the values that the target has named in its refusal of a delivery, or None if it has refused none."""
        return next((values for refused_row, values in self.wrong_values if refused_row == row), None)

    def _may_hold_back(self, delivery: StoredDelivery, failure: Failure) -> bool:
        """Whether a failure may concern the whole target. In a group it concerns one member, and with a login that is
        passed on it concerns one caller.
        """
        if self._settings.spec.members:
            return False
        return not failure.is_about_caller or self._context.login_owner(delivery.route, delivery.target) != "caller"

    def _classify(self, delivery: StoredDelivery, error: BaseException, exchange: Exchange | None) -> Failure:
        """Finds the kind of a failure, by which the retry policy decides.

        With `ask_first` a server's error may hide a success, and with parking a gateway's error. The fault of a waiting
        caller is permanent.
        """
        failure = classify(error)
        spec = self._settings.spec
        if spec.ask_first is not None and _may_have_acted(failure, exchange):
            return replace(failure, kind="unknown")
        is_unsure = exchange is not None and exchange.status in self._settings.unsure_statuses
        if is_unsure and failure.kind == "transient" and self.policy.parks_unknown(delivery):
            return replace(failure, kind="unknown", code=MaybeSent.code)
        has_caller = (
            CALLER_HEADER in delivery.headers and not delivery.is_released and self._context.is_awaited(delivery)
        )
        if has_caller and is_callers_fault(
            failure.kind, exchange, self._context.login_owner(delivery.route, delivery.target)
        ):
            if not spec.component.trusted or refuses_value(
                error, exchange, passes_headers=bool(spec.option("pass_headers"))
            ):
                values = error.invalid_values if isinstance(error, DeliveryError) else ()
                self.wrong_values.append((delivery.row, values))
            return replace(failure, kind="permanent", is_about_values=True)
        if isinstance(error, Rejected) and error.invalid_values and self._context.is_awaited(delivery):
            self.wrong_values.append((delivery.row, error.invalid_values))
        if self._is_unknown_key(delivery, error):
            return replace(failure, is_about_values=True)
        return failure

    def _is_unknown_key(self, delivery: StoredDelivery, error: BaseException) -> bool:
        """Whether a step expects this "not found" of a target that has returned data. It must not pause the target."""
        is_not_found = isinstance(error, Rejected) and error.is_not_found
        return is_not_found and MAY_MISS_KEY in delivery.values and self._data_evidence.exists

    def interrupted(self, delivery: StoredDelivery) -> None:
        """Records a cancelled attempt: the target may have the delivery."""
        now = self._context.clock.now()
        attempt = self.policy.interrupted(delivery, now)
        if self.policy.parks_unknown(delivery):
            self.park(delivery, "outcome unknown: the delivery was interrupted when the bus stopped", attempt)
            return
        outcome = Settlement(
            delivery=delivery,
            state="due",
            due=now,
            counts=False,
            maybe_sent=True,
            reason="interrupted",
            attempt=attempt,
        )
        self._commits.settle(outcome)

    def end(self, delivery: StoredDelivery, disposition: Dead | Park, record: AttemptRecord) -> None:
        """Makes a delivery a dead letter, or parks it, without another attempt."""
        failure = Failure(
            kind="unknown" if isinstance(disposition, Park) else "transient",
            code=record.code,
            text=disposition.reason,
            summary="its arrival is not confirmed",
        )
        outcome, reply = self._apply_disposition(delivery, failure, disposition, record, batch=ALONE, refusal=None)
        self._commits.settle(replace(outcome, counts=False, leaves_batch=True), reply)

    def age(self, delivery: StoredDelivery, now: float) -> float:
        """Returns the age of a delivery in seconds, as the retry policy limits it. The wait for an occupied target does
        not count.
        """
        return self.policy.age(max(delivery.since or delivery.accepted_at, self.occupancy.seen_at), now)

    def _wait_until_free(self, delivery: StoredDelivery, error: Occupied) -> None:
        """Puts off a delivery because its receiver has not yet taken an earlier message. The target has answered, so an
        outage is over.
        """
        now = self._context.clock.now()
        recorder = self._recorder
        recorder.take_exchange(delivery, self._context.mask.secret_values())
        reason = self.mask_for(delivery).text(recorder.without_secrets(f"{error.code} {error}"))
        self._flow.record_success()
        self._outage.record_answer(now, is_retry=delivery.attempts > 0)
        age = self.policy.age(delivery.since or delivery.accepted_at, now)
        is_overdue = age > self._settings.policy_of(delivery).transient.max_age
        self.occupancy.record(delivery.id, Wait(reason, now, is_overdue))
        due = now + wait_for_age(now - delivery.accepted_at)
        self._commits.settle(
            Settlement(delivery=delivery, state="due", due=due, counts=False, reason=reason, cause=error.cause)
        )

    def _postpone(self, delivery: StoredDelivery, error: NotAttempted) -> None:
        """Puts off a delivery that no target could take. This waiting never makes it a dead letter."""
        now = self._context.clock.now()
        policy = self._settings.policy_of(delivery).transient
        age = now - (delivery.since or delivery.accepted_at)
        wait = min(max(float(policy.first), age), float(policy.cap))
        self._commits.settle(
            Settlement(
                delivery=delivery, state="due", due=now + wait, counts=False, reason=str(error), cause=error.cause
            )
        )

    def park(
        self,
        delivery: StoredDelivery,
        reason: str,
        attempt: AttemptRecord | None = None,
        *,
        maybe_sent: bool = True,
        cause: Cause = "",
    ) -> None:
        """Parks a delivery, so that it waits for an operator's decision, and counts and logs that."""
        self._counters(delivery).ended(delivery.route, delivery.target, "parked")
        log.warning(
            "%s of route %s is parked: %s",
            delivery.id,
            delivery.route,
            self.mask_for(delivery).text(reason)[:300],
            extra=about_delivery(delivery, "delivery.parked"),
        )
        outcome = Settlement(
            delivery=delivery,
            state="parked",
            reason=reason,
            cause=cause,
            counts=False,
            maybe_sent=maybe_sent,
            when_stuck=self._settings.spec.when_stuck,
            attempt=attempt,
        )
        self._commits.settle(outcome)

    def _apply_disposition(
        self,
        delivery: StoredDelivery,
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
                    delivery=delivery, state="due", due=at, attempt=attempt, maybe_sent=maybe_sent, reason=failure.code
                )
            case Dead(reason=reason):
                if not delivery.is_request and reply_spec_for(self._context.replies, delivery) is not None:
                    reply = refusal or failed_reply(delivery.uid, "dead", reason)
                outcome = self._final_outcome(delivery, "dead", reason, failure, attempt=attempt, reply=reply)
            case Park(reason=reason):
                outcome = self._final_outcome(delivery, "parked", reason, failure, attempt=attempt, reply=None)
            case PauseTarget(at=at, probe=probe):
                if batch.counts and self._flow.servers is None:
                    is_shared = (
                        failure.is_about_login
                        and self._context.login_owner(delivery.route, delivery.target) != "caller"
                    )
                    self._flow.record_refused_login(
                        batch.id or delivery.uid, probe, failure.summary, is_shared=is_shared
                    )
                if self._flow.pause is not None:  # the pause paces the attempts, and may end at any time
                    at = min(at, attempt.at + float(self._settings.policy_of(delivery).transient.first))
                elif period := self._flow.hold_back.current_for(delivery):
                    at = probe_time(period, attempt.n)
                outcome = Settlement(delivery=delivery, state="due", due=at, attempt=attempt, reason=failure.code)
        return outcome, reply

    def _final_outcome(
        self,
        delivery: StoredDelivery,
        state: Literal["dead", "parked"],
        reason: str,
        failure: Failure,
        *,
        attempt: AttemptRecord,
        reply: Reply | None,
    ) -> Settlement:
        """Counts and logs a dead letter or a parked delivery, and returns its outcome.

        A request that only reads is not reported as parked, because it expires as soon as its caller has a reply.
        """
        only_reads = (
            delivery.headers.get(CALLER_HEADER) == ONLY_READS
            and delivery.made == "source"
            and self._context.is_awaited(delivery)
        )
        reported_state = "expired" if state == "parked" and only_reads else state
        if reported_state == state:
            self._counters(delivery).ended(delivery.route, delivery.target, state)
        event = f"delivery.{state}" if reported_state == state else "attempt.failed"
        failed_request = "a failed request (if its message or its undo is held: esb held list)"
        log.warning(
            "%s of route %s is %s: %s%s (%s at target %s, attempt %d)",
            delivery.id,
            delivery.route,
            failed_request if delivery.is_request and state == "dead" else reported_state,
            "outcome unknown: " if failure.kind == "unknown" else "",
            failure.summary[:600],
            failure.code,
            delivery.target,
            attempt.n,
            extra=about_delivery(delivery, event, attempt.code),
        )
        return Settlement(
            delivery=delivery,
            state=state,
            reason=reason,
            attempt=attempt,
            maybe_sent=failure.kind == "unknown",
            when_stuck=self._settings.spec.when_stuck,
            reply=None if reply is None else encode_reply(reply),
            shadow_answer=self._context.keep_answer(delivery, state, None, reason),
        )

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
            self._message_mask = message_mask or without_ancestor(mask, failed)
            try:
                record()
            finally:
                self._message_mask = None

    def mask_for(self, *rows: StoredDelivery) -> Mask:
        """Returns the mask for errors and notes about deliveries, which may repeat hidden values of their bodies."""
        return with_deliveries(self._message_mask or self._context.hidden_values.mask() or self._context.mask, rows)

    def _counters(self, delivery: StoredDelivery) -> DeliveryCounters:
        """Returns the counters of the metrics for a delivery. Test messages are not counted."""
        return _UNCOUNTED if is_marked(delivery.headers) else counters_for(delivery, self._context.counters)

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


def _may_have_acted(failure: Failure, exchange: Exchange | None) -> bool:
    """Whether the target may have done its work despite a transient failure.

    A server can fail after its work, and a gateway can lose the response. Only 503 says that nothing was done.
    """
    status = 0 if exchange is None else exchange.status or 0
    return failure.kind == "transient" and status >= 500 and status != 503


def _attempt_params(error: BaseException, evidence: bytes, mask: Callable[[str], str]) -> Mapping[str, Any]:
    """Returns the error's text and up to 4 kB of the response, without secrets, for the record of an attempt."""
    params = {"text": mask(describe(error)[:4096])[:500]}
    if evidence:
        params["evidence"] = mask(searchable_text(evidence[:8192])[:8192])[:4096]
    return params


def _ends_by_default(failure: Failure, age_s: float) -> bool:
    """Whether a lookup has given up although no policy has limited its time.

    The step's `miss` is then not a fallback that the user has chosen.
    """
    return failure.kind == "fault" or age_s > DEFAULT_MAX_AGE
