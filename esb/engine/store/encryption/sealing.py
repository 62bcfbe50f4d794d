"""The connection of an encrypted store: seals the values that statements write, and opens the cells of each row that
is read. A store without encryption has a plain `sqlite3.Connection`, and none of this runs."""

import json
import sqlite3
from collections.abc import Iterable, Mapping, Sequence
from functools import lru_cache, partial
from typing import Any

from esb.engine.store.encryption import statements
from esb.engine.store.encryption.columns import SEALED, Sealer, business_key, fold_key
from esb.keys import Keys
from esb.message.cipher import BYTES_MARK, NO_CIPHER, TEXT_MARK, Cipher, KeyedCipher

CACHED_STATEMENTS = 512

run_sealed = sqlite3.Connection.execute
"""Runs a statement whose values are sealed already, on any connection."""


class SealingConnection(sqlite3.Connection):
    """An SQLite connection that encrypts the values written to sealed columns, and decrypts the rows that it reads.

    `use` starts the encryption. Statements must go through `execute` and `executemany`, not through a cursor.
    """

    cipher: Cipher = NO_CIPHER
    indexer: Cipher = NO_CIPHER
    """Has the key with which this store indexes. For a reader that is another one until the store's bus has started."""
    is_converting = False
    """Whether rows may have an earlier key, or none."""

    def use(self, cipher: Cipher, key_id: str) -> None:
        """Starts to encrypt and decrypt with this cipher. `key_id` is the current key of the store, or "" if it is not
        encrypted yet.
        """
        key = cipher.keys.find(key_id)
        self.cipher = cipher
        self.indexer = NO_CIPHER if key is None else cipher if key_id == cipher.key_id else KeyedCipher(Keys((key,)))
        self._prepare = lru_cache(CACHED_STATEMENTS)(partial(statements.prepare, columns_of=self._columns_of))
        self.row_factory = partial(_open_row, cipher)
        self.create_function("esb_open", 1, partial(open_cell, cipher), deterministic=True)
        self.create_function("esb_fold", 1, lambda text: fold_key(cipher.open_text(text)), deterministic=True)
        self.create_function("esb_forms", 1, partial(_list_forms, cipher), deterministic=True)
        self.create_function(
            "esb_seal", 3, lambda table, column, value: SEALED[table][column](cipher, open_cell(cipher, value))
        )

    def execute(self, sql: str, parameters: Any = (), /) -> sqlite3.Cursor:
        if not self.cipher.is_on:
            return super().execute(sql, parameters)
        sql, sealers = self._prepare(sql)
        return super().execute(sql, self._seal(sealers, parameters) if sealers else parameters)

    def executemany(self, sql: str, parameters: Iterable[Any], /) -> sqlite3.Cursor:
        if not self.cipher.is_on:
            return super().executemany(sql, parameters)
        sql, sealers = self._prepare(sql)
        return super().executemany(sql, [self._seal(sealers, row) for row in parameters] if sealers else parameters)

    def _seal(self, sealers: Sequence[tuple[int | str, Sealer]], parameters: Any) -> Any:
        values: Any = dict(parameters) if isinstance(parameters, Mapping) else list(parameters)
        for name, seal in sealers:
            if value := values[name]:
                values[name] = seal(self.cipher, value)
        return values

    def _columns_of(self, table: str) -> list[str]:
        return [name for (name,) in super().execute("SELECT name FROM pragma_table_info(?)", (table,))]


def read_stored(db: sqlite3.Connection, query: str, parameters: Sequence[Any] | Mapping[str, Any]) -> list[Any]:
    """Runs a query, and returns its rows as they are stored, without decrypting them."""
    return iter_stored(db, query, parameters).fetchall()


def iter_stored(db: sqlite3.Connection, query: str, parameters: Sequence[Any] | Mapping[str, Any]) -> sqlite3.Cursor:
    """Runs a query, and returns a cursor that gives its rows without decrypting them."""
    cursor = db.cursor()
    cursor.row_factory = None
    return cursor.execute(query, parameters)


def connection_class(cipher: Cipher) -> type[sqlite3.Connection]:
    """Returns the class of connection for a store with this cipher, as the `factory` for `sqlite3.connect`."""
    return SealingConnection if cipher.is_on else sqlite3.Connection


def cipher_of(db: sqlite3.Connection) -> Cipher:
    return db.cipher if isinstance(db, SealingConnection) else NO_CIPHER


def index_of(db: sqlite3.Connection, text: str) -> str:
    """Returns the stored form of a text in an `indexed` column, for comparing it in SQL. It is right only for the rows
    of CONVERTED_AT_START. For other rows see `any_form`.
    """
    return db.indexer.index(text) if isinstance(db, SealingConnection) else text


def key_forms(db: sqlite3.Connection, text: str) -> list[str]:
    """Returns each stored form, plain or encrypted, that a business key can have in the table `keyed`. It is for the
    writing connection.
    """
    if not isinstance(db, SealingConnection):
        return [text]
    return db.cipher.index_forms(text, fold_key(text)) if db.is_converting else [business_key(db.cipher, text)]


def _list_forms(cipher: Cipher, text: str | None) -> str:
    """Returns as a JSON list all stored forms that a text can have, in an `indexed` column or as a business key."""
    return json.dumps([*cipher.index_forms(text), *cipher.index_forms(text, fold_key(text))] if text else [text])


def open_cell(cipher: Cipher, cell: Any) -> Any:
    """Decrypts a cell of text or bytes. A cell of any other type is returned as it is."""
    if type(cell) is bytes:
        return cipher.open(cell)
    return cipher.open_text(cell) if type(cell) is str else cell


def _open_row(cipher: Cipher, cursor: sqlite3.Cursor, row: tuple[Any, ...]) -> tuple[Any, ...]:
    return tuple(
        [
            (cipher.open_text(cell) if cell.startswith(TEXT_MARK) else cell)
            if type(cell) is str
            else cipher.open(cell)
            if type(cell) is bytes and cell.startswith(BYTES_MARK)
            else cell
            for cell in row
        ]
    )


def seal_cells(cipher: Cipher, seal: Sealer, cells: Sequence[Any]) -> Sequence[Any]:
    """Encrypts one column of many rows. A value that they all share is encrypted once."""
    if cells[0] == cells[-1] and cells.count(cells[0]) == len(cells):
        return (seal(cipher, cells[0]),) * len(cells) if cells[0] else cells
    return [seal(cipher, cell) for cell in cells]
