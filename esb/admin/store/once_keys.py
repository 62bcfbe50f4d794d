"""Reads which messages have which idempotency keys. Never writes.

It uses the ledger, because an index of its own would cost time whenever a message is accepted. So a key is known for
the `once_for` of its route."""

import sqlite3
from collections.abc import Iterable
from itertools import product
from typing import Final

from esb.engine.store.encryption.key_names import read_names, scope_forms
from esb.engine.store.encryption.sealing import cipher_of, read_stored
from esb.engine.store.memory_kinds import list_key_scopes
from esb.engine.store.outbox.idempotency.ledger import IS_KEY

_HOLDER: Final = "SELECT message FROM ledger WHERE scope = ? AND key = ?"
_KEYS: Final = f"SELECT scope, key FROM ledger WHERE message = :uid AND {IS_KEY}"


def find_holders(db: sqlite3.Connection, keys: Iterable[str], scope: str = "") -> dict[str, str]:
    """Finds the messages that hold one of these idempotency keys, and returns each key by the message's ID. Without a
    `scope` all routes and callers count.
    """
    scopes = scope_forms(db, scope) if scope else list(list_key_scopes(db))
    holders = {}
    for key in keys:
        for name in product(scopes, cipher_of(db).index_forms(key)):
            for (uid,) in read_stored(db, _HOLDER, name):
                holders[uid] = key
    return holders


def read_key(db: sqlite3.Connection, uid: str) -> str:
    """The idempotency key that a message holds; "" if there is none."""
    names = read_names(db, _KEYS, {"uid": uid})
    return next((key for scope, key in names if scope.startswith("once:")), "")
