"""Receives the deliveries of one target from the broker and passes them to its lane.

A frame is acknowledged when all its deliveries have an outcome on disk, so that the broker sends it again if this node
dies. Deliveries without a lane return to their accepting node.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from functools import partial

from msgspec.structs import replace

from esb.clock import Clock
from esb.engine.delivery.flow_control import FlowControl
from esb.engine.delivery.lane_context import LocalOutcomes
from esb.engine.delivery.prefetch_window import PrefetchWindow
from esb.engine.delivery.ready_rows import ReadyRows
from esb.engine.store.records import DeliveryState, Settlement, SettlementResult, StoredDelivery
from esb.engine.store.sqlite.inflight_journal import is_deadly
from esb.engine.store.store import Store
from esb.errors import DecodeError
from esb.features.cluster.nodes.key_order import KeyOrder
from esb.features.cluster.nodes.receipts import Receipts
from esb.features.cluster.nodes.sent_deliveries import SentDeliveries, settled_future
from esb.features.cluster.nodes.unacked_frames import UnackedFrame, UnackedFrames
from esb.features.cluster.nodes.write_retry import write_until_done
from esb.features.cluster.rabbitmq.interfaces import Broker, ReceivedFrame
from esb.features.cluster.rabbitmq.wire_format import DeliveryFrame, DeliveryReceipt, WireDelivery, from_wire
from esb.features.cluster.store.broker_sent import SendingState
from esb.message.csv.joined_rows import has_joined_rows

log = logging.getLogger("esb.cluster")

PREFETCH_FRAMES = 2
"""Frames of one queue that are received before the first is acknowledged."""
MAX_HOLD_S = 30.0
"""Seconds after which deliveries of a frame that were not started return to their accepting node."""
RESEND_DELAY_S = 5.0
"""Seconds after which the accepting node sends such a delivery again."""
CHECK_INTERVAL_S = 1.0
"""Seconds between two checks for old deliveries and for a pause of the target."""
STOP_POLL_S = 0.02
"""Seconds between two checks of whether everything has ended, when the bus stops."""


class DeliveryConsumer:
    """Feeds one lane with deliveries from the broker, and reports their outcomes to their accepting nodes.

    It is the lane's `DeliveryQueue` and its `Outcomes`, also for local deliveries that are too large for the broker.
    `wait_until_free` returns when no other consumer of this node uses a queue.
    """

    def __init__(
        self,
        target: str,
        queues: Sequence[str],
        window: PrefetchWindow,
        sent_deliveries: SentDeliveries,
        receipts: Receipts,
        store: Store,
        broker: Broker,
        clock: Clock,
        wait_until_free: Callable[[str], Awaitable[None]],
    ) -> None:
        self.target = target
        self.queues = queues
        self._skips_stuck = False
        self._window = window
        self._sent_deliveries = sent_deliveries
        self._receipts = receipts
        self._store = store
        self._local = LocalOutcomes(store)
        self._broker = broker
        self._clock = clock
        self._wait_until_free = wait_until_free
        self._flow_control: FlowControl | None = None
        self._ready = ReadyRows()
        self.next = self._ready.next
        self.next_ready = self._ready.next_ready
        self.requeue = self._ready.requeue
        self.arrival = self._ready.arrival
        self.take_ready = self._ready.take
        self._frames = UnackedFrames(broker.acknowledge)
        self._key_order = KeyOrder(self._make_ready)
        self._local_count = self._unpacking_count = 0
        self._recorded_begins: Callable[[], int] = int
        self._concurrency = 1
        self._prefetch = 0
        self._consumed: set[str] = set()
        self._is_stopping = self._is_draining = False

    def attach_lane(
        self, flow_control: FlowControl, *, skips_stuck: bool, recorded_begins: Callable[[], int], concurrency: int
    ) -> None:
        """Sets the flow control of the lane: while an operator has paused the target, its queues are not consumed.

        With `skips_stuck` the next delivery of an order key may pass one that is parked or dead. `recorded_begins`
        returns how many deliveries the lane starts at once if starts are recorded for other nodes, otherwise 0. That
        number limits the prefetch, because every received delivery counts as started if this node dies.
        """
        self._flow_control = flow_control
        self._skips_stuck = skips_stuck
        self._recorded_begins = recorded_begins
        self._concurrency = concurrency

    # DeliveryQueue (see delivery/lane_context.py)

    def add_local(self, delivery: StoredDelivery) -> None:
        """Adds a delivery of this node that is not sent to the broker."""
        self._local_count += 1
        self._ready.add(delivery)

    def remove_local(self, number: int) -> None:
        if self._ready.remove(number):
            self._local_count -= 1

    def release(self, delivery: StoredDelivery) -> None:
        """Forgets a delivery of this node whose outcome is on disk."""
        if delivery.row > 0:
            self._local_count -= 1
            self._window.release(delivery)

    def release_all(self, rows: Sequence[StoredDelivery]) -> None:
        for row in rows:
            self.release(row)

    async def take_followers(self, heads: Sequence[StoredDelivery], count: int) -> list[StoredDelivery]:
        """Takes none: the deliveries of an order key become ready one by one."""
        return []

    async def rest_of_batch(self, delivery: StoredDelivery) -> tuple[list[StoredDelivery], bool]:
        """The other deliveries of the same batch, which arrived in the same frame. The id of the batch is derived from
        the deliveries that are here: the outcome of others is known to their accepting node only."""
        batch = [item for item in self._ready.rows if item.batch == delivery.batch]
        self._ready.rows = deque(item for item in self._ready.rows if item.batch != delivery.batch)
        return batch, False

    def reschedule(self) -> None:
        self._window.reschedule()

    def refresh(self) -> None:
        self._window.refresh()

    @property
    def in_memory(self) -> int:
        return len(self._frames) + self._local_count + self._window.in_memory

    @property
    def idle(self) -> bool:
        return self._frames.idle and not self._local_count and self._window.idle

    async def run(self) -> None:
        """Consumes the queues while deliveries to the target may be attempted. Stops consuming when it is cancelled."""
        assert self._flow_control is not None
        for queue in self.queues:
            await self._wait_until_free(queue)
        try:
            while True:
                if self._consumed and (self._flow_control.is_paused or self._prefetch != self._prefetch_count()):
                    await self._pause_consuming()
                if not self._flow_control.is_paused and not self._is_stopping:
                    self._consume()
                self._return_old(0.0 if self._flow_control.is_paused else MAX_HOLD_S)
                await asyncio.sleep(CHECK_INTERVAL_S)
        finally:
            await self._cancel_all()

    async def drain(self, is_needed: Callable[[], Awaitable[bool]]) -> None:
        """Consumes queues without a lane as long as `is_needed`, and returns deliveries to their accepting nodes."""
        self._is_draining = True
        try:
            self._consume()
            while await is_needed():  # noqa: ASYNC110 (the condition queries the store)
                await asyncio.sleep(CHECK_INTERVAL_S)
            await self.stop()
        finally:
            await self._cancel_all()

    def _may_consume(self, queue: str) -> bool:
        """Whether this node may consume a queue."""
        return True

    def _prefetch_count(self) -> int:
        """The number of frames of one queue to receive at once."""
        count = self._recorded_begins()
        if count:
            return max(1, count // len(self.queues))
        if self._window.shares.is_shared:  # each worker may keep a frame for a host that hangs
            return self._concurrency + PREFETCH_FRAMES
        return PREFETCH_FRAMES

    def _consume(self) -> None:
        self._prefetch = self._prefetch_count()
        for queue in self.queues:
            if queue not in self._consumed and self._may_consume(queue):
                self._consumed.add(queue)
                self._broker.consume(queue, self.on_frame, prefetch=self._prefetch)

    async def _cancel_all(self) -> None:
        """Stops consuming. The broker sends frames again that are not acknowledged."""
        self._consumed.clear()
        for queue in self.queues:
            await self._broker.cancel(queue)
        self._reset()

    async def _pause_consuming(self) -> None:
        """Receives no more frames, and returns the deliveries that were not started."""
        # If this lane was disabled, the next lane of the target may already consume these queues.
        queues, self._consumed = self._consumed, set()
        for queue in queues:
            await self._broker.stop(queue)
        self._return_old(0.0)

    async def stop(self) -> None:
        """Returns when every delivery from the broker has an outcome or is being returned to its accepting node."""
        self._is_stopping = True
        await self._pause_consuming()
        while self._unpacking_count or not self._frames.idle:
            self._return_old(0.0)
            await asyncio.sleep(STOP_POLL_S)

    def release_rows(self) -> None:
        """Releases this node's own deliveries that the ended lane did not attempt, so that the next lane gets them."""
        self.release_all(self._ready.take(len(self._ready.rows)))
        self._window.refresh()

    def _reset(self) -> None:
        """Forgets all deliveries that were received from the broker, which sends them again."""
        self._ready.rows = deque(row for row in self._ready.rows if row.row > 0)
        self._frames.clear()
        self._key_order.clear()

    def _return_old(self, min_age: float) -> None:
        """Returns deliveries that were not started within `min_age` seconds to their accepting nodes."""
        since = asyncio.get_running_loop().time() - min_age
        old = [row for row in self._ready.rows if row.row < 0 and self._received_at(row) <= since]
        returned = {row.row for row in old}
        self._ready.rows = deque(row for row in self._ready.rows if row.row not in returned)
        for row in old:
            self._return_row(row, self._resend_delay(row))
        waiting = [(key, row) for key, row in self._key_order.waiting() if self._received_at(row) <= since]
        for key, node in {(key, self._accepting_node(row)) for key, row in waiting}:
            self._return_waiting(key, node)

    def _resend_delay(self, delivery: StoredDelivery) -> float:
        """Seconds until the delivery may be sent again. When the lane ends, this node's own deliveries are due at once:
        they go to other queues or nodes. Deliveries of other nodes wait, or they could return here in a loop."""
        is_ending = self._is_stopping or self._is_draining
        return 0.0 if is_ending and self._accepting_node(delivery) == self._store.node else RESEND_DELAY_S

    def _received_at(self, delivery: StoredDelivery) -> float:
        entry = self._frames.get(delivery.row)
        return 0.0 if entry is None else entry[0].received_at

    def _accepting_node(self, delivery: StoredDelivery) -> str:
        entry = self._frames.get(delivery.row)
        return "" if entry is None else entry[0].node

    # Frames

    async def on_frame(self, frame: ReceivedFrame) -> None:
        """Passes the new deliveries of a frame to the lane."""
        self._unpacking_count += 1
        try:
            await self._unpack(frame)
        finally:
            self._unpacking_count -= 1

    async def _unpack(self, frame: ReceivedFrame) -> None:
        try:
            content, has_content = self._receipts.frames.decode_deliveries(frame.body)
        except DecodeError as error:
            log.error("a frame of %s cannot be read and is set aside: %s", frame.queue, error)
            await self._broker.discard(frame)
            return
        local_states = await self._local_states(content, frame.queue)
        # No await from here on: an outcome in between could start deliveries in the wrong order.
        known_receipts: dict[int, DeliveryReceipt] = {}
        ended: list[WireDelivery] = []
        states: list[SendingState] = []
        for item in content.deliveries:
            state = self._frames.unwritten_outcome(content.node, item)
            receipt = self._receipts.find(content.node, item)
            if receipt is not None:
                known_receipts[item.row] = receipt
                state = state or _state_for_order(receipt.state, receipt.left_rows)
            if state is None:
                states.append(local_states.get(item.row, "open"))
            else:
                ended.append(item)
                states.append("over" if self._unblocks_key(state) else "back")
        fresh, blocked = split_blocked(content.deliveries, states)
        if not fresh and not blocked and not ended:
            await self._broker.acknowledge(frame)
            return
        blocked_rows = {item.row for item in blocked}
        for number, item in self._frames.add(frame, content.node, [*ended, *fresh, *blocked]):
            row = from_wire(item, self.target, number)
            if item.row in known_receipts:
                # The accepting node sent it again: the receipt was lost.
                self._settle_until_written(self._repeat_outcome(row, known_receipts[item.row]))
            elif not has_content:
                self._return_row(row, RESEND_DELAY_S)
            elif item.row in blocked_rows:
                self._return_row(row)
            elif item.order_key is None:
                self._make_ready(row)
            else:
                self._key_order.add(item.order_key, row)

    async def _local_states(self, content: DeliveryFrame, queue: str) -> Mapping[int, SendingState]:
        """Looks up in this node's outbox whether each delivery of a received frame is still to be made.

        The result is empty for a frame from another node.
        """
        if content.node != self._store.node:
            return {}
        return await self._sent_deliveries.read_states(
            [(item.row, item.attempts, item.since) for item in content.deliveries], queue
        )

    def _unblocks_key(self, state: DeliveryState) -> bool:
        """Whether the next delivery of an order key may start after this outcome."""
        return state not in ("due", "parked", "dead") or (state != "due" and self._skips_stuck)

    def _make_ready(self, row: StoredDelivery) -> None:
        """Makes a delivery available to the lane. Parks it if it was in progress during several crashes of this
        process."""
        if self._is_draining:
            self._return_row(row, self._resend_delay(row))
            return
        entry = self._frames.get(row.row)
        row.maybe_received = entry is not None and entry[0].frame.redelivered
        row.is_released = row.is_released and not row.maybe_received
        row.question = "" if row.maybe_received else row.question
        # The outbox may send a delivery again before it has recorded the first sending. A released delivery starts
        # again.
        if row.maybe_received or (entry is not None and not row.since):
            # Only crashes of this node are known.
            row.crashes = self._store.crashes.count("claim", row.id)
        if row.crashes and is_deadly(row.crashes, self._store.crashes.count("active", row.id) > 0):
            reason = f"poison: the process died {row.crashes} times during the delivery"
            self._settle_until_written(
                Settlement(delivery=row, state="parked", reason=reason, cause="poison", counts=False, maybe_sent=True)
            )
        else:
            self._ready.add(row)

    # Outcomes (see delivery/lane_context.py)

    def settle(self, item: Settlement) -> asyncio.Future[SettlementResult]:
        """Writes an outcome: in this store for a delivery of this node, otherwise as a receipt that is sent to the
        accepting node."""
        row = item.delivery
        if row.row > 0:
            return self._sent_deliveries.settle_local(item)
        entry = self._frames.get(row.row)
        if entry is None:
            return settled_future("open")  # the frame was dropped: the broker sends it again
        state = _state_for_order(item.state, row.left_rows)
        self._frames.set_outcome(row.row, state)
        future = self._write_outcome(entry, item)
        future.add_done_callback(lambda done: self._on_settled(item, entry, done))
        if row.order_key is not None and not self._unblocks_key(state):
            self._return_waiting(row.order_key, entry[0].node)
        return future

    def _write_outcome(
        self, entry: tuple[UnackedFrame, WireDelivery], item: Settlement
    ) -> asyncio.Future[SettlementResult]:
        """Returns a future that is resolved when the outcome is on disk. The frame is acknowledged only when the origin
        node has the outcome, so that no delivery is stuck there if this node dies in between."""
        frame, delivery = entry
        receipt = self._make_receipt(item, delivery)
        number = item.delivery.row
        if frame.node != self._store.node:
            return self._receipts.add(frame.node, receipt, lambda: self._frames.mark_reported(number))
        return self._sent_deliveries.settle(receipt)

    def _make_receipt(self, item: Settlement, delivery: WireDelivery) -> DeliveryReceipt:
        rows = item.delivery.joined
        return DeliveryReceipt(
            row=delivery.row,
            uid=delivery.uid,
            attempts=delivery.attempts,
            state=item.state,
            after=0.0 if item.due is None else max(0.0, item.due - self._clock.now()),
            reason=item.reason,
            stated_cause=item.cause,
            counts=item.counts,
            maybe_sent=item.maybe_sent,
            note=item.note,
            reply=item.reply,
            decides=item.decides,
            attempt=item.attempt,
            since=delivery.since,
            shadow_answer=item.shadow_answer,
            leaves_batch=item.leaves_batch,
            sent=item.sent,
            response=item.response,
            left_rows=item.delivery.left_rows,
            deletion=item.delivery.deletion,
            row_notes=tuple(item.delivery.row_notes),
            part=replace(rows, order_keys=()) if rows and rows.stride else None,
            due=delivery.due,
        )

    def _repeat_outcome(self, delivery: StoredDelivery, receipt: DeliveryReceipt) -> Settlement:
        """Rebuilds the outcome of a delivery that was handled before from its receipt, to report it once more."""
        delivery.left_rows = receipt.left_rows
        delivery.row_notes = receipt.row_notes
        delivery.deletion = receipt.deletion
        return Settlement(
            delivery=delivery,
            state=receipt.state,
            due=self._clock.now() + receipt.after if receipt.state == "due" else None,
            reason=receipt.reason,
            cause=receipt.cause,
            counts=receipt.counts,
            maybe_sent=receipt.maybe_sent,
            note=receipt.note,
            decides=receipt.decides,
        )

    def _on_settled(
        self, item: Settlement, entry: tuple[UnackedFrame, WireDelivery], done: asyncio.Future[SettlementResult]
    ) -> None:
        row = item.delivery
        frame, answered = entry
        current = self._frames.get(row.row)
        if _failed(done) or current is None:
            return
        if not item.counts and current[1].due != answered.due:
            # The delivery was sent again meanwhile. Without an attempt, the accepting node accepts only a receipt for
            # the newest copy.
            self._settle_until_written(item)
            return
        self._frames.mark_settled(row.row)
        if frame.node == self._store.node:
            self._frames.mark_reported(row.row)
        if row.order_key is not None:
            self._key_order.finish(row.order_key, row.row)

    def _settle_until_written(self, item: Settlement) -> None:
        """Retries the write of an outcome until it is on disk. Used for outcomes without an attempt, which no lane
        would retry."""
        write_until_done(partial(self.settle, item), f"the outcome of {item.delivery.id}")

    def _return_row(self, delivery: StoredDelivery, after: float = 0.0) -> None:
        """Returns a delivery that was not started to its accepting node, which sends it again. If its frame was
        redelivered, another node may have started it."""
        entry = self._frames.get(delivery.row)
        maybe_sent = entry is not None and entry[0].frame.redelivered
        due = self._clock.now() + after
        self._settle_until_written(
            Settlement(delivery=delivery, state="due", due=due, counts=False, maybe_sent=maybe_sent)
        )

    def _return_waiting(self, key: str, node: str) -> None:
        """Returns the deliveries that wait behind a returned one of the same order key, so that their order starts anew
        at the accepting node."""
        for row in self._key_order.remove_waiting(key, lambda row: self._accepting_node(row) == node):
            self._return_row(row)

    def begin(self, rows: Sequence[StoredDelivery]) -> Sequence[int]:
        """Marks deliveries as started, so that a crash of this process is counted: local deliveries by row, deliveries
        from the broker by id."""
        self._store.inflight.reserve(len(rows))
        enter = self._store.inflight.enter
        local_slots = iter(self._local.begin([row for row in rows if row.row > 0]))
        return [next(local_slots) if row.row > 0 else enter("claim", row.id) for row in rows]

    def end(self, slots: Iterable[int]) -> None:
        self._local.end(slots)


def _state_for_order(state: DeliveryState, left_rows: Mapping[int, bool] | None) -> DeliveryState:
    """Returns the state that an outcome has for the later deliveries of its order key. The rows that have left a part
    are due again, and must not be overtaken.
    """
    return "due" if left_rows else state


def split_blocked(
    deliveries: Sequence[WireDelivery], states: Sequence[SendingState]
) -> tuple[Sequence[WireDelivery], Sequence[WireDelivery]]:
    """Splits received deliveries into those that may start, and those that would break the order of their key.

    A delivery is blocked while an earlier one of its order key is open again at its accepting node. A part whose first
    row was erased is returned like a blocked one, so that its other rows are sent again.
    """
    fresh: list[WireDelivery] = []
    blocked: list[WireDelivery] = []
    stopped_keys: set[str] = set()
    for item, state in zip(deliveries, states, strict=True):
        has_other_rows = state == "dropped" and has_joined_rows(item.values)
        if state == "open":
            (blocked if item.order_key in stopped_keys else fresh).append(item)
        elif has_other_rows:
            blocked.append(item)
        if (state == "back" or has_other_rows) and item.order_key is not None:
            stopped_keys.add(item.order_key)
    return fresh, blocked


def _failed(done: asyncio.Future[SettlementResult]) -> bool:
    return done.cancelled() or done.exception() is not None
