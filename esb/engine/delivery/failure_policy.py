"""Decides the consequence of a failed attempt: another try, a dead letter, a parked delivery or a paused target."""

from collections.abc import Mapping
from typing import Protocol

from msgspec import Struct
from msgspec.structs import replace

from esb.config.policies.retry import (
    Dead,
    DeliveryHistory,
    Disposition,
    Failure,
    RetryAt,
    RetryPolicy,
    UnknownPolicy,
    decide,
)
from esb.config.specs.targets import TargetSpec
from esb.engine.delivery.flow_control import FlowControl
from esb.engine.store.records import AttemptRecord, StoredDelivery
from esb.message.caller_rules import CALLER_HEADER, ONLY_READS, is_idempotent
from esb.message.delivery_marks import AMONG_GOOD_KEY, REPEATABLE_KEY


class LaneSettings(Struct):
    """The configuration of one lane. A reload that leaves the lane running replaces `spec` and `policy`."""

    spec: TargetSpec
    policy: RetryPolicy
    route_policies: Mapping[str, RetryPolicy]
    """The retry policies of routes that have their own."""
    unsure_statuses: frozenset[int] = frozenset()
    """The HTTP statuses that count as an unknown outcome wherever that parks the delivery."""
    expiry_suspended: bool = False
    """True while a jump of the clock waits for an operator: the age of a delivery is unknown, so none expires."""

    def policy_of(self, delivery: StoredDelivery) -> RetryPolicy:
        """Returns the retry policy for a delivery: that of its route, else the target's. It parks unknown outcomes
        if the target's keys say so.
        """
        policy = self.route_policies.get(delivery.route, self.policy)
        parks = self.spec.parks
        if parks == "all" or (parks == "POST and PATCH" and not is_idempotent(delivery.headers)):
            return replace(policy, unknown=UnknownPolicy("park"))
        return policy


class FailurePolicy(Protocol):
    """Decides what follows a failed attempt: a retry, a dead letter, a parked delivery or a paused target."""

    def parks_unknown(self, delivery: StoredDelivery, /) -> bool:
        """Whether the delivery is parked for an operator when its outcome is unknown."""

    def needs_begin_record(self, delivery: StoredDelivery, /) -> bool:
        """Whether the start of this delivery must be recorded for the other nodes, because they may take it over only
        if this node had not begun to send it.
        """

    def recorded_begins(self) -> int:
        """Returns how many deliveries may start at once if each start must be recorded for other nodes, or 0 if starts
        are not recorded.
        """

    def age(self, since: float, now: float, /) -> float:
        """The age of a delivery in seconds, without the time in which its target was paused."""

    def decide(
        self,
        delivery: StoredDelivery,
        failure: Failure,
        history: DeliveryHistory,
        now: float,
        /,
        *,
        counts: bool = True,
    ) -> Disposition:
        """Decides the consequence of a failure. The failure counts against the target unless `counts` is false."""

    def complete(self, delivery: StoredDelivery, attempt: AttemptRecord, /) -> AttemptRecord:
        """Adds to the record of an attempt which target was tried."""

    def interrupted(self, delivery: StoredDelivery, now: float, /) -> AttemptRecord | None:
        """Returns the record of an attempt that was cut off; None when only one target can have been tried."""

    def on_committed(self, delivery: StoredDelivery, /) -> None:
        """Called when the outcome of the delivery is on disk."""


class TargetFailurePolicy:
    """Applies the retry policy and the circuit breaker of one target.

    With `repeatable` a repeat does no harm, so an unknown outcome never waits for an operator.
    """

    def __init__(self, settings: LaneSettings, flow: FlowControl, *, repeatable: bool = False) -> None:
        self._settings = settings
        self._flow = flow
        self._asks_first = settings.spec.ask_first is not None
        self._repeats_all = settings.spec.only_reads or settings.spec.safe_to_repeat
        self._may_park = not (repeatable or self._asks_first or self._repeats_all)

    def parks_unknown(self, delivery: StoredDelivery) -> bool:
        parks = self._may_park and self._settings.policy_of(delivery).unknown.as_ == "park"
        return parks and REPEATABLE_KEY not in delivery.values

    def forbids_repeat(self, delivery: StoredDelivery) -> bool:
        """Whether an unknown outcome parks the delivery, or needs a question before a repeat."""
        if delivery.headers.get(CALLER_HEADER) == ONLY_READS:  # it expires when its caller has a reply
            return False
        return self.parks_unknown(delivery) or (self._asks_first and REPEATABLE_KEY not in delivery.values)

    def needs_begin_record(self, delivery: StoredDelivery) -> bool:
        """Whether other nodes must learn that this node has begun the delivery.

        On a broker the next node would otherwise repeat it by itself.
        """
        return self._asks_first or self.parks_unknown(delivery)

    def recorded_begins(self) -> int:
        settings = self._settings
        policies = (settings.policy, *settings.route_policies.values())
        parks = settings.spec.parks or any(policy.unknown.as_ == "park" for policy in policies)
        return settings.spec.concurrency if (parks and self._may_park) or self._asks_first else 0

    def age(self, since: float, now: float) -> float:
        return self._flow.age(since, now)

    def decide(
        self, delivery: StoredDelivery, failure: Failure, history: DeliveryHistory, now: float, *, counts: bool = True
    ) -> Disposition:
        """Counts the failure against the target, and applies the retry policy.

        While the circuit is open, the delivery that probes the target is tried again at the next probe: it does not
        become a dead letter because it happened to be the one.
        """
        is_probing = self._flow.next_probe is not None
        policy = self._settings.policy_of(delivery)
        is_among_good = failure.kind == "permanent" and AMONG_GOOD_KEY in delivery.values and not delivery.since
        if counts and (is_probing or not is_among_good):
            self._count_failure(delivery, failure, policy)
        if failure.kind == "unknown":
            if self._repeats_all or REPEATABLE_KEY in delivery.values:
                failure = replace(failure, kind="transient")
            elif self._asks_first:  # the question has its own wait, and applies the limits of the policy
                return RetryAt(now)
        disposition = decide(policy, failure, history, now)
        next_probe = self._flow.next_probe if failure.kind in ("transient", "unknown") else None
        match disposition:
            case RetryAt(at=at) if next_probe is not None:
                return RetryAt(min(at, next_probe))
            case Dead() if next_probe is not None and is_probing:
                return RetryAt(next_probe)
        return disposition

    def _count_failure(self, delivery: StoredDelivery, failure: Failure, policy: RetryPolicy) -> None:
        """Counts a failure against the target, or against the server that its message has chosen."""
        flow = self._flow
        is_group = bool(self._settings.spec.members)  # only its failing member is probed
        forbids_repeat = self.forbids_repeat(delivery) and not is_group
        if flow.servers is None:
            flow.record_failure(failure, policy, forbids_repeat=forbids_repeat)
            return
        flow.servers.record_failure(delivery, failure, policy, forbids_repeat=forbids_repeat)
        if failure.kind in ("transient", "unknown"):
            flow.report_failure(failure)

    def complete(self, delivery: StoredDelivery, attempt: AttemptRecord) -> AttemptRecord:
        return attempt

    def interrupted(self, delivery: StoredDelivery, now: float) -> AttemptRecord | None:
        return None

    def on_committed(self, delivery: StoredDelivery) -> None:
        """Does nothing: this policy keeps no state for a delivery."""
