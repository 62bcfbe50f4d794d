"""The queue of the writer, and the choice of its next transaction. No acceptance waits for a timer."""

import asyncio
from bisect import bisect_left
from collections import deque
from collections.abc import Callable, Sequence
from itertools import accumulate
from typing import Any, NamedTuple

from msgspec import Struct

from esb.engine.store.outbox import lifecycle
from esb.engine.store.outbox.rows import PendingWrite
from esb.engine.store.records import Settlement
from esb.engine.store.sqlite import body_table

MAX_BATCH_ITEMS = 1000
"""Messages (and outcomes) of one transaction at most."""
MAX_BATCH_BYTES = 16_000_000
"""Bytes of the bodies in one transaction, about."""
HOLD_S = 0.04
"""Seconds for which plain outcomes may wait while many messages arrive. Each would delay an acceptance."""
BUSY_WRITES = 4
"""Acceptances within HOLD_S that count as many."""
FOLLOWERS_S = 1.0
"""Seconds for which no ordered outcome waits, after a delivery had to wait for an earlier one of its order key."""
LARGE_BATCH_WRITES = 16
"""Acceptances of a transaction that takes the waiting outcomes along."""


class Outcomes(NamedTuple):
    """Queued outcomes of deliveries that are committed together. The future gets all results, or with `is_single` the
    only one.
    """

    items: Sequence[Settlement]
    future: asyncio.Future[Any]
    is_single: bool


class Job[T](Struct, eq=False):
    """A queued write that is neither an acceptance nor an outcome. It is a function that runs in a transaction of its
    own, or with `outside_transaction` on the bare connection.
    """

    call: Callable[..., T]
    future: asyncio.Future[T]
    outside_transaction: bool = False


class Batch(Struct, eq=False):
    """The acceptances and outcomes that are written in one transaction. `delivered` has the plain successes, and
    `settlements` all other outcomes. With `is_isolated` it is one item that is tried alone after its batch has failed.
    """

    pending_writes: list[PendingWrite]
    delivered: list[Outcomes]
    settlements: list[Outcomes]
    is_isolated: bool = False

    def __len__(self) -> int:
        return len(self.pending_writes) + len(self.delivered) + len(self.settlements)

    def split(self) -> list[Batch]:
        """Returns a batch for each item, to try them one by one.

        Outcomes come first, because nothing may block them.
        """
        others = [*self.delivered, *self.settlements]
        return [
            *(Batch([], [], [item], is_isolated=True) for item in others),
            *(Batch([item], [], [], is_isolated=True) for item in self.pending_writes),
        ]


class WriteQueue:
    """The queue of the store's writer, which groups acceptances and outcomes into transactions. Acceptances, outcomes
    and jobs each stay in their order.
    """

    def __init__(self) -> None:
        self.is_closed = False
        self._loop = asyncio.get_running_loop()
        self._pending_writes: deque[PendingWrite] = deque()
        self._delivered: list[Outcomes] = []
        self._settlements: list[Outcomes] = []
        self._jobs: list[Job[Any]] = []
        self._waiter: asyncio.Future[None] | None = None
        self._hold: asyncio.TimerHandle | None = None
        self._accepted_at: deque[float] = deque(maxlen=BUSY_WRITES)
        self._followers_until = 0.0
        self._turns_until = 0.0
        self._ended_lines: set[tuple[str, str | None]] = set()  # the targets and order keys in `_delivered`

    def add_pending_write(self, item: PendingWrite) -> None:
        self._pending_writes.append(item)
        if self._waiter is not None:
            self._wake()

    def add_outcomes(self, outcomes: Outcomes) -> None:
        """Queues outcomes of deliveries. While many messages arrive, plain successes are held for up to HOLD_S."""
        if not (outcomes.items and all(map(lifecycle.is_simple_delivered, outcomes.items))):
            self._settlements.append(outcomes)
            self._end_hold()
            return
        is_first = not self._delivered
        self._delivered.append(outcomes)
        lines = [(row.target, row.order_key) for item in outcomes.items if (row := item.delivery).order_key is not None]
        self._ended_lines.update(lines)
        if lines and self._has_followers():
            self._end_hold()
        elif is_first and self._is_busy():
            self._hold = self._loop.call_later(HOLD_S, self._end_hold)
        elif self._hold is None:
            self._wake()

    def add_job(self, job: Job[Any]) -> None:
        self._jobs.append(job)
        self._end_hold()

    def put_back(self, batch: Batch) -> None:
        """Returns the outcomes of a batch to the front of the queue."""
        self._delivered[:0] = batch.delivered
        self._settlements[:0] = batch.settlements

    def close(self) -> None:
        """Closes the queue, so that `wait` returns False as soon as everything is taken."""
        self.is_closed = True
        self._end_hold()

    def _is_busy(self) -> bool:
        """Whether so many messages arrive that plain outcomes should be held, and no message waits for its turn."""
        now = self._loop.time()
        has_many = len(self._accepted_at) == BUSY_WRITES and now - self._accepted_at[0] < HOLD_S
        return has_many and now >= self._turns_until

    def _has_followers(self) -> bool:
        return self._loop.time() < self._followers_until

    @property
    def holds_outcomes(self) -> bool:
        """Whether the outcome of a plainly successful delivery would be delayed now, instead of joining the next
        commit.
        """
        return self._is_busy() and not self._has_followers()

    def _continues_line(self, pending_writes: Sequence[PendingWrite]) -> bool:
        """Whether a new delivery has the target and order key of a held outcome, and so would have to wait for it."""
        lines = self._ended_lines
        return bool(lines) and any((row.target, row.order_key) in lines for item in pending_writes for row in item.rows)

    def _end_hold(self) -> None:
        if self._hold is not None:
            self._hold.cancel()
            self._hold = None
        self._wake()

    def _wake(self) -> None:
        waiter, self._waiter = self._waiter, None
        if waiter is not None and not waiter.done():
            waiter.set_result(None)

    @property
    def is_idle(self) -> bool:
        """Whether the writer waits, and nothing waits for the writer."""
        return self._waiter is not None and not self._delivered

    async def wait(self) -> bool:
        """Waits for something to write. Returns False when the queue is closed and empty."""
        while not (self._pending_writes or self._settlements or self._jobs or (self._delivered and self._hold is None)):
            if self.is_closed:
                return False
            self._waiter = self._loop.create_future()
            await self._waiter
        return True

    def take_batch(self) -> Batch:
        """Takes the queued items, up to the size of one transaction. An acceptance whose sender has gone is written all
        the same: the sender may have read the loss of the connection as success."""
        pending_writes: list[PendingWrite] = []
        size = 0
        while self._pending_writes and len(pending_writes) < MAX_BATCH_ITEMS and size < MAX_BATCH_BYTES:
            item = self._pending_writes.popleft()
            pending_writes.append(item)
            size += sum([row[body_table.SIZE] for row in item.bodies])
        if (
            len(pending_writes) >= LARGE_BATCH_WRITES
            or self._settlements
            or self._jobs
            or self._continues_line(pending_writes)
        ):
            self._end_hold()
        delivered = _take_outcomes(self._delivered) if self._hold is None else []
        if not self._delivered:
            self._ended_lines.clear()
        return Batch(pending_writes, delivered, _take_outcomes(self._settlements))

    def note_committed(self, batch: Batch) -> None:
        """Records the time of a batch's acceptances, to tell whether many messages arrive."""
        self._accepted_at.extend([self._loop.time()] * min(len(batch.pending_writes), BUSY_WRITES))

    def note_followers(self) -> None:
        """Stops holding ordered outcomes for a while, because deliveries wait for earlier ones of their order keys."""
        self._followers_until = self._loop.time() + FOLLOWERS_S
        if self._ended_lines:
            self._end_hold()

    def note_turns(self) -> None:
        """Stops delaying the commits of delivery outcomes for a while, because messages wait in `order_by` queues, and
        any outcome may let one go on.
        """
        self._turns_until = self._loop.time() + FOLLOWERS_S
        self._end_hold()

    def take_jobs(self) -> list[Job[Any]]:
        jobs, self._jobs = self._jobs, []
        return jobs

    def take_rest(self) -> Batch:
        """Closes the queue and takes all acceptances and outcomes."""
        self.close()
        return Batch(list(self._pending_writes), self._delivered, self._settlements)


def _take_outcomes(waiting: list[Outcomes]) -> list[Outcomes]:
    """Removes and returns the oldest outcomes: about MAX_BATCH_ITEMS at most."""
    count = bisect_left(list(accumulate([len(outcomes.items) for outcomes in waiting])), MAX_BATCH_ITEMS) + 1
    taken = waiting[:count]
    del waiting[:count]
    return taken
