"""The latest reset of each source by an operator. It is a checkpoint of its own, which the source applies when it
opens, so that no message in progress can overwrite it."""

from __future__ import annotations

import sqlite3

from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.sqlite import cursor_table


def save_reset(transaction: Transaction, source: str, reset: bytes) -> None:
    """Saves a reset in the place of an earlier one."""
    cursor_table.save(transaction.db, source, "reset", reset)


def read_reset(db: sqlite3.Connection, source: str) -> bytes | None:
    """The latest reset, also if the source has applied it."""
    return cursor_table.read(db, source, "reset")
