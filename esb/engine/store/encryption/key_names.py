"""The scope and the key of idempotency keys and source message ids, as `ledger` and `keyring` store them.

The part before the first colon of a scope, and the source of a source message id, stay plain: queries read ranges of
them. These tables are too large to convert at the start, so a transaction converts the rows that it asks for.
"""

import sqlite3
from collections.abc import Mapping, Sequence
from itertools import batched
from typing import Any, Final

from esb.engine.store.encryption.columns import SEALED
from esb.engine.store.encryption.sealing import SealingConnection, cipher_of, read_stored
from esb.engine.store.sqlite.bulk_insert import MAX_STATEMENT_ROWS, padded_values, values_clause
from esb.message.cipher import Cipher

SOURCE_ID_SCOPE: Final = "claim"

ScopedKey = tuple[str, str]


def stored_names(db: sqlite3.Connection, names: Sequence[ScopedKey], table: str = "ledger") -> Sequence[ScopedKey]:
    """Returns the stored, possibly encrypted form of each pair of scope and key. Call it in a writing transaction:
    during a change of the key it first converts the rows that have an older form.
    """
    if not isinstance(db, SealingConnection):
        return names
    scopes = {scope: _index_tail(db.cipher, scope) for scope in {scope for scope, _ in names}}
    stored = [(scopes[scope], _index_key(db.cipher, scope, key)) for scope, key in names]
    if db.is_converting:
        pairs = zip(names, stored, strict=True)
        _rename(db, table, [(*old, *new) for name, new in pairs for old in _forms(db.cipher, name) if old != new])
    return stored


def stored_name(db: sqlite3.Connection, name: ScopedKey, table: str = "ledger") -> ScopedKey:
    return stored_names(db, (name,), table)[0]


def seal_name(cipher: Cipher, name: ScopedKey) -> ScopedKey:
    """Encrypts a pair of scope and key with the current key, and keeps their plain prefixes."""
    return _index_tail(cipher, name[0]), _index_key(cipher, *name)


def open_name(cipher: Cipher, name: ScopedKey) -> ScopedKey:
    """Decrypts a stored pair of scope and key."""
    scope, key = name
    return open_tail(cipher, scope), open_tail(cipher, key) if scope == SOURCE_ID_SCOPE else cipher.open_text(key)


def read_names(db: sqlite3.Connection, query: str, parameters: Mapping[str, Any] = {}) -> list[ScopedKey]:
    """Runs a query for `scope, key`, and returns these pairs decrypted."""
    return [open_name(cipher_of(db), name) for name in read_stored(db, query, parameters)]


def scope_forms(db: sqlite3.Connection, scope: str) -> list[str]:
    """Returns each form in which a scope of the ledger may be stored: plain, or encrypted with one of the keys."""
    return _tail_forms(cipher_of(db), scope)


def open_tail(cipher: Cipher, text: str) -> str:
    """Decrypts the part of a text after its first colon."""
    head, colon, tail = text.partition(":")
    return head + colon + cipher.open_text(tail)


def _index_tail(cipher: Cipher, text: str) -> str:
    head, colon, tail = text.partition(":")
    return head + colon + cipher.index(tail)


def _index_key(cipher: Cipher, scope: str, key: str) -> str:
    return _index_tail(cipher, key) if scope == SOURCE_ID_SCOPE else cipher.index(key)


def _tail_forms(cipher: Cipher, text: str) -> list[str]:
    head, colon, tail = text.partition(":")
    return [head + colon + form for form in cipher.index_forms(tail)]


def _forms(cipher: Cipher, name: ScopedKey) -> list[ScopedKey]:
    """Returns each form in which a pair of scope and key may be stored: plain, or encrypted with one of the keys. Both
    columns of a row have the same encryption key. An empty text has only one form.
    """
    scope, key = name
    scopes = _tail_forms(cipher, scope)
    count = len(cipher.keys.all) + 1
    keys = _tail_forms(cipher, key) if scope == SOURCE_ID_SCOPE else cipher.index_forms(key)
    return [(scopes[at % len(scopes)], keys[at % len(keys)]) for at in range(count)]


def _rename(db: SealingConnection, table: str, changes: Sequence[tuple[str, str, str, str]]) -> None:
    """Changes the scope and key of existing rows from an old stored form to the new one. Their other columns are sealed
    anew too, because a row may move to a place that the conversion has passed.
    """
    resealed = "".join(f", {column} = {column}" for column in SEALED[table])
    for batch in batched(changes, MAX_STATEMENT_ROWS, strict=False):
        size, values = padded_values(list(zip(*batch, strict=True)))
        found = f"SELECT column1, column2, column3, column4 FROM {values_clause(4, size)} CROSS JOIN {table}"
        db.executemany(
            f"UPDATE {table} SET scope = ?3, key = ?4{resealed} WHERE scope = ?1 AND key = ?2",
            read_stored(db, f"{found} ON scope = column1 AND key = column2", values),
        )
