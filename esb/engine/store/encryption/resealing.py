"""Encrypts existing rows with the current key, a chunk at a time.

A chunk is read with one statement and written with another, because each statement has to win the interpreter lock back
from a busy event loop.
"""

import sqlite3
from collections.abc import Sequence
from itertools import batched
from typing import Any, Final

import msgspec

from esb.engine.store.encryption import key_names, key_records
from esb.engine.store.encryption.columns import CONVERTED_AT_START, KEY_TABLES, SEALED
from esb.engine.store.encryption.sealing import SealingConnection, cipher_of, open_cell, run_sealed
from esb.engine.store.sqlite.bulk_insert import padded_values, values_clause
from esb.message.cipher import BYTES_MARK, TEXT_MARK, Cipher

CHUNK_ROWS: Final = 256
CHUNK_BYTES: Final = 2_000_000

RowKey = tuple[Any, ...]


class Table:
    """Encrypts the rows of one table with the current key.

    It knows the table's primary `key` and its `sealed` columns.
    """

    def __init__(self, db: sqlite3.Connection, name: str) -> None:
        columns = db.execute("SELECT name, type, pk FROM pragma_table_info(?) ORDER BY pk", (name,)).fetchall()
        (has_no_rowid,) = db.execute("SELECT wr FROM pragma_table_list(?) WHERE schema = 'main'", (name,)).fetchone()
        self.name = name
        self.key = [column for column, _, place in columns if place] if has_no_rowid else ["rowid"]
        self.sealed = [*(("scope", "key") if name in KEY_TABLES else ()), *SEALED[name]]
        self._types = {"rowid": "INTEGER"} | {column: kind for column, kind, _ in columns}
        self._db = db

    def read(self, columns: Sequence[str], rest: str, given: Sequence[Any] = ()) -> list[RowKey]:
        """Returns these columns of the rows that the SQL ending `rest` selects, sorted and not decrypted. NULL is read
        as an empty value.
        """
        kinds = [self._types[column] for column in columns]
        cells = ", ".join(f"c{at}" if kind == "INTEGER" else f"hex(c{at})" for at, kind in enumerate(kinds))
        named = ", ".join(f"{column} AS c{at}" for at, column in enumerate(columns))
        query = f"SELECT json_group_array(json_array({cells})) FROM (SELECT {named} FROM {self.name} {rest})"
        (text,) = self._db.execute(query, given).fetchone()
        return sorted(tuple(map(_from_hex, kinds, row)) for row in msgspec.json.decode(text))

    def last_key(self) -> RowKey | None:
        rows = self.read(self.key, f"ORDER BY {', '.join(f'{column} DESC' for column in self.key)} LIMIT 1")
        return rows[0] if rows else None

    def convert_next(self, after: RowKey | None, last: RowKey) -> list[RowKey]:
        """Encrypts the next chunk of the rows between `after` and `last` with the current key, and returns the primary
        keys that they had.
        """
        key = ", ".join(self.key)
        marks = ", ".join("?" * len(self.key))
        lower = "" if after is None else f"AND ({key}) > ({marks})"
        rest = f"WHERE ({key}) <= ({marks}) {lower} ORDER BY {key} LIMIT ?"
        given = (*last, *(after or ()))
        sizes = " + ".join(f"coalesce(length({column}), 0)" for column in self.sealed)
        query = f"SELECT total(size) FROM (SELECT {sizes} AS size FROM {self.name} {rest})"
        limit = CHUNK_ROWS
        while limit > 1 and self._db.execute(query, (*given, limit)).fetchone()[0] > CHUNK_BYTES:
            limit //= 2
        return self.convert(rest, (*given, limit))

    def convert(self, rest: str, given: Sequence[Any]) -> list[RowKey]:
        """Encrypts the rows that the SQL ending `rest` selects with the current key, and returns the primary keys that
        they had.
        """
        width = len(self.key)
        cipher = cipher_of(self._db)
        rows = self.read([*self.key, *self.sealed], rest, given)
        changes = []
        for row in rows:
            cells = self._converted(cipher, row[width:])
            if any(cells):
                changes.append((*row[:width], *cells))
        if changes:
            size, values = padded_values(list(zip(*changes, strict=True)))
            new = (f"{column} = coalesce(column{width + at}, {column})" for at, column in enumerate(self.sealed, 1))
            same = (f"{self.name}.{column} = column{at}" for at, column in enumerate(self.key, 1))
            source = f"(SELECT * FROM {values_clause(len(changes[0]), size)} LIMIT ?)"
            query = f"UPDATE {self.name} SET {', '.join(new)} FROM {source} WHERE {' AND '.join(same)}"
            run_sealed(self._db, query, [*values, len(changes)])
        return [row[:width] for row in rows]

    def _converted(self, cipher: Cipher, cells: Sequence[Any]) -> list[Any]:
        """Returns each encrypted column of a row with the current key applied, or None for one that stays as it is."""
        new: list[Any] = []
        if self.name in KEY_TABLES:
            scope, key, *_ = cells
            new += key_names.seal_name(cipher, key_names.open_name(cipher, (scope, key)))
        for cell, seal in zip(cells[len(new) :], SEALED[self.name].values(), strict=True):
            is_done = not cell or cell.startswith(key_prefix(cipher.key_id, type(cell)))
            new.append(cell if is_done else seal(cipher, open_cell(cipher, cell)))
        return [None if after == before else after for before, after in zip(cells, new, strict=True)]


def _from_hex(kind: str, cell: Any) -> Any:
    if kind == "INTEGER":
        return cell
    return bytes.fromhex(cell).decode() if kind == "TEXT" else bytes.fromhex(cell)


def key_prefix(key_id: str, kind: type) -> Any:
    """Returns the prefix of all values, text or bytes, that are encrypted with this key."""
    return TEXT_MARK + key_id if kind is str else BYTES_MARK + bytes.fromhex(key_id)


def begin(db: sqlite3.Connection) -> None:
    """Begins a change of the store's encryption key, if the connection's cipher has a new one.

    In the open transaction it makes the cipher's first key the current one, and converts the rows of
    CONVERTED_AT_START.
    """
    if not isinstance(db, SealingConnection) or not key_records.make_current(db):
        return
    for name, conditions in CONVERTED_AT_START.items():
        table = Table(db, name)
        keys = sorted({key for condition in conditions for key in table.read(table.key, f"WHERE {condition}")})
        for batch in batched(keys, CHUNK_ROWS, strict=False):
            size, values = padded_values(list(zip(*batch, strict=True)))
            listed = f"SELECT * FROM {values_clause(len(table.key), size)} LIMIT ?"
            table.convert(f"WHERE ({', '.join(table.key)}) IN ({listed})", [*values, len(batch)])
