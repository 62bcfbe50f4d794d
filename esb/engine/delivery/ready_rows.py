"""The queue in memory from which the workers of a lane take their rows."""

import asyncio
from collections import deque
from collections.abc import Sequence

from esb.engine.store.records import StoredDelivery


class ReadyRows:
    """A queue of the rows that wait for a worker, in the order in which they are tried."""

    def __init__(self) -> None:
        self.rows: deque[StoredDelivery] = deque()
        self._waiters: list[asyncio.Future[None]] = []
        self._arrival = asyncio.Event()

    def add(self, delivery: StoredDelivery) -> None:
        """Adds a row at the end."""
        self.rows.append(delivery)
        self._wake()

    def extend(self, rows: Sequence[StoredDelivery]) -> None:
        """Adds rows at the end."""
        self.rows.extend(rows)
        self._wake(len(rows))

    def requeue(self, delivery: StoredDelivery) -> None:
        """Puts back a row that was not tried. It is the next one again."""
        self.rows.appendleft(delivery)
        self._wake()

    def remove(self, number: int) -> bool:
        """Takes a row out. Returns whether it was here."""
        for position, row in enumerate(self.rows):
            if row.row == number:
                del self.rows[position]
                return True
        return False

    def move_to_front(self, numbers: Sequence[int]) -> None:
        """Lets the rows with these numbers go first, in this order."""
        places = {number: place for place, number in enumerate(numbers)}
        self.rows = deque(sorted(self.rows, key=lambda row: places.get(row.row, len(places))))

    async def next(self) -> StoredDelivery:
        """Takes the next row, and waits until there is one."""
        while not self.rows:
            waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            self._waiters.append(waiter)
            try:
                await waiter
            except asyncio.CancelledError:
                if waiter in self._waiters:
                    self._waiters.remove(waiter)
                elif not waiter.cancelled():  # it was woken for a row, which another worker must take now
                    self._wake()
                raise
        return self.rows.popleft()

    def next_ready(self) -> StoredDelivery | None:
        """Takes the next row without waiting. Returns None when the queue is empty."""
        return self.rows.popleft() if self.rows else None

    def take(self, count: int) -> list[StoredDelivery]:
        """Takes up to `count` rows without waiting."""
        rows = self.rows
        return [rows.popleft() for _ in range(min(count, len(rows)))]

    def arrival(self) -> asyncio.Event:
        """Returns an event that is set when the next row is added."""
        self._arrival.clear()
        return self._arrival

    def _wake(self, count: int = 1) -> None:
        """Wakes up to `count` waiting workers."""
        self._arrival.set()
        while self._waiters and count:
            waiter = self._waiters.pop()  # the worker that ran last is still in the processor's cache
            if not waiter.done():
                waiter.set_result(None)
                count -= 1
