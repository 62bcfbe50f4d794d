"""Counts and wakes the aggregation groups that stay open after their split, because they wait for its failed parts."""

import sqlite3
from typing import NamedTuple

from esb.engine.store.encryption.sealing import index_of
from esb.engine.store.outbox.rows import HELD_STATES, unpack_values
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.sqlite.uid_index import ROW_OF_UID
from esb.message.csv.joined_rows import UNSTORED_KEY

_COUNT = f"""SELECT coalesce(max(w.parts), 0), count(*) FILTER (WHERE m.stage <> '' OR m.state IN {HELD_STATES}),
count(*) FILTER (WHERE m.state = 'dropped' AND m.cause <> 'discarded'),
count(*) FILTER (WHERE m.stage = '' AND m.state IN ('open', 'done')), w.trace
FROM message w LEFT JOIN message m ON m.parent = w.id AND m.made = 'part' WHERE w.id = {ROW_OF_UID}"""
_SPLIT_OF = """SELECT w.route, w.uid FROM message m JOIN message w ON w.id = m.parent
WHERE m.id = ? AND m.made = 'part' AND w.state = 'split'"""


class PartCounts(NamedTuple):
    """The number of a split message's parts, in all and by outcome.

    `awaited` ones are held or on their way, `dropped` ones were filtered out, and `passed` ones have skipped the group.
    All are 0 after the message was pruned.
    """

    parts: int
    awaited: int
    dropped: int
    passed: int


def count_parts(db: sqlite3.Connection, uid: str) -> PartCounts:
    """Counts the parts of a split message."""
    parts, awaited, dropped, passed, trace = db.execute(_COUNT, (uid,)).fetchone()
    delivered, duplicates = unpack_values(trace).get(UNSTORED_KEY, (0, 0))  # they have no rows
    return PartCounts(parts, awaited, dropped=dropped + duplicates, passed=passed + delivered)


def is_awaited(db: sqlite3.Connection, row: int) -> bool:
    """Whether an aggregation group waits for the failed part in this row."""
    query = "SELECT 1 FROM state WHERE route = ? AND key = ? AND version = 0"
    splits = db.execute(_SPLIT_OF, (row,)).fetchall()
    return any(db.execute(query, (route, index_of(db, uid))).fetchone() for route, uid in splits)


def wake_group(transaction: Transaction, row: int) -> None:
    """Wakes the aggregation group that waits for the failed part in this row, if there is one."""
    for route, uid in transaction.db.execute(_SPLIT_OF, (row,)).fetchall():
        make_due(transaction, route, uid)


def make_due(transaction: Transaction, route: str, key: str) -> None:
    """Sets the due time of the aggregation group of a split's parts to now, so that the aggregator checks whether it
    can end.
    """
    query = "UPDATE state SET due = ? WHERE route = ? AND key = ? AND version = 0"
    if transaction.db.execute(query, (transaction.now, route, index_of(transaction.db, key))).rowcount:
        transaction.begun_stages.add("parts")
