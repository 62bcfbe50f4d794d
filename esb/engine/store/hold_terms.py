"""The legal holds as pruning reads them, and as a new store takes them over."""

import sqlite3
from collections.abc import Iterable
from typing import NamedTuple

from esb.engine.store.outbox.transaction import Transaction


class HoldRow(NamedTuple):
    """One stored legal hold, which keeps messages from being pruned. `route` is "" for a hold on a subject. The engine
    does not read `about`.
    """

    name: str
    route: str
    about: bytes


def not_on_hold(ended: str = "m.closed_at") -> str:
    """The SQL condition for a message `m` that no hold covers. One that has ended since the messages of a hold were
    listed counts as covered. Without holds the first term decides, once for the whole statement."""
    return f"""(NOT EXISTS (SELECT 1 FROM legal_hold) OR NOT (EXISTS (SELECT 1 FROM on_hold WHERE message = m.id)
OR EXISTS (SELECT 1 FROM legal_hold h WHERE h.route = m.route OR (h.route = '' AND h.checked <= {ended}))))"""


def read_held_routes(db: sqlite3.Connection) -> dict[str, str]:
    """The route of each hold by its name; "" for a hold on a subject."""
    return dict(db.execute("SELECT name, route FROM legal_hold ORDER BY name").fetchall())


def can_store_holds(db: sqlite3.Connection) -> bool:
    """Whether the store has the table of legal holds. An older store lacks it until its migration."""
    return db.execute("SELECT 1 FROM sqlite_schema WHERE name = 'legal_hold'").fetchone() is not None


def read_hold_rows(db: sqlite3.Connection) -> list[HoldRow]:
    """Returns all legal holds of the store, sorted by name."""
    query = "SELECT name, route, about FROM legal_hold ORDER BY name"
    return [HoldRow(*row) for row in db.execute(query)] if can_store_holds(db) else []


def add_holds(transaction: Transaction, found: Iterable[HoldRow]) -> None:
    """Adds the legal holds that this store lacks. A new hold on a subject stops all pruning until its messages are
    listed.
    """
    for row in {row.name: row for row in found}.values():
        transaction.db.execute("INSERT OR IGNORE INTO legal_hold (name, route, about) VALUES (?, ?, ?)", row)
