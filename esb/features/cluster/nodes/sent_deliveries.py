"""Deliveries of this node that the broker has: their rows stay in the outbox until a receipt with the outcome
arrives."""

import asyncio
import itertools
import logging
from collections.abc import Callable, Collection, Mapping, Sequence

from msgspec.structs import replace

from esb.clock import Clock
from esb.config.specs.components import ReplySpec
from esb.config.specs.targets import TargetSpec
from esb.engine.delivery.prefetch_window import PrefetchWindow
from esb.engine.routing.reply_correlation import PendingReplies, decode_reply
from esb.engine.standalone import reclaim_all
from esb.engine.store.outbox.handed_over import count_by_target
from esb.engine.store.outbox.rows import MAYBE_SENT_NOTE
from esb.engine.store.outbox.transaction import read_deliveries
from esb.engine.store.records import QUESTION_NOTES, DeliveryState, Settlement, SettlementResult, StoredDelivery
from esb.engine.store.store import Store
from esb.errors import StoreError, describe
from esb.features.cluster.rabbitmq.wire_format import DeliveryReceipt
from esb.features.cluster.store import broker_sent
from esb.features.cluster.store.broker_sent import SendingState, SentRow
from esb.plugin.targets import Reply

log = logging.getLogger("esb.cluster")

RETRY_DELAY_S = 1.0
"""Seconds before a failed read or write of the store is tried again."""


class SentDeliveries:
    """Tracks the deliveries that the broker has. `windows` are the prefetch windows on the outbox by target; `enqueue`
    takes rows that became due."""

    def __init__(
        self,
        store: Store,
        clock: Clock,
        windows: Mapping[str, PrefetchWindow],
        targets: Mapping[str, TargetSpec],
        pending_replies: PendingReplies,
        replies: Mapping[str, ReplySpec],
        enqueue: Callable[[Sequence[StoredDelivery]], None],
    ) -> None:
        self._store = store
        self._clock = clock
        self._windows = windows
        self.targets = targets
        self._pending_replies = pending_replies
        self._replies = replies
        self._enqueue = enqueue
        self._sent: dict[int, StoredDelivery] = {}
        self._sending_numbers: dict[int, int] = {}
        self._numbers = itertools.count(1)
        self._settling: dict[tuple[int, DeliveryState], tuple[DeliveryReceipt, asyncio.Future[SettlementResult]]] = {}

    def mark_sent(self, delivery: StoredDelivery, queue: str) -> None:
        """Records that a row is on its way to the broker: a later receipt belongs to this sending."""
        delivery.holder = queue
        self._sent[delivery.row] = delivery
        self._sending_numbers[delivery.row] = next(self._numbers)

    def unmark_sent(self, delivery: StoredDelivery) -> bool:
        """Records that the broker did not accept the row, or may not have. Returns whether its outcome is still to
        come."""
        self._sending_numbers.pop(delivery.row, None)
        return self._sent.pop(delivery.row, None) is not None

    async def list_in_queue(self, target: str, queue: str) -> Mapping[tuple[int, int], StoredDelivery]:
        """The deliveries that were sent to a queue and have no receipt, by their row and the number of their sending,
        which is 0 for an earlier run. Raises StoreError."""
        stored = await self._store.query(broker_sent.read_forwarded, target, queue)
        rows = {row.row: row for row in stored} | self._sent
        return {(row.row, self._sending_numbers.get(row.row, 0)): row for row in rows.values() if row.holder == queue}

    def asks_first(self, target: str) -> bool:
        """Whether the target has `ask_first`, so that the delivering node asks whether a delivery has arrived before it
        repeats it.
        """
        return target in self.targets and self.targets[target].ask_first is not None

    def doubt_if_restored(self, delivery: StoredDelivery) -> None:
        """Marks a delivery from before a restore, so that a target with `ask_first` is asked before it is sent. Other
        nodes do not know that this store has lost attempts.
        """
        if self.asks_first(delivery.target):
            wait_s = self.targets[delivery.target].question_wait
            delivery.doubt_if_before(self._store.start.unsure_until, wait_s, self._clock.now())

    async def take_back(self, rows: Sequence[StoredDelivery]) -> None:
        """Requeues deliveries that a node may have started. Raises StoreError."""
        receipts = [
            DeliveryReceipt(row.row, row.uid, row.attempts, "due", counts=False, maybe_sent=True, since=row.since)
            for row in rows
        ]
        await asyncio.gather(*map(self.settle, receipts))

    async def has_in_queue(self, target: str, queue: str) -> bool:
        """Whether a delivery of this node for the target may still be in the queue, or on its way back from it."""
        if any(row.holder == queue for row in self._sent.values()):
            return True
        try:
            return await self._store.query(broker_sent.has_forwarded, target, queue)
        except StoreError as error:
            log.warning("whether queue %s is empty cannot be read now: %s", queue, describe(error))
            return True

    async def read_states(self, rows: Sequence[SentRow], queue: str) -> Mapping[int, SendingState]:
        """Returns, by row, whether each delivery that came from a queue is still open, over, or back in the outbox.

        The states from an earlier run are read from the store; a failed read is retried.
        """
        while True:
            known: dict[int, SendingState] = {
                sending[0]: "open" if _last_sending(self._sent[sending[0]]) == (sending, queue) else "back"
                for sending in rows
                if sending[0] in self._sent
            }
            unknown = [sending for sending in rows if sending[0] not in known]
            try:
                return (
                    {**known, **await self._store.query(broker_sent.read_sending_states, unknown)} if unknown else known
                )
            except StoreError as error:
                log.warning("a frame waits: the state of its deliveries cannot be read now: %s", describe(error))
                await asyncio.sleep(RETRY_DELAY_S)

    def settle(self, receipt: DeliveryReceipt, by: str = "") -> asyncio.Future[SettlementResult]:
        """Commits the outcome that a receipt reports for a delivery which this node has published to the broker.

        Only the first outcome of a sending counts; later ones change nothing. `by` is the other node that delivered.
        """
        outcome = receipt.row, receipt.state
        current = self._settling.get(outcome)
        if current is not None and current[0] == receipt:
            return current[1]  # its frame was received twice: the row may be sent again before this outcome is written
        row = self._sent.get(receipt.row)
        future: asyncio.Future[SettlementResult]
        if row is None:
            future = asyncio.ensure_future(self._settle_older(receipt, by))
        elif _is_receipt_of(row, receipt):
            future = self._commit(row, receipt, by)
        else:
            return settled_future("done")
        self._settling[outcome] = receipt, future
        future.add_done_callback(lambda _: self._settling.pop(outcome, None))
        return future

    async def _settle_older(self, receipt: DeliveryReceipt, by: str) -> SettlementResult:
        """Commits the outcome of a delivery that was published before this start, unless it is known already."""
        for row in await self._store.query(read_deliveries, (receipt.row,)):
            if _is_receipt_of(row, receipt):
                return await self._commit(row, receipt, by, late=True)
        return SettlementResult(state="done")

    def _commit(
        self, delivery: StoredDelivery, receipt: DeliveryReceipt, by: str, *, late: bool = False
    ) -> asyncio.Future[SettlementResult]:
        delivery.delivered_by = by
        delivery.left_rows = receipt.left_rows
        delivery.row_notes = receipt.row_notes
        delivery.deletion = receipt.deletion
        sent = delivery if receipt.part is None else replace(delivery, values=receipt.part.added_to(delivery.values))
        if receipt.left_rows and receipt.part is None:  # of a release up to 1.0: its rows may be divided by now
            sent = replace(delivery, left_rows=None)
            receipt = replace(receipt, state="due", counts=False, maybe_sent=True)
        spec = self.targets.get(delivery.target)
        is_unsure = receipt.state == "due" and receipt.maybe_sent and receipt.note not in QUESTION_NOTES
        settlement = Settlement(
            delivery=sent,
            state=receipt.state,
            due=self._clock.now() + receipt.after if receipt.state == "due" else None,
            reason=receipt.reason,
            cause=receipt.cause,
            attempt=receipt.attempt_at(by),
            counts=receipt.counts,
            maybe_sent=receipt.maybe_sent,
            note=MAYBE_SENT_NOTE if is_unsure else receipt.note,
            reply=receipt.reply,
            decides=receipt.decides,
            when_stuck="block" if spec is None else spec.when_stuck,
            late=late,
            shadow_answer=receipt.shadow_answer,
            leaves_batch=receipt.leaves_batch,
            sent=receipt.sent,
            response=receipt.response,
        )
        if delivery.on_outcome is not None:
            return self._pass_to_request(settlement, delivery.on_outcome)
        future = self._store.settle(settlement)
        future.add_done_callback(lambda done: self._on_settled(delivery, receipt, done))
        return future

    def _pass_to_request(
        self, settlement: Settlement, on_outcome: Callable[[Settlement, Reply | None], None]
    ) -> asyncio.Future[SettlementResult]:
        """Gives the outcome of a delivery to the request in memory that waits for it.

        The request saves the outcome with its record.
        """
        delivery = settlement.delivery
        self.unmark_sent(delivery)
        window = self._windows.get(delivery.target)
        if window is not None:
            window.release(delivery)
        on_outcome(settlement, None if settlement.reply is None else decode_reply(settlement.reply))
        return settled_future("done")

    def _on_settled(
        self, delivery: StoredDelivery, receipt: DeliveryReceipt, done: asyncio.Future[SettlementResult]
    ) -> None:
        if done.cancelled() or done.exception() is not None:
            return
        settled = done.result()
        self.unmark_sent(delivery)
        window = self._windows.get(delivery.target)
        if window is not None:
            window.release(delivery)
            if receipt.state == "due" or settled.is_outdated:
                window.reschedule()
        if settled.promoted:
            self._enqueue(settled.promoted)
        self._answer_sender(delivery, receipt.state, receipt.reply, done)

    def settle_local(self, item: Settlement) -> asyncio.Future[SettlementResult]:
        """Commits the outcome of a delivery that has not left this node, and answers a sender that waits for it."""
        future = self._store.settle(item)
        if not item.delivery.is_request:
            future.add_done_callback(lambda done: self._answer_sender(item.delivery, item.state, item.reply, done))
        return future

    def _answer_sender(
        self, delivery: StoredDelivery, state: str, encoded: bytes | None, done: asyncio.Future[SettlementResult]
    ) -> None:
        if self._replies and not done.cancelled() and done.exception() is None:
            reply = None if encoded is None else decode_reply(encoded)
            self._pending_replies.on_outcome(
                self._replies, delivery, reply, done.result().state, is_parked=state == "parked"
            )

    async def reclaim(self, targets: Collection[str] | None = None, *, confirmed: bool = False) -> int:
        """Makes the deliveries of these targets (None: of all) due again, and returns how many there were. `confirmed`:
        an operator has agreed. Raises StoreError."""
        sent_targets = {target for target, _ in await self._store.query(count_by_target)}
        sent_targets |= {row.target for row in self._sent.values()}
        count = 0
        if targets is None:
            targets = sent_targets
        for target in targets:
            for row in [row for row in self._sent.values() if row.target == target]:
                self.unmark_sent(row)
                if target in self._windows:
                    self._windows[target].release(row)
            count += await reclaim_all(self._store, target, agreed=confirmed)
            if target in self._windows:
                self._windows[target].refresh()
        if count:
            log.warning("%d deliveries that the broker had are sent again", count)
        return count


def _last_sending(delivery: StoredDelivery) -> tuple[SentRow, str]:
    """Returns the identity of a delivery's last hand-over to the broker, and its queue.

    If the row was sent to another queue since, the earlier frame is outdated.
    """
    return _sending(delivery), delivery.holder


def _is_receipt_of(delivery: StoredDelivery, receipt: DeliveryReceipt) -> bool:
    """Whether a receipt belongs to this sending. A delivery that was returned without an attempt is sent again as the
    same sending."""
    if delivery.uid != receipt.uid or _sending(delivery) != _sending(receipt):
        return False
    return receipt.counts or not (receipt.due and delivery.due) or receipt.due == delivery.due


def _sending(item: StoredDelivery | DeliveryReceipt) -> SentRow:
    return item.row, item.attempts, item.since


def settled_future(state: str) -> asyncio.Future[SettlementResult]:
    """A resolved future for an outcome that changes nothing."""
    future: asyncio.Future[SettlementResult] = asyncio.get_running_loop().create_future()
    future.set_result(SettlementResult(state=state))
    return future
