"""Reads many rows in one step.

Each row of a cursor releases the interpreter lock and has to win it back from a busy event loop, which is interrupted
for it. Rows that SQLite packs into one JSON text cost that once.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Mapping, Sequence
from typing import Any

import msgspec


def select_rows(
    db: sqlite3.Connection, columns: str, query: str, parameters: Sequence[Any] | Mapping[str, Any] = ()
) -> list[Any]:
    """The named columns of each row of a query, in no certain order. They must be texts, whole numbers or NULL: SQLite
    rounds fractions in JSON."""
    (text,) = db.execute(f"SELECT json_group_array(json_array({columns})) FROM ({query})", parameters).fetchone()
    rows: list[Any] = msgspec.json.decode(text)
    return rows
