"""Deletes stored configurations that differ from others only by the rows of a lookup database, or by edited rows.

There may be one a minute. One is deleted when no message is left that could be planned by it.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator, Sequence
from math import inf
from typing import Final

from esb.engine.store.config_changes import LOOKUP_CHANGE, TABLE_CHANGE, read_history
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.sqlite.selects import select_value

MAX_CHANGES: Final = 200_000
"""The newest changes that are read."""
RETAINED_CHANGES: Final = 20
"""Changes whose configurations are kept, for a rollback."""
MAX_DELETED: Final = 100
"""Configurations that are deleted at a time."""
MAX_HASH_LAG_S: Final = 60.0
"""Seconds for which a message may still name a configuration after the next one was applied."""

_NAMED: Final = "SELECT 1 FROM message WHERE id BETWEEN ? AND ? AND table_hash = ? AND body IS NOT NULL LIMIT 1"
_IN_USE: Final = "SELECT table_hash FROM state UNION SELECT table_hash FROM message WHERE stage <> ''"
_ACCEPTED_AT: Final = "SELECT accepted_at FROM message WHERE id >= ? ORDER BY id LIMIT 1"


def find_outdated(db: sqlite3.Connection) -> list[str]:
    """The hashes of the oldest configurations that can be deleted."""
    stored = {name for (name,) in db.execute("SELECT hash FROM definition WHERE kind = 'table'")}
    if len(stored) <= RETAINED_CHANGES:
        return []
    changes = read_history(db, MAX_CHANGES)
    requested = [item for item in changes if item.what != LOOKUP_CHANGE]
    edits = [item for item in requested[:RETAINED_CHANGES] if item.what == TABLE_CHANGE]
    retained = [*changes[:RETAINED_CHANGES], *edits]
    used = {name for item in retained for name in (item.plan.before, item.plan.after)}
    used |= {item.plan.after for item in requested if item.what != TABLE_CHANGE}
    used |= {name for (name,) in db.execute(_IN_USE)}
    ran: dict[str, list[tuple[float, float]]] = {}
    until = inf
    for item in changes:
        if item.plan.after in stored - used:
            ran.setdefault(item.plan.after, []).append((item.at, until))
        until = item.at
    return list(_unnamed(db, [(name, spans) for name, spans in reversed(ran.items())]))


def _unnamed(db: sqlite3.Connection, ran: Sequence[tuple[str, Sequence[tuple[float, float]]]]) -> Iterator[str]:
    found = 0
    for name, spans in ran:
        rows = [
            (_first_row_since(db, begin - MAX_HASH_LAG_S), _first_row_since(db, end + MAX_HASH_LAG_S), name)
            for begin, end in spans
        ]
        if not any(db.execute(_NAMED, given).fetchone() for given in rows):
            yield name
            found += 1
            if found == MAX_DELETED:
                return


def _first_row_since(db: sqlite3.Connection, at: float) -> int:
    """The first message of that time or later, by binary search: rows are numbered in order of time."""
    low, high = 0, int(db.execute("SELECT coalesce(max(id), 0) + 1 FROM message").fetchone()[0])
    while low < high:
        middle = (low + high) // 2
        found = select_value(db, _ACCEPTED_AT, (middle,))
        if found is None or found >= at:
            high = middle
        else:
            low = middle + 1
    return low


def delete_configs(transaction: Transaction, names: Sequence[str]) -> None:
    """Deletes these configurations."""
    transaction.db.executemany("DELETE FROM definition WHERE hash = ?", [(name,) for name in names])


def save_definition(transaction: Transaction, name: str, kind: str, body: bytes) -> None:
    """Saves a configuration or a plan under its hash."""
    query = "INSERT OR IGNORE INTO definition (hash, kind, body, at) VALUES (?, ?, ?, ?)"
    transaction.db.execute(query, (name, kind, body, transaction.now))
