"""Copies drafts, the changes of tables and the use of rows from one store into another."""

from __future__ import annotations

import sqlite3
from collections.abc import Mapping, Sequence
from typing import Final

from esb.engine.store.outbox.transaction import Transaction

Records = Mapping[str, Sequence[Sequence[object]]]
_COPIED: Final = ("draft", "table_change", "row_use")
_MARK: Final = "imported"
"""The id and kind of the draft that marks the import. A second import would bring discarded drafts back."""


def is_imported(db: sqlite3.Connection) -> bool:
    return db.execute("SELECT 1 FROM draft WHERE id = ?", (_MARK,)).fetchone() is not None


def read_records(db: sqlite3.Connection) -> Records:
    return {name: db.execute(f"SELECT * FROM {name}").fetchall() for name in _COPIED}


def import_records(transaction: Transaction, records: Records) -> None:
    transaction.db.execute("INSERT INTO draft VALUES (?, ?, 0, x'', x'')", (_MARK, _MARK))
    for name, rows in records.items():
        if rows:
            transaction.db.executemany(f"INSERT OR IGNORE INTO {name} VALUES ({', '.join('?' * len(rows[0]))})", rows)
