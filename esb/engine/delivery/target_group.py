"""A target that consists of several others: each delivery goes to one member, and to another one where that is safe."""

import asyncio
import math
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import replace

from esb.config.policies.retry import DeliveryHistory, Disposition, ErrorClass, Failure, RetryAt
from esb.engine.delivery.connection import TargetConnection
from esb.engine.delivery.delivery_builder import DeliveryBuilder, NeedsAttention
from esb.engine.delivery.failure_policy import LaneSettings, TargetFailurePolicy
from esb.engine.delivery.flow_control import FlowControl
from esb.engine.delivery.lane import Lane
from esb.engine.delivery.servers import has_one_server
from esb.engine.delivery.time_spans import Spans, intersection, total_seconds
from esb.engine.store.journeys import read_attempts
from esb.engine.store.records import AttemptRecord, StoredDelivery
from esb.engine.store.store import Store
from esb.errors import DeliveryError, MaybeSent, StoreError, describe
from esb.plugin.targets import NotAttempted, Receipt

MEMBER_FAILURES: Final[frozenset[ErrorClass]] = frozenset({"transient", "throttled", "auth"})
"""Failures of one member after which it certainly has not got the delivery."""
NO_MEMBER: Final = "D491"
"""The error code when no member can be tried."""
CUT_OFF: Final = "D492"
"""The error code of an interrupted attempt."""
MEMBER_HOLDS: Final = "D493"
"""The error code when the member that may have the delivery cannot be tried."""


class MemberAttempt(Struct, frozen=True):
    """Names the member of a group of targets that a delivery is sent to."""

    member: str
    repeated: bool = False
    """Whether that member may have got the delivery before."""


class TargetGroup:
    """Sends the deliveries of a group to its members, and decides the consequences of their failures.

    The members are lanes of their own, with their addresses, logins, limits and pauses; `lanes` are all lanes of the
    bus. A delivery has the same id at each member. After an outcome that is not known, only the same member is asked
    again, unless the members recognise each other's ids. The journal says which member that is; after a crash the
    record of running attempts does. With `has_journal` the rows are those of this node's store.
    """

    def __init__(
        self,
        settings: LaneSettings,
        flow: FlowControl,
        connection: TargetConnection,
        builder: DeliveryBuilder,
        store: Store,
        *,
        lanes: Mapping[str, Lane],
        has_journal: bool,
    ) -> None:
        self._settings = settings
        self._flow = flow
        self._own_policy = TargetFailurePolicy(settings, flow)
        self._connection = connection
        self._builder = builder
        self._store = store
        self._lanes = lanes
        self._has_journal = has_journal
        self._shares_ids = bool(settings.spec.option("share_ids"))
        self._attempts: dict[int, MemberAttempt] = {}  # by row: a request in memory has the id of its repeat
        self._tried: dict[str, set[str]] = {}
        """For each delivery's id the members that have failed since its last wait."""
        self._inflight_slots: dict[int, int] = {}
        """For each row the slot that names its member in the journal of running attempts."""

    async def send(self, row: StoredDelivery, task: asyncio.Task[Any]) -> Receipt | None:
        """Sends to the first member that can be tried. Raises NotAttempted when there is none."""
        inflight = self._store.inflight
        name = await self._choose_member(row)
        member = self._lanes[name]
        try:
            self._inflight_slots[row.row] = inflight.enter("member", _inflight_name(row, member.name))
        except StoreError as error:
            raise self._not_attempted(row, describe(error), NO_MEMBER) from error
        try:
            receipt = await member.send_for_group(row, task)
        except DeliveryError as error:
            if not isinstance(error, MaybeSent):
                inflight.leave(self._inflight_slots.pop(row.row))
            raise
        member.flow.record_success()
        self._forget(row)
        note = "" if receipt is None else receipt.note
        return replace(receipt or Receipt(), note=f"at {self._as_written(name)} {note}".rstrip())

    def _not_attempted(self, delivery: StoredDelivery, reason: str, code: str) -> NotAttempted:
        """Forgets the tried members of a delivery, and returns the error that postpones it."""
        self._forget(delivery)
        return NotAttempted(reason, code=code)

    def _forget(self, delivery: StoredDelivery) -> None:
        self._tried.pop(delivery.id, None)
        self._attempts.pop(delivery.row, None)

    async def _choose_member(self, delivery: StoredDelivery) -> str:
        """Chooses the first member that admits the delivery and was not tried since the last wait.

        A member that may have the delivery already is the only choice. Raises NotAttempted when there is no choice.
        """
        target: Any = self._connection.target
        names = self._as_stored(target.order(self._builder.build(delivery)))
        for name in names:
            if name in self._lanes:
                await self._lanes[name].connection.was_opened.wait()
        may_have_arrived = delivery.maybe_received or (self._has_journal and delivery.maybe_sent)
        holder = None
        if may_have_arrived and not target.share_ids:
            holder = await self._possible_holder(delivery, names)
        if holder is not None:
            is_admitted = self._admit(holder)
            if not is_admitted:
                reason = f"{self._as_written(holder)} may have it already, and is not available now"
                raise self._not_attempted(delivery, reason, MEMBER_HOLDS)
            self._attempts[delivery.row] = MemberAttempt(holder, repeated=True)
            return holder
        tried = self._tried.get(delivery.id, ())
        for name in names:
            if name in tried:
                continue
            is_admitted = self._admit(name)
            if is_admitted:
                self._attempts[delivery.row] = MemberAttempt(name)
                return name
        listed = ", ".join(map(self._as_written, names))
        raise self._not_attempted(delivery, f"none of {listed} is available now", NO_MEMBER)

    def _admit(self, name: str) -> bool:
        """Asks a member to admit a delivery, which may use up its probe. Returns whether it does."""
        if name not in self._lanes:
            return False
        return self._lanes[name].admit_for_group()

    async def _possible_holder(self, delivery: StoredDelivery, names: Sequence[str]) -> str | None:
        """Finds the member target that may already have received the delivery, in an attempt with an unknown outcome.

        Returns None when no member was asked, or when an operator has released the delivery although that member is
        unknown. Raises NeedsAttention when an operator has to decide.
        """
        if delivery.maybe_received:
            raise NeedsAttention("outcome unknown: another node may have sent it to a member")
        attempts = await self._store.query(read_attempts, delivery.row)
        holders = {name for name in names if self._store.crashes.count("member", _inflight_name(delivery, name))}
        if attempts and (attempts[-1].kind == "unknown" or "held" in attempts[-1].params):
            holders.add(attempts[-1].place.removeprefix("target."))
        if len(holders) > 1 or holders - set(names):
            if delivery.is_released:
                return None
            raise NeedsAttention(f"outcome unknown: {' or '.join(sorted(map(self._as_written, holders)))} may have it")
        return next(iter(holders), None)

    def parks_unknown(self, delivery: StoredDelivery) -> bool:
        return self._own_policy.parks_unknown(delivery)

    def needs_begin_record(self, delivery: StoredDelivery) -> bool:
        """Whether other nodes must learn that this node has begun the delivery.

        They must unless the members share ids: they would not know which member may have it.
        """
        return not self._shares_ids or self._own_policy.needs_begin_record(delivery)

    def recorded_begins(self) -> int:
        return self._own_policy.recorded_begins() if self._shares_ids else self._settings.spec.concurrency

    def age(self, since: float, now: float) -> float:
        """The age of a delivery in seconds, without the time in which all members were paused."""
        all_paused: Spans = [(since, now)]
        for name in self._settings.spec.members:
            if name in self._lanes:
                all_paused = intersection(all_paused, self._lanes[name].flow.pauses_between(since, now))
        counted_already = intersection(all_paused, self._flow.pauses_between(since, now))
        return self._flow.age(since, now) - total_seconds(all_paused) + total_seconds(counted_already)

    def decide(
        self, delivery: StoredDelivery, failure: Failure, history: DeliveryHistory, now: float, *, counts: bool = True
    ) -> Disposition:
        """Decides what follows a failed attempt at a member of the group.

        Another member is tried at once, where that is safe.

        When all were tried, the retry policy decides; one attempt at each member counts as one.
        """
        attempt = self._attempts.get(delivery.row)
        if attempt is not None:
            self._count_against_member(self._lanes.get(attempt.member), delivery, failure)
            tried = self._tried.setdefault(delivery.id, set())
            tried.add(attempt.member)
            if not attempt.repeated and self._may_change_member(delivery, failure) and self._has_untried(tried):
                return RetryAt(now)
        self._tried.pop(delivery.id, None)
        rounds = math.ceil(history.attempts / len(self._receiving_members))
        return self._own_policy.decide(delivery, failure, replace(history, attempts=rounds), now, counts=counts)

    def _count_against_member(self, member: Lane | None, delivery: StoredDelivery, failure: Failure) -> None:
        """Counts the failure in the circuit breaker and the login check of its member, which it may hold back."""
        if member is not None:
            policy = self._settings.policy_of(delivery)
            member.flow.record_failure(failure, policy, forbids_repeat=self._own_policy.forbids_repeat(delivery))
            if has_one_server(member.spec):
                member.flow.hold_back.record_failure(delivery, delivery.id, failure, policy)
            if failure.kind == "auth" and policy.auth.pause == "target":
                member.flow.record_refused_login(
                    delivery.uid, float(policy.auth.probe), failure.summary, is_shared=failure.is_about_login
                )

    def _may_change_member(self, delivery: StoredDelivery, failure: Failure) -> bool:
        """Whether another member can get the delivery after this failure without causing a duplicate."""
        target: Any = self._connection.target
        repeats = failure.kind == "unknown" and self._settings.policy_of(delivery).unknown.as_ == "transient"
        return failure.kind in MEMBER_FAILURES or (repeats and target.share_ids)

    @property
    def _receiving_members(self) -> Sequence[str]:
        """Members that may take a delivery. A member that is only compared with the others never does."""
        named = self._connection.members.receiving_members
        return self._settings.spec.members if named is None else self._as_stored(named)

    def _as_stored(self, members: Iterable[str]) -> list[str]:
        """Converts the names of members from those in the configuration, which the group's plugin uses, to their stored
        names.
        """
        return [self._settings.spec.names.stored("target", name) for name in members]

    def _as_written(self, member: str) -> str:
        return self._settings.spec.names.shown("target", member)

    def _has_untried(self, tried: set[str]) -> bool:
        """Whether a member is left that is open, and neither paused nor held back."""
        untried = [self._lanes[name] for name in self._receiving_members if name in self._lanes and name not in tried]
        return any(
            lane.is_connected and lane.flow.pause is None and not lane.flow.hold_back.is_active for lane in untried
        )

    def complete(self, delivery: StoredDelivery, attempt: AttemptRecord) -> AttemptRecord:
        """Adds the member to the record of an attempt, and whether it may have the delivery already."""
        choice = self._attempts.pop(delivery.row, None)
        if choice is None:
            return attempt
        params = {**attempt.params, "held": "it may have it already"} if choice.repeated else attempt.params
        return replace(attempt, place=f"target.{choice.member}", params=params)

    def interrupted(self, delivery: StoredDelivery, now: float) -> AttemptRecord | None:
        """Returns the record of an attempt that was cut off, and may have reached its member."""
        if delivery.row not in self._attempts:
            return None
        return self.complete(delivery, AttemptRecord(n=delivery.attempts + 1, at=now, kind="unknown", code=CUT_OFF))

    def on_committed(self, delivery: StoredDelivery) -> None:
        """Clears the record that a member may have the delivery."""
        self._store.inflight.leave(self._inflight_slots.pop(delivery.row, 0))


def _inflight_name(row: StoredDelivery, member: str) -> str:
    return f"{row.id} at {member}"
