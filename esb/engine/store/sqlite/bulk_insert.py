"""Inserts many rows with one statement.

Each statement releases the interpreter lock and has to win it back from a busy event loop, and each value costs time
to bind. So rows are inserted by the hundred, and a value that they all share is bound once.
"""

import re
import sqlite3
from collections.abc import Sequence
from functools import lru_cache
from itertools import batched, compress
from operator import or_
from typing import Any

from esb.engine.store.encryption.columns import SEALED
from esb.engine.store.encryption.sealing import SealingConnection, run_sealed, seal_cells

MAX_STATEMENT_ROWS = 512
MAX_SHAPES = 4
"""Sets of varying columns for which a table has statements of its own. Preparing one takes longer than running it."""

# Without an adapter, sqlite3 searches for one by raising and catching an AttributeError for each of these values.
sqlite3.register_adapter(bytes, bytes)
sqlite3.register_adapter(type(None), {None: None}.get)


class BulkInsert:
    """Inserts many rows into one table with few statements. `table` is written as `table (column, column)`, and
    `on_conflict` is an SQL clause such as `ON CONFLICT DO NOTHING`.
    """

    def __init__(self, table: str, on_conflict: str = "") -> None:
        self._table = table
        self._on_conflict = on_conflict
        self._widest = (False,) * (table.count(",") + 1)
        name, *columns = re.findall(r"\w+", table)
        self._sealers = [(at, seal) for at, column in enumerate(columns) if (seal := SEALED.get(name, {}).get(column))]
        self._shapes: set[tuple[bool, ...]] = set()
        self._single = f"INSERT INTO {table} VALUES ({', '.join('?' * len(self._widest))}) {on_conflict}"

    def insert(self, db: sqlite3.Connection, rows: Sequence[tuple[Any, ...]]) -> None:
        """Inserts all rows, in order."""
        for some in batched(rows, MAX_STATEMENT_ROWS, strict=False):
            if len(some) == 1:
                db.execute(self._single, some[0])
            elif len(some) == 2:  # the two bodies of one message: finding their shape costs more than it saves
                db.executemany(self._single, some)
            else:
                self._insert_some(db, some)

    def _insert_some(self, db: sqlite3.Connection, rows: Sequence[tuple[Any, ...]]) -> None:
        count = len(rows)
        columns: list[Sequence[Any]] = list(zip(*rows, strict=True))
        if isinstance(db, SealingConnection):
            for at, seal in self._sealers:
                columns[at] = seal_cells(db.cipher, seal, columns[at])
        varies = self._shape(tuple([cells[0] != cells[-1] or cells.count(cells[0]) != count for cells in columns]))
        shared = [cells[0] for does, cells in zip(varies, columns, strict=True) if not does]
        size, values = padded_values(list(compress(columns, varies)) or [(0,) * count])
        run_sealed(db, _statement(self._table, varies, size, self._on_conflict), [*shared, *values, count])

    def _shape(self, varies: tuple[bool, ...]) -> tuple[bool, ...]:
        """Chooses the columns whose values are bound for each row: the varying ones, or all that have ever varied if
        there are too many such sets.
        """
        if varies in self._shapes:
            return varies
        self._widest = widest = tuple(map(or_, self._widest, varies))  # the thread of another store may set it too
        if len(self._shapes) >= MAX_SHAPES:
            return widest
        self._shapes.add(varies)
        return varies


def padded_values(columns: Sequence[Sequence[Any]]) -> tuple[int, list[Any]]:
    """Flattens columns into SQL parameters, row by row, and returns the number of rows and these parameters. The rows
    are padded to a power of two, so that statements are reused.
    """
    count = len(columns[0])
    width = len(columns)
    size = 1 << (count - 1).bit_length()
    values: list[Any] = [0] * (size * width)
    for at, cells in enumerate(columns):
        values[at : count * width : width] = cells
    return size, values


def values_clause(columns: int, rows: int) -> str:
    """Returns an SQL `VALUES` table of `?` parameters with so many columns and rows. Its columns are named `column1`,
    `column2` and so on.
    """
    row = f"({','.join('?' * columns)})"
    return f"(VALUES {','.join([row] * rows)})"


@lru_cache(maxsize=128)
def _statement(table: str, varies: tuple[bool, ...], rows: int, on_conflict: str) -> str:
    cells = [f"column{sum(varies[: at + 1])}" if does else "?" for at, does in enumerate(varies)]
    values = values_clause(sum(varies) or 1, rows)
    return f"INSERT INTO {table} SELECT {', '.join(cells)} FROM {values} LIMIT ? {on_conflict}"
