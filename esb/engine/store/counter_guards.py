"""The state that keeps a counter from giving a number twice: which store owns the counters, and whether they are
uncertain. A restore and the removal of a store respect it, also in a bus that counts nothing itself."""

import sqlite3

from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.sqlite import cursor_table

OWNER_KEY = ("counters", "owner")
DOUBT_KEY = ("counters", "doubt")


def read_owner(db: sqlite3.Connection) -> str:
    """The id of the store that owns the counters, as far as this one knows; "" when none was used."""
    return (cursor_table.read(db, *OWNER_KEY) or b"").decode()


def is_owner(db: sqlite3.Connection) -> bool:
    """Whether this store is the one that owns the counters, which hand out consecutive numbers."""
    return bool(read_owner(db) == db.execute("SELECT id FROM node").fetchone()[0])


def cast_doubt(transaction: Transaction, reason: str) -> None:
    """Marks the values of all counters as uncertain, so that they give no numbers until an operator sets or confirms
    them. That includes counters that this store does not know.
    """
    cursor_table.save(transaction.db, *DOUBT_KEY, reason.encode())
    transaction.db.execute("UPDATE counter SET confirmed = 0")
