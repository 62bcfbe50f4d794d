"""Events that the broker does not take. Each has a row among the cursors, with the reason, as long as it is kept."""

import sqlite3
from collections.abc import Mapping

from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.sqlite import cursor_table

_SOURCE = "refused events"


def save(transaction: Transaction, reasons: Mapping[int, str]) -> None:
    """Records events that the broker has refused, with their reasons, by their numbers."""
    for seq, reason in reasons.items():
        cursor_table.save(transaction.db, _SOURCE, str(seq), reason.encode())


def remove(transaction: Transaction, seq: int) -> None:
    """Forgets an event that was published after all, or is no longer kept."""
    cursor_table.delete(transaction.db, _SOURCE, str(seq))


def read(db: sqlite3.Connection) -> dict[int, str]:
    """Reads the reason for each event that the broker has refused, by the event's number, the oldest first."""
    rows = cursor_table.read_all(db, _SOURCE).items()
    return dict(sorted((int(seq), reason.decode()) for seq, reason in rows))
