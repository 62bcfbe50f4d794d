"""Reads many rows in one step.

Each row of a cursor releases the interpreter lock and has to win it back from a busy event loop, which is interrupted
for it. Rows that SQLite packs into one JSON text cost that once.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from esb.engine.store.encryption.sealing import SealingConnection, open_cell
from esb.message.cipher import TEXT_MARK

_SEALED_TEXT = msgspec.json.encode(TEXT_MARK).decode().strip('"')


def select_rows(
    db: sqlite3.Connection, columns: str, query: str, parameters: Sequence[Any] | Mapping[str, Any] = ()
) -> list[Any]:
    """The named columns of each row of a query, in no certain order. They must be texts, whole numbers or NULL: SQLite
    rounds fractions in JSON."""
    (text,) = db.execute(f"SELECT json_group_array(json_array({columns})) FROM ({query})", parameters).fetchone()
    rows: list[Any] = msgspec.json.decode(text)
    if isinstance(db, SealingConnection) and _SEALED_TEXT in text:
        return [[open_cell(db.cipher, cell) for cell in row] for row in rows]
    return rows


def select_containing(
    db: sqlite3.Connection, column: str, rows: str, parameters: Mapping[str, Any], part: bytes
) -> list[tuple[int, bytes]]:
    """The id and a BLOB column of the `rows` (`FROM ... WHERE ...`) whose value contains `part`."""
    if not isinstance(db, SealingConnection):
        query = f"SELECT id, {column} {rows} AND instr({column}, :part)"
        return db.execute(query, {**parameters, "part": part}).fetchall()
    found = select_rows(db, f"id, hex({column})", f"SELECT id, {column} {rows} AND {column} IS NOT NULL", parameters)
    return [(row, value) for row, cell in found if part in (value := db.cipher.open(bytes.fromhex(cell)))]
