"""Reads the positions of a source in the stores of all workers, and finds the messages that another one has stored."""

from __future__ import annotations

import asyncio
import sqlite3
from collections.abc import Callable, Iterable, Sequence
from contextlib import closing
from pathlib import Path
from time import monotonic
from typing import Final, TypeVar

from esb.engine.store.outbox import positions
from esb.engine.store.records import SAVED_ELSEWHERE
from esb.engine.store.sqlite.locations import find_stores
from esb.engine.store.sqlite.open_checks import DATABASE_NAME, as_store_error, connect_read_only
from esb.errors import StoreError
from esb.message.ids import uid_of_source_id
from esb.plugin.interfaces import Incoming

T = TypeVar("T")

HELD_S: Final = 1.0
"""Seconds after its last message in which a partition is taken to be still with this worker."""


def read_all_positions(data: Path, source: str) -> dict[str, int]:
    """The highest position of each partition of a source in all stores, also in those whose worker is away. Raises
    StoreError."""
    return _read_positions(find_stores(data).values(), source)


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
        elsewhere = _read_positions(folders, source)
        uids = {
            at: uid_of_source_id(route, item.source_id)
            for at, item in enumerate(messages)
            if item.source_id is not None
            and item.position is not None
            and item.position.offset <= elsewhere.get(item.position.partition, -1)
        }
        stored = _query_each(folders if uids else (), lambda db: positions.find_stored(db, list(uids.values())))
        return elsewhere, {at: uid for at, uid in uids.items() if any(uid in known for known in stored)}


def _read_positions(folders: Iterable[Path], source: str) -> dict[str, int]:
    return positions.highest(_query_each(folders, lambda db: positions.read_positions(db, source)))


def _query_each(folders: Iterable[Path], query: Callable[[sqlite3.Connection], T]) -> list[T]:
    """The results of the stores in these folders, without those that are just being created."""
    results: list[T] = []
    for folder in folders:
        try:
            with closing(connect_read_only(folder / DATABASE_NAME)) as db:
                if db.execute("SELECT 1 FROM sqlite_schema WHERE name = 'cursor'").fetchone():
                    results.append(query(db))
        except sqlite3.Error as error:
            raise as_store_error(error, folder / DATABASE_NAME) from error
    return results
