"""The members of the group as this node knows them: one record, always written as a whole."""

from __future__ import annotations

import sqlite3

from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.sqlite import cursor_table

_MEMBERS = ("group", "roster")


def save_members(transaction: Transaction, data: bytes) -> None:
    """Saves the record in place of the one before."""
    cursor_table.save(transaction.db, *_MEMBERS, data)


def delete_members(transaction: Transaction) -> None:
    """Deletes the record: a bus without a group has no members."""
    cursor_table.delete(transaction.db, *_MEMBERS)


def read_members(db: sqlite3.Connection) -> bytes | None:
    """The record; None when there is none."""
    return cursor_table.read(db, *_MEMBERS)
