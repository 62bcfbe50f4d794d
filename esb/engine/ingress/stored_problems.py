"""Keeps the problems that sources report through `Context.problems` in the store."""

from __future__ import annotations

import hashlib
import sqlite3
from collections.abc import Sequence
from typing import Final

import msgspec

from esb.clock import Clock
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.sqlite import cursor_table
from esb.engine.store.store import Store
from esb.plugin.sources import SourceProblems

_OWNER: Final = "source problems"


class StoredProblem(msgspec.Struct, frozen=True):
    """`adapter` is the kind of source that has reported it. No other kind can end it."""

    id: str
    source: str
    adapter: str
    key: str
    state: str
    title: str
    reason: str
    at: float


def read_problems(db: sqlite3.Connection) -> list[StoredProblem]:
    """The problems of all sources, the oldest first."""
    found = (msgspec.json.decode(value, type=StoredProblem) for value in cursor_table.read_all(db, _OWNER).values())
    return sorted(found, key=lambda item: item.at)


def save_problems(transaction: Transaction, found: Sequence[StoredProblem], ended: Sequence[StoredProblem]) -> None:
    """Saves the problems that were `found`, in the place of the `ended` ones."""
    cursor_table.delete(transaction.db, _OWNER, *(item.id for item in ended))
    for item in found:
        cursor_table.save(transaction.db, _OWNER, item.id, msgspec.json.encode(item))


class StoredProblems(SourceProblems):
    """The problems of one source in the store of this process."""

    def __init__(self, store: Store, clock: Clock, source: str, adapter: str) -> None:
        self._store = store
        self._clock = clock
        self._origin = (source, adapter)

    async def list_keys(self) -> Sequence[str]:
        found = await self._store.read(read_problems)
        return [item.key for item in found if (item.source, item.adapter) == self._origin]

    async def report(self, key: str, state: str, title: str, reason: str) -> None:
        problem = StoredProblem(self._id_of(key), *self._origin, key, state, title, reason, self._clock.now())
        await self._store.write(lambda transaction: save_problems(transaction, [problem], ()))

    async def end(self, key: str) -> None:
        name = self._id_of(key)
        if await self._store.sources.checkpoint(_OWNER, name) is not None:
            await self._store.write(lambda transaction: cursor_table.delete(transaction.db, _OWNER, name))

    def _id_of(self, key: str) -> str:
        return hashlib.sha256(repr((self._origin, key)).encode()).hexdigest()[:16]
