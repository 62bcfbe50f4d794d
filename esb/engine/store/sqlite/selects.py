"""Reads rows: their cells by name, a single value, and many rows in one step."""

import re
import sqlite3
from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from esb.engine.store.encryption.sealing import SealingConnection, open_cell
from esb.message.cipher import TEXT_MARK

_SEALED_TEXT = msgspec.json.encode(TEXT_MARK).decode().strip('"')


class Columns:
    """A list of SQL columns, such as `d.id, max(n) AS last`, that lets code read the cells of a row by name. The last
    word of each column is the name of its cell.
    """

    def __init__(self, sql: str) -> None:
        self._sql = sql
        while (outer := re.sub(r"\([^()]*\)", "", sql)) != sql:
            sql = outer
        self._names = re.findall(r"(\w+)\s*(?:,|$)", sql)
        if len(set(self._names)) != sql.count(",") + 1:
            raise ValueError(f"each column needs a name of its own: {self._sql}")
        self._row_type = msgspec.defstruct("NamedRow", self._names, gc=False)

    def __str__(self) -> str:
        return self._sql

    def read(self, cells: Sequence[Any] | None) -> Any:
        """A row with an attribute for each column; None for no row."""
        return None if cells is None else self._row_type(*cells)

    def replace(self, cells: Sequence[Any], **changes: object) -> tuple[Any, ...]:
        """The cells with some of them changed."""
        return msgspec.structs.astuple(msgspec.structs.replace(self._row_type(*cells), **changes))

    def positions(self, *names: str) -> list[int]:
        """The indexes of these columns, for code that runs for each message: a plain tuple costs less than `read`."""
        return [self._names.index(name) for name in names]


def among(rows: Sequence[int]) -> tuple[str, int | bytes]:
    """Returns the right side of an SQL condition that matches these row numbers, and its one parameter. One row gets `=
    ?`, because for a list SQLite builds two temporary tables, which takes longer than changing that row.
    """
    return ("= ?", rows[0]) if len(rows) == 1 else ("IN (SELECT value FROM json_each(?))", msgspec.json.encode(rows))


def select_value(db: sqlite3.Connection, query: str, parameters: Sequence[Any] | Mapping[str, Any] = ()) -> Any:
    """The first cell of the first row; None without a row."""
    value, *_ = db.execute(query, parameters).fetchone() or (None,)
    return value


def select_rows(
    db: sqlite3.Connection, columns: str, query: str, parameters: Sequence[Any] | Mapping[str, Any] = ()
) -> list[Any]:
    """The named columns of each row of a query, in no certain order. They must be texts, whole numbers or NULL: SQLite
    rounds fractions in JSON.

    Each row of a cursor releases the interpreter lock and has to win it back from a busy event loop, which is
    interrupted for it. Rows that SQLite packs into one JSON text cost that once.
    """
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
