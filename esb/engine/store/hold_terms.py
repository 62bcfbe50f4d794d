"""The legal holds as pruning reads them."""

from __future__ import annotations

import sqlite3


def not_on_hold(ended: str = "m.closed_at") -> str:
    """The SQL condition for a message `m` that no hold covers. One that has ended since the messages of a hold were
    listed counts as covered. Without holds the first term decides, once for the whole statement."""
    return f"""(NOT EXISTS (SELECT 1 FROM legal_hold) OR NOT (EXISTS (SELECT 1 FROM on_hold WHERE message = m.id)
OR EXISTS (SELECT 1 FROM legal_hold h WHERE h.route = m.route OR (h.route = '' AND h.checked <= {ended}))))"""


def read_held_routes(db: sqlite3.Connection) -> dict[str, str]:
    """The route of each hold by its name; "" for a hold on a subject."""
    return dict(db.execute("SELECT name, route FROM legal_hold ORDER BY name").fetchall())
