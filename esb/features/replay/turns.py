"""Keeps the order of each key while several workers run one replay.

Messages from before their route had an order are in all stores. So each store lists its next items, and an item waits
while another store lists an older one with the same key. The guard would otherwise leave that one out, or miss it.
"""

import asyncio
import math
import sqlite3
from collections.abc import Collection, Iterable, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice, takewhile
from typing import Final
from zlib import crc32

from esb.admin.control_bus import ControlBus
from esb.admin.store.replay import Selected
from esb.engine.store.outbox.other_stores import OtherStore, list_other_stores
from esb.errors import StoreError
from esb.features.replay import records
from esb.features.replay.records import NextItems, Turn
from esb.message.csv.joined_rows import ANY_KEY

MAX_LISTED: Final = 1000
MAX_KEYS: Final = 20
"""An item with more keys counts as having all."""
START_S: Final = 5.0
"""The time in which a replay must have begun in the other stores."""
RENEW_S: Final = 5.0
STALE_S: Final = 30.0
"""A list is given up when it is this much older than a step can take, because its worker has died."""


class Turns:
    """Makes the replayed items of one store wait for older items with the same key in other stores.

    An item that was not added never waits.
    """

    def __init__(self, control: ControlBus, name: str) -> None:
        self._control = control
        self._clock = control.require_bus().clock
        self._name = name
        self._others: Sequence[OtherStore] = ()
        self._turns: dict[Selected, Turn] = {}
        self._last_at = 0.0
        self._is_complete = False
        self._began = self._saved_at = self._clock.now()

    async def begin(self) -> None:
        self._others = await self._control.query(list_other_stores, self._control.config)

    def add(self, item: Selected, at: float, keys: Collection[str]) -> None:
        """Adds the next item to replay, with its time and its order keys. The times never fall, so that two stores
        cannot wait for each other.
        """
        if self._others and keys:
            self._last_at = max(self._last_at, at)
            known = () if len(keys) > MAX_KEYS or ANY_KEY in keys else keys
            digests = frozenset(crc32(key.encode(errors="surrogatepass")) for key in known)
            self._turns[item] = Turn(self._last_at, digests)

    async def complete(self) -> None:
        """Tells the other stores that all items of this store's replay have been added."""
        self._is_complete = True
        await self._save()

    async def finish(self, items: Iterable[Selected]) -> None:
        """Marks items as sent, so that the items of other stores that wait for them can go on."""
        finished = [item for item in items if item in self._turns]
        for item in finished:
            del self._turns[item]
        await (self._save() if finished else self.renew())

    async def renew(self) -> None:
        """Shows the other stores that this one still works."""
        if self._clock.now() > self._saved_at + RENEW_S:
            await self._save()

    async def count_free(self, items: Sequence[Selected], wait_s: float) -> int:
        """Returns how many of the next items can be replayed without overtaking one of their key in another store.

        A step of the replay waits up to `wait_s` for its outcomes.
        """
        if not self._turns:
            return len(items)
        return await asyncio.to_thread(self._count_free, items, wait_s)

    def _count_free(self, items: Sequence[Selected], wait_s: float) -> int:
        lists = self._read_lists(wait_s)

        def is_free(item: Selected) -> bool:
            return item not in self._turns or not any(other.is_before(self._turns[item]) for other in lists)

        return len(list(takewhile(is_free, items)))

    async def _save(self) -> None:
        if not self._others:
            return
        self._saved_at = self._clock.now()
        turns = tuple(islice(self._turns.values(), MAX_LISTED))
        until = math.inf if self._is_complete else 0.0
        if len(turns) < len(self._turns):
            until = turns[-1].at
        listed = NextItems(self._saved_at, turns, until)
        await self._control.access.commit(partial(records.save_next, name=self._name, listed=listed))

    def _read_lists(self, wait_s: float) -> list[NextItems]:
        lists = []
        for store in self._others:
            with suppress(StoreError), store.reading() as db:  # the guard reports a store that cannot be read
                lists.append(self._read_list(db))
        return [listed for listed in lists if listed and self._clock.now() < listed.saved_at + wait_s + STALE_S]

    def _read_list(self, db: sqlite3.Connection) -> NextItems | None:
        run = records.read_run(db, self._name)
        if run is None:
            return NextItems(self._began) if self._clock.now() < self._began + START_S else None
        if run.phase == "running" or records.stops_others(run.phase, run.left):  # that is about to stop this store too
            return records.read_next(db, self._name) or NextItems(run.last)
        return None
