"""This store's copy of the incidents of `[alert.*]`. Each is a JSON object with `id` and `revised`."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Mapping

from esb.store.outbox.transaction import Transaction

_SOURCE = "alert incidents"
"""No source has a space in its name."""
_SAVE = """INSERT INTO cursor (source, name, value) VALUES (?, ?, ?) ON CONFLICT (source, name) DO UPDATE
SET value = excluded.value
WHERE json_extract(CAST(excluded.value AS TEXT), '$.revised') > json_extract(CAST(value AS TEXT), '$.revised')"""


def read_incidents(db: sqlite3.Connection) -> list[bytes]:
    """All incidents, open and resolved."""
    return [value for (value,) in db.execute("SELECT value FROM cursor WHERE source = ?", (_SOURCE,))]


def save_incidents(transaction: Transaction, incidents: Mapping[str, bytes]) -> None:
    """Saves incidents by their ids, unless the stored one was revised later."""
    transaction.db.executemany(_SAVE, [(_SOURCE, name, value) for name, value in incidents.items()])


def delete_incidents(transaction: Transaction, ids: Iterable[str]) -> None:
    """Deletes these incidents."""
    transaction.db.executemany("DELETE FROM cursor WHERE source = ? AND name = ?", [(_SOURCE, name) for name in ids])
