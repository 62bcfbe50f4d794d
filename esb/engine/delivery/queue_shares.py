"""Lets partners, and hosts that come from the message, take turns in the queue of a target that they share.

The due rows of one partner for one host are a *share*. While rows wait, the window brings the first rows of each share
to the front of its queue, a *round* at a time. Of an order key only the first row is due, so no round breaks an order.
"""

import asyncio
import sqlite3
import sys
from collections import defaultdict
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from itertools import batched, chain, zip_longest
from typing import Final

from esb.clock import Clock, wait_for_event
from esb.engine.store.outbox.engine_queries import read_due_numbers, read_shares
from esb.engine.store.store import Store

ROUND_S: Final = 0.2
"""The shortest time between two rounds."""
ROUND_S_PER_ROW: Final = 5e-6
"""A round looks at the number of each due row, so a long backlog gets fewer rounds."""
MAX_ROUND_ROWS: Final = 1000
SHARES_PER_READ: Final = 5000
"""Other targets use the store and the event loop between two reads."""


def take_turns(queues: Iterable[Sequence[int]]) -> Iterator[int]:
    """Yields the first row of each queue, then the second one of each, and so on."""
    return (number for number in chain.from_iterable(zip_longest(*queues)) if number is not None)


def interleave(queues: Sequence[Sequence[int]], count: int) -> list[int]:
    """Takes the first `count` rows of each queue in turns. A row that is in two queues is taken once."""
    return list(dict.fromkeys(take_turns(queue[:count] for queue in queues)))


class QueueShares:
    """Chooses the rounds of one target."""

    def __init__(self, target: str, store: Store, clock: Clock) -> None:
        self.server_of: Callable[[Mapping[str, str]], str] | None = None
        """Set for a target whose host comes from the message."""
        self._target = target
        self._store = store
        self._clock = clock
        self._shares: dict[int, str] = {}
        """The share of each row that was due at the last round."""
        self._began_at = 0.0
        self._ended_rows = 0
        self._rows_per_round = 0
        self._has_ended = asyncio.Event()
        self._must_go_first: Container[int] = ()
        """A round with one row of each share. A new round before its end would never let the last shares send."""

    @property
    def is_shared(self) -> bool:
        return self.server_of is not None or self._target in self._store.backlog.shared_targets

    @property
    def _round_s(self) -> float:
        return ROUND_S + ROUND_S_PER_ROW * len(self._shares)

    def count_ended(self, count: int) -> None:
        """Counts rows that the target has finished with. Its speed decides the size of a round."""
        self._ended_rows += count
        self._has_ended.set()

    async def wait_for_end(self, seconds: float) -> bool:
        """Waits until the target has finished with another row. Returns False if that takes longer."""
        self._has_ended.clear()
        return await wait_for_event(self._has_ended, seconds)

    @property
    def rows_per_round(self) -> int:
        """The rows that the target has lately finished with in the time of a round; 0 without a recent round."""
        is_recent = self._clock.now() < self._began_at + 4 * self._round_s
        return self._rows_per_round if is_recent else 0

    def needs_round(self, first: int) -> bool:
        """Whether it is time for a round, while this row is the first in the queue."""
        has_waited = self._clock.now() >= self._began_at + self._round_s
        return self._ended_rows > 0 and has_waited and first not in self._must_go_first

    async def choose_round(self, queued: Sequence[int], taken: Container[int]) -> list[int]:
        """Returns the rows that should be sent next, apart from those that are `taken`. Raises StoreError.

        The rows that are `queued` in memory take their turn too, because some of them may not be in the store.
        """
        now = self._clock.now()
        self._rows_per_round = int(self._ended_rows * self._round_s / (now - self._began_at))
        self._began_at = now
        self._ended_rows = 0
        self._must_go_first = ()
        shares = await self._read_queues(now, taken)
        if len(shares) < 2:
            return []
        count = max(min(self._rows_per_round, MAX_ROUND_ROWS) // len(shares), 1)
        shortest_first = sorted(shares.values(), key=len)[: MAX_ROUND_ROWS - 1]
        chosen = interleave([*shortest_first, queued], count)
        if count == 1:
            self._must_go_first = set(chosen)
        return chosen

    async def _read_queues(self, now: float, taken: Container[int]) -> dict[str, list[int]]:
        """Returns the due rows of each share that are not `taken`. A long backlog is sorted a piece at a time."""
        due = await self._store.read(read_due_numbers, self._target, now)
        known = self._shares
        current: dict[int, str] = {}
        queues: defaultdict[str, list[int]] = defaultdict(list)
        for numbers in batched(due, SHARES_PER_READ, strict=False):
            if unknown := [number for number in numbers if number not in known]:
                known |= await self._store.read(self._read_shares, unknown)
            else:
                await asyncio.sleep(0)
            for number in filter(known.__contains__, numbers):
                share = current[number] = known.pop(number)
                if number not in taken:
                    queues[share].append(number)
        self._shares = current
        return queues

    def _read_shares(self, db: sqlite3.Connection, numbers: Sequence[int]) -> dict[int, str]:
        shares = {}
        for number, route, values in read_shares(db, numbers, with_values=self.server_of is not None):
            partner = route if route in self._store.backlog.partners else ""
            server = "" if self.server_of is None else self.server_of(values)
            shares[number] = sys.intern(f"{partner} {server}")
        return shares
