"""Changes the keys of an open store. All its parts share one cipher, so that they change at one moment."""

from __future__ import annotations

import sqlite3
from contextlib import suppress
from functools import partial
from pathlib import Path

from esb.engine.store.encryption import key_records, resealing
from esb.engine.store.encryption.sealing import SealingConnection
from esb.engine.store.sqlite.open_checks import DATABASE_NAME
from esb.engine.store.store import Store
from esb.engine.store.writer import CommitUnknown
from esb.keys import Keys
from esb.message.cipher import KeyedCipher


async def add_keys(store: Store, keys: Keys) -> None:
    """Lets an encrypted store open values of these keys too. It seals with the same key. Raises StoreError."""
    await store.writer.run_outside_transaction(partial(_add_keys, keys=keys))


async def use_keys(store: Store, keys: Keys) -> None:
    """Replaces the keys in all parts of the store at one moment. The first seals from now on. No conversion may run
    meanwhile. Raises StoreError, and StoreKeyMissing when the store needs another key."""
    await add_keys(store, keys)
    try:
        async with store.readers.paused():  # a query would look for the index of one key in the rows of the other
            await store.writer.run_outside_transaction(partial(_use_keys, keys=keys, file=store.folder / DATABASE_NAME))
    finally:
        store.keys = await store.read(key_records.read_keys)


def _add_keys(db: sqlite3.Connection, keys: Keys) -> None:
    assert isinstance(db, SealingConnection) and isinstance(db.cipher, KeyedCipher)
    db.cipher.use(db.cipher.keys.with_others(keys))


def _use_keys(db: sqlite3.Connection, keys: Keys, file: Path) -> None:
    """The shared cipher changes after the commit: no file may get a key that the store does not name."""
    assert isinstance(db, SealingConnection) and isinstance(db.cipher, KeyedCipher)
    shared, new = db.cipher, KeyedCipher(keys)
    key_records.check_keys(key_records.read_keys(db), new, file)
    db.execute("BEGIN IMMEDIATE")
    try:
        db.cipher = new
        resealing.begin(db)
        _commit(db)
        shared.use(keys)
    finally:
        db.cipher = db.indexer = shared
        if db.in_transaction:
            with suppress(sqlite3.Error):  # the error before it says more
                db.execute("ROLLBACK")


def _commit(db: sqlite3.Connection) -> None:
    try:
        db.execute("COMMIT")
    except sqlite3.Error as error:
        raise CommitUnknown(error) from error
