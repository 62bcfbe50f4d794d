"""Reads the positions of a source in the stores of all workers, and finds the messages that another one has stored."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from pathlib import Path
from time import monotonic
from typing import Final

from esb.admin.store.source_positions import query_each, read_highest_positions
from esb.engine.store.outbox import positions
from esb.engine.store.records import SAVED_ELSEWHERE
from esb.engine.store.sqlite.locations import find_stores
from esb.errors import StoreError
from esb.message.ids import uid_of_source_id
from esb.plugin.interfaces import Incoming

HELD_S: Final = 1.0
"""Seconds after its last message in which a partition is taken to be still with this worker."""


class RepeatFinder:
    """Finds repeats for worker `number` after a partition has moved to it. The other stores are not read while the
    worker goes on in a partition behind their positions."""

    def __init__(self, data: Path, number: int) -> None:
        self._data = data
        self._number = number
        self._held: dict[tuple[str, str], tuple[int, float]] = {}

    async def find(self, route: str, source: str, messages: Sequence[Incoming]) -> dict[int, str]:
        """The uids of the messages that another worker has, by their index. A store that cannot be read must not stop
        this worker: a repeat is then delivered again, with its id."""
        first: dict[str, int] = {}
        last: dict[str, int] = {}
        for message in messages:
            if (position := message.position) is not None and position != SAVED_ELSEWHERE:
                first.setdefault(position.partition, position.offset)
                last[position.partition] = position.offset
        elsewhere: dict[str, int] = {}
        found: dict[int, str] = {}
        if not all(self._continues(source, partition, offset) for partition, offset in first.items()):
            try:
                elsewhere, found = await asyncio.to_thread(self._read_others, route, source, messages)
            except StoreError:
                return {}
        for partition, offset in last.items():
            if offset > elsewhere.get(partition, -1):
                self._held[source, partition] = (offset, monotonic())
            else:
                self._held.pop((source, partition), None)
        return found

    def _continues(self, source: str, partition: str, offset: int) -> bool:
        held = self._held.get((source, partition))
        return held is not None and offset > held[0] and monotonic() - held[1] < HELD_S

    def _read_others(
        self, route: str, source: str, messages: Sequence[Incoming]
    ) -> tuple[dict[str, int], dict[int, str]]:
        folders = [folder for number, folder in find_stores(self._data).items() if number != self._number]
        elsewhere = read_highest_positions(folders, source)
        uids = {
            at: uid_of_source_id(route, item.source_id)
            for at, item in enumerate(messages)
            if item.source_id is not None
            and item.position is not None
            and item.position.offset <= elsewhere.get(item.position.partition, -1)
        }
        stored = query_each(folders if uids else (), lambda db: positions.find_stored(db, list(uids.values())))
        return elsewhere, {at: uid for at, uid in uids.items() if any(uid in known for known in stored)}
