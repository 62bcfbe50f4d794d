"""Publishes the due deliveries of one target to the broker, in frames.

Deliveries with an order key go to the partition queue of their key, which one node at a time consumes, so that they
keep their order. While the broker is away, deliveries that need no other node go straight to the lane.
"""

import asyncio
import logging
from collections.abc import Callable, Sequence
from functools import partial

from msgspec import Struct

from esb.clock import wait_for_event
from esb.engine.delivery.batch_body import batch_id
from esb.engine.delivery.batch_collector import BatchCollector
from esb.engine.delivery.flow_control import FlowControl, Pause
from esb.engine.delivery.prefetch_window import PrefetchWindow
from esb.engine.peers import Disconnected
from esb.engine.routing.log_extras import about_delivery
from esb.engine.store.outbox import delivery_batches
from esb.engine.store.outbox.handed_over import MAX_FRAME_BYTES
from esb.engine.store.records import StoredDelivery
from esb.engine.store.store import Store
from esb.errors import StoreError, describe
from esb.features.cluster.nodes.homes import Homes
from esb.features.cluster.nodes.local_deliveries import LocalDeliveries, take_local
from esb.features.cluster.nodes.sent_deliveries import SentDeliveries
from esb.features.cluster.nodes.write_retry import write_until_done
from esb.features.cluster.rabbitmq.encrypted_frames import FrameCipher
from esb.features.cluster.rabbitmq.interfaces import Broker, FrameRejected, Unconfirmed
from esb.features.cluster.rabbitmq.topology import PartitionedQueue
from esb.features.cluster.rabbitmq.wire_format import (
    DELIVERIES,
    MAX_FRAME_DELIVERIES,
    MAX_METADATA_BYTES,
    DeliveryReceipt,
    WireDelivery,
    metadata_bytes,
    to_wire,
)
from esb.features.cluster.store import broker_sent
from esb.message.delivery_marks import why_unreadable

log = logging.getLogger("esb.cluster")

RETRY_DELAY_S = 0.5
"""Seconds before a frame that the broker refused is published again."""
CONNECT_POLL_S = 0.05
"""Seconds between two checks of whether an attempt to connect has ended."""
MAX_KEY_RUN = 32
"""The most consecutive deliveries of one order key that are published together."""
MAX_SINGLE_FRAMES = 8
"""Frames with one delivery each that are published at once. If the broker dies, it is unknown which of them it
received."""
UNKNOWN_OUTCOME = "outcome unknown: a node may have sent it"


class OutgoingFrame(Struct, eq=False):
    """The content of one frame for one queue. `heads` are the rows that were due; the others follow them in the order
    of their key."""

    queue: str
    rows: list[StoredDelivery] = []
    heads: list[StoredDelivery] = []
    deliveries: list[WireDelivery] = []
    _count: int = 0
    _size: int = 0
    _metadata_size: int = 0

    @property
    def is_full(self) -> bool:
        return (
            self._count >= MAX_FRAME_DELIVERIES
            or self._size >= MAX_FRAME_BYTES
            or self._metadata_size >= MAX_METADATA_BYTES
        )

    def add(self, delivery: StoredDelivery, body: bytes) -> None:
        self.rows.append(delivery)
        self.deliveries.append(to_wire(delivery, body))
        self._count += len(delivery.numbers)
        self._size += len(body)
        self._metadata_size += metadata_bytes(delivery)


class LaneLink(Struct, frozen=True):
    """The parts of a target's dispatcher (its lane) that are needed to publish its deliveries to the broker."""

    queues: PartitionedQueue
    flow_control: FlowControl
    deliver_locally: Callable[[StoredDelivery], None]
    collector: BatchCollector | None
    needs_begin_record: Callable[[StoredDelivery], bool]
    keeps_order: bool
    count_workers: Callable[[], int]
    """Returns the workers of the target on all nodes together."""


class Publisher:
    """Publishes for one target. One frame per queue is in flight at a time; the next one has the deliveries that became
    due meanwhile. `deliver_locally` takes deliveries that stay at this node, because they have more than `max_bytes`
    bytes.

    Some deliveries must not be sent twice (`needs_begin_record`). Such a delivery is published once, in a frame of its
    own. If it is unknown whether the broker has it, it is parked for an operator, unless its outcome arrives after all.
    With `ask_first` it is published again, marked as possibly sent.
    """

    def __init__(
        self,
        lane: LaneLink,
        window: PrefetchWindow,
        sent_deliveries: SentDeliveries,
        store: Store,
        broker: Broker,
        homes: Homes,
        frames: FrameCipher,
        local: LocalDeliveries,
        max_bytes: int = MAX_FRAME_BYTES,
    ) -> None:
        self._frames = frames
        self._local = local
        self._unconfirmed: set[int] = set()
        """Rows that the broker may have. They wait for it, because another node may deliver them."""
        self._max_bytes = max_bytes
        self._target = window.target
        self._window = window
        self._sent_deliveries = sent_deliveries
        self._store = store
        self._broker = broker
        self._homes = homes
        self._lane = lane
        self._is_idle = asyncio.Event()
        self._is_idle.set()

    def attach_lane(self, lane: LaneLink) -> None:
        """Switches to the target's new dispatcher (its lane), and possibly to other queues."""
        self._lane.flow_control.release_waiters()
        self._lane = lane

    def stop(self) -> None:
        """Publishes nothing after the current frame, until `attach_lane`."""
        self._lane.flow_control.stop(Pause("the target is removed or off"))

    async def wait_until_idle(self) -> None:
        """Returns when the broker has confirmed or refused the current frame."""
        await self._is_idle.wait()

    async def run(self) -> None:
        """Publishes the target's due deliveries, or bypasses the broker while it is away, until cancelled."""
        while True:
            await self._lane.flow_control.wait_until_resumed()
            if await self._broker.is_away():
                await self._bypass_broker()
            elif self._broker.connected:
                self._window.end_skipping()
                await self._publish_next()
            else:
                await asyncio.sleep(CONNECT_POLL_S)

    async def _publish_next(self) -> None:
        rows = await self._take_similar() if self._lane.collector is None else await self._take_batch()
        if self._lane.flow_control.is_paused or not self._broker.connected:
            self._requeue(rows)
            return
        self._is_idle.clear()
        self._window.note_published(rows)
        frames = await self._make_frames(rows)
        results = await asyncio.gather(*(self._send(frame) for frame in frames))
        self._is_idle.set()
        if not all(results):
            await asyncio.sleep(RETRY_DELAY_S)

    async def _bypass_broker(self) -> None:
        """Hands the deliveries that need no broker to this node's own dispatcher, and waits a moment for more."""
        if self._lane.flow_control.is_paused:
            return
        self._is_idle.clear()
        rows = await take_local(self._window, self._is_local, self._unconfirmed)
        arrival = self._window.arrival()
        for row in await self._without_left_behind(rows):
            self._lane.deliver_locally(row)
        self._is_idle.set()
        await wait_for_event(arrival, RETRY_DELAY_S)

    def _is_local(self, delivery: StoredDelivery) -> bool:
        return self._local.includes(delivery, may_repeat=not self._lane.needs_begin_record(delivery))

    async def _take_batch(self) -> Sequence[StoredDelivery]:
        """The next batch, which fills one frame. Its id is stored before it is sent, so that a repeat has the same
        deliveries."""
        assert self._lane.collector is not None
        rows, is_complete = await self._lane.collector.collect()
        rows, remaining = rows[:MAX_FRAME_DELIVERIES], rows[MAX_FRAME_DELIVERIES:]
        self._requeue(remaining)
        is_same = is_complete and not remaining
        batch = rows[0].batch if is_same else batch_id([row.sent_id for row in rows], self._target)
        if batch != rows[0].batch:
            try:
                await self._store.write(
                    lambda transaction: delivery_batches.save_batches(transaction, [(batch, [row.row for row in rows])])
                )
            except StoreError as error:
                log.warning("target %s: a batch could not be saved: %s", self._target, describe(error))
            for row in rows:
                row.batch = batch
        return rows

    async def _take_similar(self) -> Sequence[StoredDelivery]:
        """Takes due deliveries to publish together: a few if they must not be sent twice, otherwise as many as a frame
        holds and the target needs.
        """
        demand = MAX_FRAME_DELIVERIES
        if not self._lane.keeps_order:  # the followers of a few keys would use up the demand
            demand = await self._window.wait_for_demand(least=2 * self._lane.count_workers())
        first = await self._window.next()
        rows = [first]
        needs_begin_record = self._lane.needs_begin_record(first)
        most = MAX_SINGLE_FRAMES if needs_begin_record else MAX_FRAME_DELIVERIES
        while len(rows) < min(most, demand):
            row = self._window.next_ready()
            if row is None:
                break
            if self._lane.needs_begin_record(row) != needs_begin_record:
                self._window.requeue(row)
                break
            rows.append(row)
        return rows

    def _requeue(self, rows: Sequence[StoredDelivery]) -> None:
        for row in reversed(rows):
            self._window.requeue(row)

    async def _make_frames(self, rows: Sequence[StoredDelivery]) -> Sequence[OutgoingFrame]:
        """Distributes the rows to frames by queue. A row that does not fit is the first of the next frame."""
        frames: dict[tuple[str, int], OutgoingFrame] = {}
        remaining: list[StoredDelivery] = []
        uncertain: list[StoredDelivery] = []
        is_single = self._lane.collector is None and self._lane.needs_begin_record(rows[0])
        rows = await self._without_left_behind(rows)
        followers = {} if is_single else await self._read_followers(rows)
        for row in rows:
            if not self._window.contains(row):
                continue
            if self._store.is_divided(row):
                self._window.release(row)
                self._window.refresh()
                continue
            if row.row in self._store.erased_deliveries:
                self._window.release(row)
                continue
            if (row.crashes or row.maybe_received) and self._parks_unsure(row):
                uncertain.append(row)
                continue
            queue = self._lane.queues.queue_for(row.order_key)
            frame = frames.setdefault((queue, row.row if is_single else 0), OutgoingFrame(queue))
            if frame.is_full:
                remaining.append(row)
                continue
            body = None if self._local.stays_home(row) else await self._read_body(row)
            if body is None:
                self._lane.deliver_locally(row)
                continue
            self._sent_deliveries.doubt_if_restored(row)
            frame.heads.append(row)
            frame.add(row, body)
            await self._add_followers(frame, followers.get(row.row, ()))
        self._requeue(remaining)
        await asyncio.gather(*map(self._park, uncertain))
        return [load for load in frames.values() if load.rows]

    async def _without_left_behind(self, rows: Sequence[StoredDelivery]) -> Sequence[StoredDelivery]:
        """Holds the deliveries that could overwrite a newer value since their route has moved to another home node.
        Returns the others.
        """
        try:
            held = await self._homes.hold_left_behind(rows)
        except (ConnectionError, StoreError) as error:
            log.warning("target %s waits: %s", self._target, describe(error))
            self._requeue(rows)
            await asyncio.sleep(RETRY_DELAY_S)
            return ()
        if held:
            self._window.release_all([row for row in rows if row.row in held])
            self._window.refresh()
        return [row for row in rows if row.row not in held]

    def _parks_unsure(self, delivery: StoredDelivery) -> bool:
        """Whether a delivery is parked, and not sent again, when a node may already have sent it."""
        return self._lane.needs_begin_record(delivery) and not self._sent_deliveries.asks_first(delivery.target)

    async def _read_followers(self, rows: Sequence[StoredDelivery]) -> dict[int, Sequence[StoredDelivery]]:
        """The deliveries that may be published directly behind the first of their order key, so that a key does not
        wait for a receipt after each one."""
        heads = [row for row in rows if row.order_key is not None and not self._local.stays_home(row)]
        if not heads:
            return {}
        try:
            followers = await self._store.query(broker_sent.read_followers, heads, MAX_KEY_RUN - 1)
        except StoreError as error:
            log.warning("target %s: the order of its keys cannot be read now: %s", self._target, describe(error))
            return {}
        return {head.row: rows for head, rows in zip(heads, followers, strict=True)}

    async def _add_followers(self, frame: OutgoingFrame, rows: Sequence[StoredDelivery]) -> None:
        for row in rows:
            if frame.is_full or not self._window.reserve_follower(row):
                return
            body = await self._read_body(row)
            if body is None:
                self._window.release(row)
                return
            self._sent_deliveries.doubt_if_restored(row)
            frame.add(row, body)

    async def _read_body(self, delivery: StoredDelivery) -> bytes | None:
        """The body of a row. None when the row stays at this node: it is too large or damaged, or a message here waits
        for the reply."""
        if (
            delivery.is_request
            or metadata_bytes(delivery) > MAX_METADATA_BYTES
            or why_unreadable(delivery.values, delivery.headers)
        ):
            return None
        if delivery.content is not None:
            return delivery.content if len(delivery.content) <= self._max_bytes else None
        try:
            return await self._store.body_rows.read(delivery.body_id) if delivery.size <= self._max_bytes else None
        except StoreError, OSError:
            return None  # the lane fails with the same error and reports it

    async def _send(self, frame: OutgoingFrame) -> bool:
        """Publishes one frame. Returns whether the broker has it; otherwise its deliveries are sent again, or
        parked."""
        inflight = self._store.inflight
        for row in frame.rows:
            self._sent_deliveries.mark_sent(row, frame.queue)
        # If this process dies before the outbox has recorded the sending, they must not be sent again.
        slots: Sequence[int] = ()
        try:
            slots = inflight.enter_deliveries([row.row for row in frame.rows if self._lane.needs_begin_record(row)])
            await self._broker.publish(
                frame.queue,
                self._frames.encode_deliveries(self._store.node, self._target, frame.deliveries),
                DELIVERIES,
            )
        except (FrameRejected, Unconfirmed, Disconnected, StoreError) as error:
            log.info(
                "a frame of %d deliveries for %s is sent again: %s",
                len(frame.rows),
                self._target,
                error,
                extra={"target": self._target},
            )
            await self._restore(frame, unsure=isinstance(error, Unconfirmed))
            inflight.leave_all(slots)
            return False
        self._unconfirmed -= {row.row for row in frame.rows}
        self._mark_forwarded(frame, slots)
        return True

    def _mark_forwarded(self, frame: OutgoingFrame, slots: Sequence[int]) -> None:
        """Records in the outbox that the broker has the deliveries. Until then a restart would send them again, or park
        them."""

        def on_written(done: asyncio.Future[None]) -> None:
            if not done.cancelled():
                self._store.inflight.leave_all(slots)

        mark = partial(broker_sent.mark_forwarded, holder=frame.queue, rows=frame.heads)
        write_until_done(partial(self._store.write, mark), "the list of forwarded deliveries").add_done_callback(
            on_written
        )

    async def _park(self, row: StoredDelivery) -> None:
        """Parks a delivery for an operator. An outcome that arrives later still counts."""
        log.warning(
            "%s of route %s is parked: %s",
            row.id,
            row.route,
            UNKNOWN_OUTCOME,
            extra=about_delivery(row, "delivery.parked"),
        )
        receipt = DeliveryReceipt(
            row=row.row,
            uid=row.uid,
            attempts=row.attempts,
            since=row.since,
            state="parked",
            reason=UNKNOWN_OUTCOME,
            counts=False,
            maybe_sent=True,
        )
        await write_until_done(partial(self._sent_deliveries.settle, receipt), f"the outcome of {row.id}")

    async def _restore(self, frame: OutgoingFrame, *, unsure: bool) -> None:
        """Takes back the deliveries of a frame that the broker has not confirmed: requeues or parks them. With `unsure`
        the broker may have the frame.
        """
        heads = {row.row for row in frame.heads}
        if unsure:
            self._unconfirmed = heads | self._unconfirmed.intersection(self._window.rows)
        for row in reversed(frame.rows):
            if not self._sent_deliveries.unmark_sent(row):
                continue  # the broker had it after all, and its outcome has arrived
            if unsure and self._parks_unsure(row):
                await self._park(row)
            elif row.row in heads:
                row.maybe_sent, row.is_released = row.maybe_sent or unsure, row.is_released and not unsure
                row.question = "" if unsure else row.question
                self._window.requeue(row)
            else:
                self._window.release(row)
        self._window.reschedule()
