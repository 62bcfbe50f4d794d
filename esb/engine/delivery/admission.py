"""Decides whether a batch may be sent, and records it as under way. Begin with `Admission.admit`.

The lane has waited for pauses and limits before. The reasons here concern the deliveries themselves, or an outage.
"""

import asyncio
import math
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from esb.engine.delivery.connection import TargetConnection
from esb.engine.delivery.failure_policy import LaneSettings
from esb.engine.delivery.flow_control import FlowControl
from esb.engine.delivery.grouping import Batch, Grouping
from esb.engine.delivery.lane_context import LaneContext
from esb.engine.delivery.lane_load import LaneLoad
from esb.engine.delivery.outcomes import OutcomeWriter
from esb.engine.delivery.sender import Result
from esb.engine.delivery.server_health import ServerHealth, probe_time
from esb.engine.delivery.unexpected_responses import accept_parked_response
from esb.engine.routing.probe_mark import is_marked
from esb.engine.routing.reply_correlation import reply_spec_for
from esb.engine.store.records import Settlement, StoredDelivery
from esb.engine.store.sqlite.inflight_journal import MAX_CRASHES
from esb.errors import StoreError, describe
from esb.message.caller_rules import CALLER_HEADER
from esb.message.delivery_marks import (
    PARKED_RESPONSE_KEY,
    ROWS_KEY,
    STALE_KEY,
    UNREADABLE_KEY,
    UNSTORED_KEY,
    why_unreadable,
)
from esb.plugin.targets import NotAttempted
from esb.plugin.unsent_attempts import POOLED_ATTEMPT, PooledAttempt

ENDED_DURING_ATTEMPT = "outcome unknown: the process ended during the delivery"
DEFERRED = "the target is unreachable (circuit open). The delivery is sent when a probe succeeds"
HELD_BACK = "its server has asked for a pause"
HALTED = "its server is held back after repeated failures, until a probe succeeds"
CROWDED = "its server is busy with other deliveries"


class AdmittedBatch(Struct, frozen=True):
    """A batch that is recorded as under way, and the function that sends it."""

    batch: Batch
    send: Callable[[Batch, asyncio.Task[Any]], Awaitable[Sequence[Result]]]


def _has_history(delivery: StoredDelivery) -> bool:
    """Whether a delivery has state that a deferral without an attempt would lose.

    That state is the count of crashes, the note of a release or of an `ask_first` question, or the id of a batch. A
    batch needs all its members due together.
    """
    return bool(
        delivery.crashes or delivery.is_released or delivery.question or delivery.maybe_received or delivery.batch
    )


class Admission:
    """Decides which deliveries of a batch may be sent to one target, and records them as in flight."""

    def __init__(
        self,
        settings: LaneSettings,
        grouping: Grouping,
        outcomes: OutcomeWriter,
        context: LaneContext,
        load: LaneLoad,
        flow: FlowControl,
        connection: TargetConnection,
        takes_part: Callable[[StoredDelivery], bool],
    ) -> None:
        self._connection = connection
        self._flow = flow
        self._hold_back = flow.hold_back
        self._servers = flow.servers
        self._settings = settings
        self._grouping = grouping
        self._outcomes = outcomes
        self._commits = outcomes.commits
        self._failures = outcomes.failures
        self._outage = outcomes.outage
        self._context = context
        self._load = load
        self._takes_part = takes_part
        self._is_pooled = settings.spec.component.pooled

    def admit(self, batch: Batch, now: float) -> AdmittedBatch | None:
        """Records the sendable deliveries of a batch as in flight, and returns their attempt, or None if there are
        none. The others are settled, for example as expired, parked or deferred.
        """
        erased = self._context.store.erased_deliveries
        is_crash_suspect = False
        for row in batch.rows:  # a quick test, which spares most batches the checks of `_without_ended`
            is_unreadable = UNREADABLE_KEY in row.values or UNREADABLE_KEY in row.headers
            is_gone = (erased and row.row in erased) or row.is_withdrawn
            can_expire = row.expires is not None or STALE_KEY in row.values
            is_unusual = row.crashes or row.maybe_received or row.is_released or ROWS_KEY in row.values
            if is_unreadable or is_gone or can_expire or is_unusual:
                batch = self._without_ended(batch, now)
                if not batch.rows:
                    return None
                is_crash_suspect = any(row.crashes >= MAX_CRASHES - 1 for row in batch.rows)
                break
        if self._hold_back.periods:
            batch = self._without_held_back(batch)
            if not batch.rows:
                return None
        if self._outage.is_open:
            is_deferred = self._defer(batch.rows, now)
            if is_deferred:
                return None
        try:
            self._commits.begin(batch.rows)
            if is_crash_suspect:
                self._context.store.inflight.reserve(len(batch.rows))
        except StoreError as error:
            self._grouping.failed(batch, NotAttempted(describe(error)), now, self._outcomes)
            return None
        if is_crash_suspect:
            return AdmittedBatch(batch, self._send_watched)
        return AdmittedBatch(batch, self._send_pooled if self._is_pooled else self._grouping.send)

    def _without_ended(self, batch: Batch, now: float) -> Batch:
        """Removes the deliveries that must not be sent from a batch, such as expired or erased ones, and records their
        outcome. Returns a batch of the others.

        A batch that its target may have already does not expire. A repeat without its erased members keeps its id.
        """
        may_expire = not batch.id or not any(row.maybe_sent or row.crashes or row.maybe_received for row in batch.rows)
        rows = []
        for row in batch.rows:
            is_settled = self._settle_if_unsendable(row, now, may_expire=may_expire)
            if not is_settled:
                rows.append(row)
        if len(rows) == len(batch.rows):
            return batch
        erased_count = sum(row.row in self._context.store.erased_deliveries for row in batch.rows)
        is_repeat = batch.id == batch.rows[0].batch and len(rows) + erased_count == len(batch.rows)
        return Batch(batch.id, rows) if is_repeat else self._grouping.regroup(rows)

    def _settle_if_unsendable(self, delivery: StoredDelivery, now: float, *, may_expire: bool) -> bool:
        """Settles a delivery that must not be sent, and returns whether it did so.

        An erased or expired delivery ends. An unreadable one is parked. So is one that was under way when a process
        ended, where an operator has to decide. A member of a batch is delivered if its target accepts the response for
        which it was parked.
        """
        if delivery.joined is not None and self._return_part(delivery, now):
            return True
        if delivery.is_withdrawn or delivery.row in self._context.store.erased_deliveries:
            outcome = Settlement(delivery=delivery, state="dropped", reason="erased", counts=False)
            if CALLER_HEADER in delivery.headers:
                # This outcome may overtake the write that ends the request of a caller who has left.
                outcome = replace(outcome, state="expired", reason="expired")
            self._commits.settle(outcome)
            return True
        damage = why_unreadable(delivery.values, delivery.headers)
        if damage:
            self._failures.park(
                delivery, damage, maybe_sent=False, cause="unstored" if UNSTORED_KEY in delivery.headers else ""
            )
            return True
        if self._settings.spec.batch is not None and PARKED_RESPONSE_KEY in delivery.values:
            receipt = accept_parked_response(self._connection.target, delivery)
            if receipt is not None:
                self._outcomes.answered([delivery], [receipt], now)
                return True
        if (
            may_expire
            and delivery.expires is not None
            and now >= delivery.expires
            and not self._settings.expiry_suspended
        ):
            self._commits.settle(Settlement(delivery=delivery, state="expired", reason="expired", counts=False))
            return True
        if (delivery.crashes or delivery.maybe_received) and self._failures.policy.parks_unknown(delivery):
            self._failures.park(delivery, ENDED_DURING_ATTEMPT)
            return True
        if may_expire and STALE_KEY in delivery.values:
            error = self._context.doubts.find_stale(delivery, now)
            if error is not None:
                self._failures.failed(delivery, error, now)
                return True
        return False

    def _return_part(self, part: StoredDelivery, now: float) -> bool:
        """Gives a part of many rows back to the store if its rows must be sent alone. Returns whether it has."""
        if self._context.store.is_divided(part):
            self._grouping.queue.release(part)
            self._grouping.queue.refresh()
            return True
        is_probe = self._flow.pause is not None
        is_unknown = part.maybe_sent or _has_history(part) or self._failures.policy.parks_unknown(part)
        if self._takes_part(part) and not (is_probe or is_unknown or STALE_KEY in part.values):
            return False
        self._commits.take_apart(part, now)
        return True

    def _without_held_back(self, batch: Batch) -> Batch:
        """Lets the deliveries for a server that is held back wait in the store. Returns a batch of the others.

        The lane cannot wait for that server, because other deliveries of the target go to other servers.
        """
        rows = []
        for row in batch.rows:
            wait = None if _has_history(row) else self._find_hold_back(row)
            if wait is None:
                rows.append(row)
            else:
                self._put_off(row, *wait)
        return batch if len(rows) == len(batch.rows) else self._grouping.regroup(rows)

    def _find_hold_back(self, delivery: StoredDelivery) -> tuple[float, str] | None:
        """Returns until when a delivery waits for a server that is held back, and the reason. None: it is tried."""
        period = self._hold_back.current_for(delivery)
        if period is None:
            return None
        if self._servers is not None and self._servers.is_halted(delivery):
            return probe_time(period, delivery.attempts), HALTED
        return None if self._has_caller(delivery) else (period.until, HELD_BACK)

    async def wait_for_server(self, servers: ServerHealth, batch: Batch, places: int) -> bool:
        """Waits a moment for room at the server of a batch. Returns False if the batch was put off or has ended."""
        if any(map(_has_history, batch.rows)):
            return True
        wait = self._find_hold_back(batch.rows[0])
        if wait is None:
            until = await servers.wait_for_turn(batch.rows[0], places)
            if until is None:
                return True
            wait = (until, CROWDED)
        for row in self._without_ended(batch, self._context.clock.now()).rows:
            self._put_off(row, *wait)
        return False

    def _put_off(self, delivery: StoredDelivery, until: float, reason: str) -> None:
        due = until if self._settings.expiry_suspended else min(until, delivery.expires or math.inf)
        self._commits.settle(Settlement(delivery=delivery, state="due", due=due, counts=False, reason=reason))

    def _has_caller(self, delivery: StoredDelivery) -> bool:
        """Whether a sender waits for the outcome of a delivery."""
        return CALLER_HEADER in delivery.headers or reply_spec_for(self._context.replies, delivery) is not None

    def _defer(self, rows: Sequence[StoredDelivery], now: float) -> bool:
        """Lets deliveries of an unreachable target wait in the store without an attempt.

        Returns False when they must be tried.
        """
        if not self._outage.is_unreachable or any(map(self._needs_attempt, rows)):
            return False
        ages = [self._failures.age(row, now) for row in rows]
        until = self._outage.untried_until(rows, ages, now)
        if until is None:
            return False
        for row in rows:
            self._commits.settle(
                Settlement(delivery=row, state="due", due=until, counts=False, reason=DEFERRED, cause="circuit-open")
            )
        return True

    def _needs_attempt(self, delivery: StoredDelivery) -> bool:
        """Whether a delivery must be tried although its target is unreachable, instead of being deferred."""
        return _has_history(delivery) or self._context.is_awaited(delivery) or is_marked(delivery.headers)

    async def _send_pooled(self, batch: Batch, task: asyncio.Task[Any]) -> Sequence[Result]:
        """Sends a batch over a pooled connection. It does not count as in flight while it waits for that connection."""
        attempt = PooledAttempt(
            task=task,
            record=partial(self._commits.begin, batch.rows),
            withdraw=partial(self._commits.withdraw, batch.rows),
        )
        token = POOLED_ATTEMPT.set(attempt)
        self._load.pooled[task] = attempt
        try:
            return await self._grouping.send(batch, task)
        finally:
            del self._load.pooled[task]
            POOLED_ATTEMPT.reset(token)
            attempt.end()

    async def _send_watched(self, batch: Batch, task: asyncio.Task[Any]) -> Sequence[Result]:
        """Sends deliveries that are suspected of crashing the process, and records in the in-flight journal whenever
        their code runs. Another crash may park them.

        A delivery from the broker has no row in this store, so the journal gets its id.
        """
        keys = [row.row if row.row > 0 else row.id for row in batch.rows]
        return await self._context.store.inflight.watch(keys, partial(self._grouping.send, batch, task))
