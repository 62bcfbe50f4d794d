"""Events that the broker does not take. Each has a row among the cursors, with the reason, as long as it is kept."""

from __future__ import annotations

import sqlite3
from collections.abc import Mapping

from esb.store.outbox.transaction import Transaction

_SOURCE = "refused events"
"""No source has a name with a space."""


def save(transaction: Transaction, reasons: Mapping[int, str]) -> None:
    """Records events by their numbers."""
    rows = [(_SOURCE, str(seq), reason.encode()) for seq, reason in reasons.items()]
    transaction.db.executemany("INSERT OR REPLACE INTO cursor (source, name, value) VALUES (?, ?, ?)", rows)


def remove(transaction: Transaction, seq: int) -> None:
    """Forgets an event that was published after all, or is no longer kept."""
    transaction.db.execute("DELETE FROM cursor WHERE source = ? AND name = ?", (_SOURCE, str(seq)))


def read(db: sqlite3.Connection) -> dict[int, str]:
    """The reasons by the numbers of the events, the oldest first."""
    rows = db.execute("SELECT name, value FROM cursor WHERE source = ?", (_SOURCE,))
    return dict(sorted((int(seq), reason.decode()) for seq, reason in rows))
