"""This store's copy of the incidents of `[alert.*]`. Each is a JSON object with `id` and `revised`."""

from __future__ import annotations

import json
import sqlite3
from collections.abc import Iterable, Mapping

from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.sqlite import cursor_table

_SOURCE = "alert incidents"


def read_stored(db: sqlite3.Connection) -> list[bytes]:
    """This store's copy of all incidents, open and resolved. Each is a JSON object with `id` and `revised`."""
    return list(cursor_table.read_all(db, _SOURCE).values())


def save_incidents(transaction: Transaction, incidents: Mapping[str, bytes]) -> None:
    """Saves incidents by their ids, unless the stored one was revised later."""
    for name, value in incidents.items():
        stored = cursor_table.read(transaction.db, _SOURCE, name)
        if stored is None or json.loads(value)["revised"] > json.loads(stored)["revised"]:
            cursor_table.save(transaction.db, _SOURCE, name, value)


def delete_incidents(transaction: Transaction, ids: Iterable[str]) -> None:
    """Deletes these incidents."""
    cursor_table.delete(transaction.db, _SOURCE, *ids)
