"""Records whether the bytes of erasures are removed from the files of the database (`sqlite/purge.py`)."""

from __future__ import annotations

import sqlite3

from esb.engine.store.outbox.transaction import Transaction


def is_purge_due(db: sqlite3.Connection) -> bool:
    """Whether the bytes of an erasure may still be in the files."""
    return db.execute("SELECT 1 FROM erasure WHERE NOT is_purged").fetchone() is not None


def mark_purged(transaction: Transaction) -> None:
    """Forgets the erasures that are complete now."""
    transaction.db.execute("DELETE FROM erasure WHERE waits = 0")
    transaction.db.execute("UPDATE erasure SET is_purged = 1")
