"""Finds messages with a position in the other stores, after their partition has moved to this worker.

The stores are read directly: a partition moves because its worker is away.
"""

import asyncio
import sqlite3
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from time import monotonic
from typing import Final

from esb.admin.store.source_positions import read_highest_positions
from esb.engine.store.outbox import positions
from esb.engine.store.outbox.idempotency.body_comparison import reuses_source_id
from esb.engine.store.reader import query_each
from esb.engine.store.records import SAVED_ELSEWHERE, Acceptance, FirstElsewhere
from esb.engine.store.sqlite.locations import find_stores
from esb.engine.store.store import Store
from esb.errors import StoreError
from esb.features.workers.repeats.by_key import with_compared_body

HELD_S: Final = 1.0
"""Seconds after its last message in which a partition is taken to be still with this worker."""


class MovedPartitions:
    """Recognises messages that another worker has stored before their partition moved to worker `number`. The other
    stores are not read while this worker goes on in a partition behind their positions.
    """

    def __init__(self, data: Path, number: int, store: Store) -> None:
        self._data = data
        self._number = number
        self._store = store
        self._held: dict[tuple[str, str], tuple[int, float]] = {}

    async def find(self, acceptances: Sequence[Acceptance]) -> Mapping[int, FirstElsewhere]:
        """Finds the messages that another worker has stored already, and returns each original by the index of its
        duplicate.

        A store that cannot be read must not stop this worker: a duplicate is then delivered again, with its id.
        """
        source = acceptances[0].source
        first, last = _first_and_last_offsets(acceptances)
        highest: Mapping[str, int] = {}
        found: Mapping[int, FirstElsewhere] = {}
        if not all(self._continues(source, partition, offset) for partition, offset in first.items()):
            try:
                highest = await asyncio.to_thread(self._read_highest, source)
                found = await self._find_up_to(highest, acceptances)
            except StoreError:
                return {}
        for partition, offset in last.items():
            if offset > highest.get(partition, -1):
                self._held[source, partition] = (offset, monotonic())
            else:
                self._held.pop((source, partition), None)
        return found

    def _continues(self, source: str, partition: str, offset: int) -> bool:
        held = self._held.get((source, partition))
        return held is not None and offset > held[0] and monotonic() - held[1] < HELD_S

    def _other_folders(self) -> dict[int, Path]:
        return {number: folder for number, folder in find_stores(self._data).items() if number != self._number}

    def _read_highest(self, source: str) -> Mapping[str, int]:
        return read_highest_positions(list(self._other_folders().values()), source)

    async def _find_up_to(
        self, highest: Mapping[str, int], acceptances: Sequence[Acceptance]
    ) -> Mapping[int, FirstElsewhere]:
        read_again = {}
        for index, item in enumerate(acceptances):
            if item.key is None and item.position and item.position.offset <= highest.get(item.position.partition, -1):
                read_again[index] = await with_compared_body(self._store, item)
        return await asyncio.to_thread(self._read_others, read_again) if read_again else {}

    def _read_others(self, read_again: Mapping[int, Acceptance]) -> Mapping[int, FirstElsewhere]:
        found: dict[int, FirstElsewhere] = {}
        for number, folder in self._other_folders().items():
            for of_store in query_each([folder], partial(_find_stored, worker=number, read_again=read_again)):
                found |= of_store
        return found


def _first_and_last_offsets(acceptances: Sequence[Acceptance]) -> tuple[dict[str, int], dict[str, int]]:
    first: dict[str, int] = {}
    last: dict[str, int] = {}
    for acceptance in acceptances:
        position = acceptance.position
        if position is not None and position != SAVED_ELSEWHERE:
            first.setdefault(position.partition, position.offset)
            last[position.partition] = position.offset
    return first, last


def _find_stored(
    db: sqlite3.Connection, worker: int, read_again: Mapping[int, Acceptance]
) -> dict[int, FirstElsewhere]:
    known = positions.find_stored(db, [item.message.uid for item in read_again.values()])
    found = {}
    for index, acceptance in read_again.items():
        first = known.get(acceptance.message.uid)
        if first is not None:
            is_reused = reuses_source_id(db, acceptance, first)
            found[index] = FirstElsewhere(worker, "reused id" if is_reused else "read again", first.uid, first.state)
    return found
