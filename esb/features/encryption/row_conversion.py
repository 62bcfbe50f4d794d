"""Walks through all tables with sealed columns, converts their rows, and saves how far it has come."""

from __future__ import annotations

import sqlite3
from collections.abc import Sequence
from typing import Final

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from esb.engine.store.encryption.columns import SEALED
from esb.engine.store.encryption.resealing import RowKey, Table, key_prefix

TABLES: Final = tuple(name for name in SEALED if name != "conversion")


class Position(Struct, frozen=True):
    """How far the conversion has come: the tables that are `finished`, and in the next one the key of the last row that
    is done. Rows behind `last` were written with the current key."""

    finished: tuple[str, ...] = ()
    after: RowKey | None = None
    last: RowKey | None = None
    rows: int = 0
    total: int = 0

    @property
    def table(self) -> str | None:
        """None when all are finished."""
        return next((name for name in TABLES if name not in self.finished), None)


def read_position(db: sqlite3.Connection) -> Position:
    found = db.execute("SELECT position FROM conversion").fetchone()
    return Position() if found is None else msgspec.msgpack.decode(found[0], type=Position)


def save_position(db: sqlite3.Connection, position: Position) -> None:
    db.execute("INSERT OR REPLACE INTO conversion (id, position) VALUES (1, ?)", (msgspec.msgpack.encode(position),))


def convert_chunk(db: sqlite3.Connection) -> Position:
    """Converts the next rows and saves the position behind them, in the open transaction."""
    at = read_position(db)
    if at.table is None:
        return at
    table = Table(db, at.table)
    last = at.last or table.last_key()
    keys = [] if last is None else table.convert_next(at.after, last)
    if keys:
        at = replace(at, after=keys[-1], last=last, rows=at.rows + len(keys))
    else:
        at = Position((*at.finished, table.name), rows=at.rows, total=at.total)
    save_position(db, at)
    return at


def count_rows(db: sqlite3.Connection) -> int:
    """The rows of all tables that have sealed columns."""
    return sum(db.execute(f"SELECT count(*) FROM {name}").fetchone()[0] for name in TABLES)


def find_unconverted(db: sqlite3.Connection, key_ids: Sequence[str]) -> list[str]:
    """The tables in which a value has one of these keys."""
    found = []
    for name in TABLES:
        marks = [
            f"instr(CAST(substr({column}, 1, 300) AS BLOB), x'{prefix.hex()}')"
            for column in Table(db, name).sealed
            for key_id in key_ids
            for prefix in (key_prefix(key_id, str).encode(), key_prefix(key_id, bytes))
        ]
        if marks and db.execute(f"SELECT 1 FROM {name} WHERE {' OR '.join(marks)} LIMIT 1").fetchone():
            found.append(name)
    return found
