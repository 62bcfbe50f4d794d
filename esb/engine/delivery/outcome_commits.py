"""Commits the outcomes of a lane, and passes them on to the deliveries and senders that wait for them.

From `begin` until its outcome is on disk, a delivery keeps its slot in the queue and its record as under way.
"""

import asyncio
import logging
from collections.abc import Callable, Collection, Sequence
from functools import partial
from typing import Any

from esb.engine.delivery.failure_policy import FailurePolicy
from esb.engine.delivery.lane_context import DeliveryQueue, LaneContext, LocalOutcomes
from esb.engine.delivery.outage import OutageMonitor
from esb.engine.routing.log_extras import about_delivery
from esb.engine.store.records import Settlement, SettlementResult, StoredDelivery
from esb.errors import StoreError
from esb.message.delivery_marks import ROWS_KEY
from esb.plugin.targets import Reply

log = logging.getLogger("esb.delivery")

WRITE_RETRY_S = 1.0
"""Seconds before a failed commit of an outcome is repeated."""


class OutcomeCommits:
    """Keeps the deliveries of one lane that are under way, and writes their outcomes."""

    def __init__(
        self, policy: FailurePolicy, queue: DeliveryQueue, context: LaneContext, outage: OutageMonitor
    ) -> None:
        self.on_idle: Callable[[], None] = lambda: None
        """Called when no write is left."""
        self._policy = policy
        self._outage = outage
        self._queue = queue
        self._context = context
        self._inflight_slots: dict[int, int] = {}
        """For each row under way its slot in the journal of running attempts; 0 when it has none."""
        self._pending_writes = 0
        self._last_write: asyncio.Future[Any] | None = None
        self._collected: list[Settlement] = []
        """The successes that wait for `flush`."""
        self._store = context.outcomes if isinstance(context.outcomes, LocalOutcomes) else None

    @property
    def is_idle(self) -> bool:
        """Whether every outcome is on disk."""
        return self._pending_writes == 0

    @property
    def in_flight(self) -> Collection[int]:
        """The rows of the attempts whose outcomes are not on disk yet."""
        return self._inflight_slots.keys()

    def begin(self, rows: Sequence[StoredDelivery]) -> None:
        """Records that the deliveries are under way, until their outcomes are on disk.

        After a crash this record shows that the target may have them. Raises StoreError: then they must not be sent.
        """
        slots = self._context.outcomes.begin(rows)
        for position, slot in enumerate(slots):
            self._inflight_slots[rows[position].row] = slot

    def withdraw(self, rows: Sequence[StoredDelivery]) -> None:
        """Removes the in-flight record that `begin` has made, for deliveries that must wait and of which nothing was
        sent.
        """
        self._context.outcomes.end([self._inflight_slots[row.row] for row in rows])
        for row in rows:
            self._inflight_slots[row.row] = 0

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

    def take_apart(self, part: StoredDelivery, now: float) -> None:
        """Lets the store divide a part of many rows that was not sent. Its rows come back alone."""
        assert part.joined is not None
        part.left_rows = dict.fromkeys(part.joined.sent_positions(), False)
        self.settle(Settlement(delivery=part, state="due", due=now, counts=False))

    def collect(self, settlements: Sequence[Settlement]) -> None:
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
                self._policy.on_committed(row)
            self._queue.release_all(rows)
            promoted = [row for settled in write.result() for row in settled.promoted]
            if promoted:
                # A follower that was sent along was due for a moment. The number of a part may be that of a left row.
                ended = {row.row for row in rows if ROWS_KEY not in row.values}
                context.enqueue([row for row in promoted if row.row not in ended])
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
            self._outage.record_saved(settlement)
        if settled.promoted:
            context.enqueue(settled.promoted)
        if row.is_request:
            if settlement.state != "due":
                context.on_reply(row)
        elif context.replies:
            is_parked = settlement.state == "parked"
            context.pending_replies.on_outcome(context.replies, row, reply, settled.state, is_parked=is_parked)

    def _release(self, delivery: StoredDelivery) -> None:
        """Stops counting a delivery as in flight: frees its slot in the journal of running attempts, and its slot in
        the target's queue.
        """
        slot = self._inflight_slots.pop(delivery.row, 0)
        self._context.outcomes.end((slot,))
        self._policy.on_committed(delivery)
        self._queue.release_all((delivery,))
