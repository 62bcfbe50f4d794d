"""The limited window of a target's rows in memory. Its other rows wait in the store."""

import asyncio
import logging
from collections import deque
from collections.abc import Collection, Iterable, Sequence
from itertools import takewhile

from esb.clock import Clock, sleep_or_event, wait_for_event
from esb.engine.delivery.broker_queue import BrokerQueue
from esb.engine.delivery.queue_shares import QueueShares
from esb.engine.delivery.ready_rows import ReadyRows
from esb.engine.store.outbox import delivery_batches, engine_queries
from esb.engine.store.outbox.engine_queries import read_due
from esb.engine.store.records import StoredDelivery
from esb.engine.store.store import Store
from esb.errors import StoreError
from esb.message.delivery_marks import ROWS_KEY

log = logging.getLogger("esb.delivery")

MAX_ROWS = 2000
"""Rows of one target in memory, including those that are under way or not committed yet. Each row of a part counts."""

MAX_BYTES = 8_000_000
"""The size of their bodies. One row may always be in memory."""

ROOM_WAIT_S = 0.1
"""Seconds that a split waits for a crowded window. A target that needs longer gets its rows from the store."""

BATCH_POLL_S = 0.005
"""Seconds between two checks whether all deliveries of a batch are back."""

READ_RETRY_S = 1.0
"""Seconds before a failed read of the store is repeated."""

STALL_S = 5.0
"""Seconds without an outcome after which more rows of a shared target go to the broker, which may have lost some."""


class PrefetchWindow:
    """Keeps the due rows of one target in memory. It is the `DeliveryQueue` of a lane.

    New rows come directly from their commit while there is room and no older row waits in the store. Otherwise they are
    read from the store by due time. A row occupies its slot until `release`, so it is not read a second time while it
    is under way. At a target that partners or hosts share, `shares` lets some rows pass the others.
    """

    def __init__(self, target: str, store: Store, clock: Clock, rows: int = MAX_ROWS) -> None:
        self.target = target
        self._store = store
        self._clock = clock
        self._max_rows = rows
        self.shares = QueueShares(target, store, clock)
        self._at_broker = BrokerQueue()
        self._ready = ReadyRows()
        self.next = self._ready.next
        self.next_ready = self._ready.next_ready
        self.arrival = self._ready.arrival
        self.take_ready = self._ready.take
        self._sizes: dict[int, int] = {}
        """The occupied slots: the bytes in memory for each row number."""
        self._parts: dict[int, Sequence[int]] = {}
        """The numbers of all rows of each part in memory. Each has a slot, so none is read from the store when its part
        is divided meanwhile."""
        self._total_bytes = 0
        self._more_in_store = True
        """Whether the store may have due rows that are not in memory."""
        self.reading = False
        """True while due rows are being read from the store."""
        self._is_reading_page = False
        self._held_back: list[StoredDelivery] | None = None
        """The new rows while older ones are being read, which they must not pass."""
        self._removed_while_reading: set[int] = set()
        """Rows that were released while a page was read. The page may have outdated copies of them."""
        self._to_read_again: set[int] = set()
        """Rows whose bodies may have changed in the store; see `put_back`."""
        self._skipped: set[int] = set()
        self._followers: set[int] = set()
        """The rows of `take_followers`. They may be sent only together with the first row of their order key."""
        self._removed_while_collecting: set[int] | None = None
        """Rows that were released while `rest_of_batch` read the store; None at other times."""
        self._changed = asyncio.Event()
        self._half_empty = asyncio.Event()
        self._is_too_slow = False

    async def wait_for_room(self) -> bool:
        """Waits a moment until half of the window is free.

        Returns False when the target is too slow for that. Later calls then return at once until it has caught up.
        """
        if len(self._sizes) <= self._max_rows // 2 or self._more_in_store:
            return True
        if not self._is_too_slow:
            self._half_empty.clear()
            await wait_for_event(self._half_empty, ROOM_WAIT_S)
            self._is_too_slow = not self._half_empty.is_set()
        return not self._is_too_slow

    async def wait_for_demand(self, least: int) -> int:
        """Waits until the broker needs more rows, and returns how many. It gets `least` more than two rounds take.

        No row passes another at the broker, so the backlog of a shared target must wait here.
        """
        while self.shares.is_shared and not self._parts:
            wanted = least + 2 * self.shares.rows_per_round
            demand = wanted - len(self._at_broker)
            if demand > 0:
                return min(demand, wanted // 2)  # a node that hangs must not get all of them in one frame
            has_progress = await self.shares.wait_for_end(STALL_S)
            if not has_progress:
                return least
        return self._max_rows

    def note_published(self, rows: Iterable[StoredDelivery]) -> None:
        """Counts rows against the demand of the broker."""
        if self.shares.is_shared:
            self._at_broker.add(row.row for row in rows)

    def requeue(self, delivery: StoredDelivery) -> None:
        """Puts back a row that was not tried. It is the next one again."""
        if delivery.row in self._followers:
            self.release(delivery)
            self.refresh()
            return
        self._at_broker.discard(delivery.row)
        self._ready.requeue(delivery)

    def enqueue(self, rows: Iterable[StoredDelivery]) -> None:
        """Adds as many rows as there is room for. The others wait in the store."""
        if self._more_in_store:
            self.refresh()
        elif self._held_back is not None:
            self._held_back += rows
            if len(self._held_back) > self._max_rows:
                self.refresh()
        else:
            has_added_all = self._add_while_room(rows)
            if not has_added_all:
                self.refresh()

    def _add_while_room(self, rows: Iterable[StoredDelivery], stretch: int = 1) -> bool:
        """Adds the rows that are not in memory yet, up to `stretch` times the limits. Returns whether all had room."""
        sizes = self._sizes
        total_bytes = self._total_bytes
        max_rows = self._max_rows * stretch
        max_bytes = MAX_BYTES * stretch
        has_room = True
        added = []
        for row in rows:
            if row.row in sizes:
                continue
            size = 0 if row.content is None else row.size
            if sizes and (len(sizes) >= max_rows or total_bytes + size > max_bytes):
                has_room = False
                break
            if ROWS_KEY in row.values and not self._add_rows_of_part(row, max_rows):
                has_room = False
                break
            sizes[row.row] = size
            total_bytes += size
            added.append(row)
        if added:
            self._total_bytes = total_bytes
            self._ready.extend(added)
        return has_room

    def add_local(self, delivery: StoredDelivery) -> None:
        """Adds the delivery of a request in memory, also if the window is full: it cannot wait in the store."""
        self._sizes[delivery.row] = 0
        self._ready.add(delivery)

    def remove_local(self, number: int) -> None:
        self._ready.remove(number)
        self._remove((number,))
        if self._more_in_store:
            self._changed.set()

    def _add_rows_of_part(self, part: StoredDelivery, max_rows: int) -> bool:
        """Occupies a slot for each row of a part. Returns False if there is no room, or the part is outdated."""
        numbers = part.numbers
        is_too_large = bool(self._sizes) and len(self._sizes) + len(numbers) > max_rows
        if is_too_large or self._store.is_divided(part):
            return False
        self._parts[part.row] = numbers
        self._sizes.update(dict.fromkeys(numbers, 0))
        return True

    def replace_part(self, number: int) -> None:
        """Replaces a part in memory by its pieces, after it was divided in the store.

        A part that is under way stays in memory.
        """
        if number in self._parts and self._ready.remove(number):
            self._remove((number,))
        self.refresh()

    def with_rows_of_parts(self, numbers: Iterable[int]) -> list[int]:
        """Expands these numbers of rows in memory: the number of a part is replaced by the numbers of all its rows."""
        return [row for number in numbers for row in self._parts.get(number, (number,))]

    def has_room_for(self, rows: Sequence[StoredDelivery]) -> bool:
        """Whether `enqueue` would add all of these rows, whose bodies are in memory."""
        size = self._total_bytes + sum([row.size for row in rows])
        return self._has_caught_up and len(self._sizes) + len(rows) <= self._max_rows and size <= MAX_BYTES

    @property
    def _has_caught_up(self) -> bool:
        return not self._more_in_store and self._held_back is None

    def _has_room(self, size: int) -> bool:
        return not self._sizes or (len(self._sizes) < self._max_rows and self._total_bytes + size <= MAX_BYTES)

    def reserve_follower(self, delivery: StoredDelivery) -> bool:
        """Reserves room in this in-memory buffer for a delivery that is published together with an earlier one of the
        same order key.

        Its row is then not read from the store again. Returns False when it is in memory already, or when there is no
        room.
        """
        size = _bytes_in_memory(delivery)
        if delivery.row in self._sizes or delivery.row in self._to_read_again or not self._has_room(size):
            return False
        if ROWS_KEY in delivery.values and not self._add_rows_of_part(delivery, self._max_rows):
            return False
        self._sizes[delivery.row] = size
        self._total_bytes += size
        return True

    async def take_followers(self, heads: Sequence[StoredDelivery], count: int) -> list[StoredDelivery]:
        """Takes up to `count` rows that wait in the store behind these first rows of their order keys."""
        try:
            rows = await self._store.read(engine_queries.read_behind, heads, count, MAX_BYTES - self._total_bytes)
        except StoreError:
            return []  # each becomes due in its turn
        followers = list(takewhile(self.reserve_follower, rows))
        self._followers.update(row.row for row in followers)
        return followers

    def contains(self, delivery: StoredDelivery) -> bool:
        """Whether the row is in memory. Its outcome may have arrived while it waited to be sent again."""
        return delivery.row in self._sizes

    def release(self, delivery: StoredDelivery) -> None:
        """Frees the slot of a row whose outcome is on disk, or which returns to the store."""
        self.release_all((delivery,))

    def release_all(self, rows: Sequence[StoredDelivery]) -> None:
        """Frees the slots of several rows, and wakes the tasks that wait for room."""
        numbers = [row.row for row in rows]
        half = self._max_rows // 2
        count_before = len(self._sizes)
        self._remove(numbers)
        if self._to_read_again:
            self._to_read_again.difference_update(numbers)
        if len(self._sizes) <= half <= count_before:
            self._is_too_slow = False
            self._half_empty.set()
        if self._more_in_store and len(self._ready.rows) < half:
            self._changed.set()
        if self.shares.is_shared:
            self.shares.count_ended(len(rows))
            if self._needs_round:
                self._changed.set()

    @property
    def _needs_round(self) -> bool:
        return bool(self._ready.rows) and self.shares.needs_round(self._ready.rows[0].row)

    def skip(self, rows: Sequence[StoredDelivery]) -> None:
        """Leaves rows in the store until `end_skipping`, so that later ones get their slots."""
        self._skipped.update(row.row for row in rows)
        self.release_all(rows)

    def end_skipping(self) -> None:
        """Lets the rows that `skip` has left in the store be loaded into memory again."""
        if self._skipped:
            self._skipped.clear()
            self.refresh()

    def _remove(self, numbers: Sequence[int]) -> None:
        """Frees the room that these outbox rows take in memory, and records their removal for any read of the store
        that is under way.
        """
        sizes = self._sizes
        if self._at_broker:
            self._at_broker.end(numbers)
        if self._followers:
            self._followers.difference_update(numbers)
        if self._parts:
            numbers = [row for number in numbers for row in self._parts.pop(number, (number,))]
        for number in numbers:
            self._total_bytes -= sizes.pop(number, 0)
        if self._is_reading_page:
            self._removed_while_reading.update(numbers)
        if self._removed_while_collecting is not None:
            self._removed_while_collecting.update(numbers)

    async def rest_of_batch(self, first: StoredDelivery) -> tuple[list[StoredDelivery], bool]:
        """Takes the other due rows of a batch that was sent before.

        Also returns whether these are all that may still be sent. Waits for rows whose last outcome is being written.
        """
        while True:
            released: set[int] = set()
            self._removed_while_collecting = released
            try:
                members, is_complete = await self._store.query(delivery_batches.read_batch, first.batch, self.target)
            finally:
                self._removed_while_collecting = None
            others = [row for row in members if row.row != first.row]
            ready = {row.row for row in self._ready.rows}
            unqueued = {row.row for row in others} - ready
            if not any(number in self._sizes or number in released for number in unqueued):
                break
            await asyncio.sleep(BATCH_POLL_S)
        numbers = {row.row for row in others}
        self._ready.rows = deque(row for row in self._ready.rows if row.row not in numbers)
        for row in others:
            if row.row not in ready:
                size = _bytes_in_memory(row)
                self._sizes[row.row] = size
                self._total_bytes += size
        return others, is_complete

    def withdraw(self, number: int) -> bool:
        """Prevents a row from being tried until `put_back`, so that its body can be changed in the store.

        Returns False when the row is under way.
        """
        if number not in self._sizes:
            self._sizes[number] = 0
            return True
        return self._ready.remove(number)

    def put_back(self, number: int) -> None:
        """Lets a withdrawn row be read again from the store.

        A copy that was read before has the old body and must not be published.
        """
        self._remove((number,))
        self._to_read_again.add(number)
        self.refresh()

    async def stop(self) -> None:
        """Does nothing: all rows in memory are in the store as well."""

    def reschedule(self) -> None:
        """Notes a row's new due time, which may be earlier than the next read."""
        self._changed.set()

    def refresh(self) -> None:
        """Reads the store soon, because other rows have become due."""
        self._more_in_store = True
        self._changed.set()

    def clear(self) -> None:
        """Removes all rows. The next lane of the target reads them from the store."""
        self._ready.rows.clear()
        self._at_broker.clear()
        self._sizes.clear()
        self._parts.clear()
        self._skipped.clear()
        self._followers.clear()
        if self._held_back:
            self._held_back.clear()
        self._total_bytes = 0
        self.refresh()

    @property
    def in_memory(self) -> int:
        """The number of rows, including those under way."""
        return len(self._sizes)

    @property
    def rows(self) -> Collection[int]:
        """The numbers of the rows in memory, including those under way."""
        return self._sizes.keys()

    @property
    def idle(self) -> bool:
        """Whether no row is in memory and none is due in the store."""
        return not (self._sizes or self._skipped or self._ready.rows) and self._has_caught_up

    async def run(self) -> None:
        """Reads due rows, then sleeps until the next due time. Runs until cancelled."""
        while True:
            self.reading = True
            try:
                wait_s = await self._read_due()
            except StoreError as error:
                log.warning("target %s: the store cannot be read now: %s", self.target, error)
                wait_s = READ_RETRY_S
            finally:
                self.reading = False
            await self._wait_for_change(wait_s)

    async def _read_due(self) -> float | None:
        """Fills the window. Returns the seconds until the next row is due, None when only a change can make one due."""
        self._changed.clear()
        if self._needs_round:
            await self._begin_round()
        room = self._max_rows - len(self._sizes)
        if room < self._max_rows // 4 or self._total_bytes > MAX_BYTES // 2:
            self._more_in_store = True  # read when there is room again: a retry may become due meanwhile
            return None
        now = self._clock.now()
        await self._read_page(now, room)
        if self._more_in_store:
            return None if self._sizes else 0.0
        next_due = await self._store.read(engine_queries.next_due, self.target, now)
        return None if next_due is None else max(next_due - self._clock.now(), 0.001)

    async def _begin_round(self) -> None:
        """Brings the next rows of each share to the front. They may double the window, which a flood has filled."""
        queued = [row.row for row in self._ready.rows]
        chosen = await self.shares.choose_round(queued, taken=self._skipped.union(self._sizes).difference(queued))
        if not chosen:
            return
        missing = [number for number in chosen if number not in self._sizes]
        self._is_reading_page = True
        try:
            rows = await self._store.read(engine_queries.read_chosen, missing, self._clock.now(), MAX_BYTES)
        finally:
            released = self._end_reading()
        self._add_while_room([row for row in rows if row.row not in released], stretch=2)
        self._ready.move_to_front(chosen)

    def _end_reading(self) -> set[int]:
        """Returns the rows that were released during a read: `enqueue` may have added one that was then settled."""
        self._is_reading_page = False
        released = self._removed_while_reading
        self._removed_while_reading = set()
        return released

    async def _read_page(self, now: float, room: int) -> None:
        """Adds the next due rows of the store, and behind them the rows that were committed meanwhile.

        The newer rows are added after a failed read too: a row that cannot be read must not stop the target.
        """
        rows: list[StoredDelivery] = []
        newer: list[StoredDelivery] = []
        self._held_back = newer if self._more_in_store else None
        self._more_in_store = False
        self._is_reading_page = True
        has_more = False
        try:
            excluded = self._skipped.union(self._sizes) if self._skipped else self._sizes
            free_bytes = MAX_BYTES - self._total_bytes
            rows, has_more = await self._store.read(read_due, self.target, now, room, excluded, free_bytes)
        finally:
            self._held_back = None
            released = self._end_reading()
            if not has_more:
                rows = rows + newer
            has_added_all = self._add_while_room([row for row in rows if row.row not in released])
            if has_more or not has_added_all:
                self._more_in_store = True
            if any(row.row in released for row in newer):  # it may have become due again after its release
                self.refresh()

    async def _wait_for_change(self, seconds: float | None) -> None:
        """Waits for a change, at most `seconds` if they are given."""
        if seconds is None:
            await self._changed.wait()
            return
        if not self._changed.is_set():
            await sleep_or_event(self._clock, seconds, self._changed)


def _bytes_in_memory(delivery: StoredDelivery) -> int:
    """The size of a row's body in memory. A large body stays in its file and counts as 0."""
    return 0 if delivery.content is None else delivery.size
