"""The mark of a store: a number that rises with its work, and the counts of what only this store has.

The store saves each mark before the broker gets it, so that a sound store is never behind the broker. A mark has no
value of a message.
"""

import sqlite3
from collections.abc import Sequence
from typing import Final, Literal

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from esb.engine.store import restored_copy
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.sqlite import cursor_table
from esb.engine.store.sqlite.selects import select_value

VERSION: Final = 1
_KEY: Final = ("group", "mark")
_COUNTS: Final = """SELECT 'waiting', target,
    rows - (SELECT coalesce(sum(n), 0) FROM held_group h WHERE state = 'parked' AND h.target = w.target) FROM waiting w
UNION ALL SELECT state, target, sum(n) FROM held_group WHERE target <> '' GROUP BY state, target
UNION ALL SELECT iif(state = 'dead', 'failed', state), route, sum(n) FROM held_group WHERE target = ''
    GROUP BY state, route
UNION ALL SELECT 'unplanned', route, count(*) FROM message WHERE stage <> '' GROUP BY +route
UNION ALL SELECT 'grouped', route, sum(held) FROM state WHERE held > 0 GROUP BY route"""

Verdict = Literal["sound", "restored", "old", "replaced"]
"""The result of comparing a store with the broker's mark. "restored": the store is a copy and knows that. "old": it is
a copy and does not know. "replaced": another process has gone on with a copy of it."""


class ItemCount(Struct, frozen=True, array_like=True):
    """The number of a store's items of one kind, as its version mark reports it. `name` is their target or route."""

    kind: str
    name: str
    count: int


class StoreVersion(Struct, frozen=True, array_like=True):
    """The version of a store, as it is kept at the broker. `number` rises while the store works.

    `run` is random for each process, and `generation` rises with each restore. `counts` is None where they are not
    known. A later version adds fields at the end.
    """

    version: int
    number: int
    run: str
    time: float
    generation: int
    counts: Sequence[ItemCount] | None = None
    journal_records: int = 0


def judge_at_start(saved: StoreVersion | None, found: StoreVersion | None, generation: int) -> Verdict:
    """Decides whether a store is sound, old or restored, from its saved version mark and the first one `found` at the
    broker.
    """
    last = found or saved
    if last is not None and generation > last.generation:
        return "restored"
    return "old" if found is not None and found.number > (saved.number if saved else 0) else "sound"


def judge_later(own: StoreVersion, confirmed: int, found: StoreVersion | None) -> Verdict:
    """Decides whether another process has taken over this running node's store, from the version mark at the broker.

    It compares that mark with the last one of this process, and with the last number that the broker has `confirmed`.
    The clone of a running machine has the same `run`.
    """
    if found is None:
        return "sound"
    return "replaced" if found.number > (own.number if found.run == own.run else confirmed) else "sound"


def read_mark(db: sqlite3.Connection) -> StoreVersion | None:
    """Reads the last saved version of this store, without counts; None when it has none."""
    data = cursor_table.read(db, *_KEY)
    return None if data is None else msgspec.msgpack.decode(data, type=StoreVersion)


def save_mark(transaction: Transaction, mark: StoreVersion) -> None:
    """Saves the store's version mark, without its counts, in place of the one before."""
    cursor_table.save(transaction.db, *_KEY, msgspec.msgpack.encode(replace(mark, counts=None)))


def save_as_copy(transaction: Transaction, mark: StoreVersion) -> None:
    """Saves a store's version mark, and flags the store as a copy, so that its next start counts as a restore.

    A copy from before the first mark is dated by its last message.
    """
    at = mark.time or select_value(transaction.db, "SELECT accepted_at FROM message ORDER BY id DESC LIMIT 1")
    restored_copy.mark_copy(transaction.db, at or 0.0)
    save_mark(transaction, mark)


def with_counts(db: sqlite3.Connection, mark: StoreVersion) -> StoreVersion:
    """Returns a version mark with the present counts of the store's items and journal records."""
    counts = [ItemCount(kind, name, count) for kind, name, count in db.execute(_COUNTS) if count > 0]
    return replace(mark, counts=counts, journal_records=select_value(db, "SELECT count(*) FROM action"))
