"""Inserts many rows with one statement.

Each statement releases the interpreter lock and has to win it back from a busy event loop, and each value costs time
to bind. So rows are inserted by the hundred, and a value that they all share is bound once.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Sequence
from functools import lru_cache
from itertools import chain
from typing import Any

MAX_STATEMENT_ROWS = 256


class BulkInsert:
    """Inserts into `table (column, column)`. `on_conflict` is an SQL clause such as `ON CONFLICT DO NOTHING`."""

    def __init__(self, table: str, on_conflict: str = "") -> None:
        self._table = table
        self._on_conflict = on_conflict
        self._varies = (False,) * (table.count(",") + 1)
        self._single = f"INSERT INTO {table} VALUES ({', '.join('?' * len(self._varies))}) {on_conflict}"

    def insert(self, db: sqlite3.Connection, rows: Sequence[tuple[Any, ...]]) -> None:
        """Inserts all rows, in order."""
        for at in range(0, len(rows), MAX_STATEMENT_ROWS):
            some = rows[at : at + MAX_STATEMENT_ROWS]
            if len(some) == 1:
                db.execute(self._single, some[0])
            else:
                self._insert_some(db, some)

    def _insert_some(self, db: sqlite3.Connection, rows: Sequence[tuple[Any, ...]]) -> None:
        count, columns = len(rows), list(zip(*rows, strict=True))
        # A column that has varied once counts as varying from then on, so that few statements have to be prepared.
        self._varies = varies = tuple(
            did or cells.count(cells[0]) != count for did, cells in zip(self._varies, columns, strict=True)
        )
        shared = [cells[0] for does, cells in zip(varies, columns, strict=True) if not does]
        varying = [cells for does, cells in zip(varies, columns, strict=True) if does]
        size, values = padded_values(varying or [(0,) * count])
        db.execute(_statement(self._table, varies, size) + self._on_conflict, [*shared, *values, count])


def padded_values(columns: Sequence[Sequence[Any]]) -> tuple[int, list[Any]]:
    """The number of rows, filled up to a power of two so that statements are reused, and the values row by row."""
    count = len(columns[0])
    size = 1 << (count - 1).bit_length()
    return size, [*chain.from_iterable(zip(*columns, strict=True)), *[0] * ((size - count) * len(columns))]


def values_clause(columns: int, rows: int) -> str:
    """A table of parameters. Its columns are named `column1`, `column2` and so on."""
    row = f"({','.join('?' * columns)})"
    return f"(VALUES {','.join([row] * rows)})"


@lru_cache(maxsize=128)
def _statement(table: str, varies: tuple[bool, ...], rows: int) -> str:
    cells = [f"column{sum(varies[: at + 1])}" if does else "?" for at, does in enumerate(varies)]
    return f"INSERT INTO {table} SELECT {', '.join(cells)} FROM {values_clause(sum(varies) or 1, rows)} LIMIT ? "
