"""Changes the keys of an open store. All its parts share one cipher, so that they change at one moment."""

from __future__ import annotations

import sqlite3
from contextlib import suppress
from functools import partial
from pathlib import Path

from esb.engine.store.encryption import key_records, resealing
from esb.engine.store.encryption.sealing import SealingConnection
from esb.engine.store.reader import Readers
from esb.engine.store.writer import CommitUnknown, Writer
from esb.features.encryption.conversion import Conversion
from esb.keys import Keys
from esb.message.cipher import KeyedCipher


class Rotation:
    """For a store that was opened with a key. The methods raise StoreError."""

    def __init__(self, file: Path, writer: Writer, readers: Readers, conversion: Conversion) -> None:
        self._file = file
        self._writer = writer
        self._readers = readers
        self._conversion = conversion

    async def add_keys(self, keys: Keys) -> None:
        """Lets the store open values of these keys too. It seals with the same key as before."""
        await self._writer.run_outside_transaction(partial(_add_keys, keys=keys))

    async def use_keys(self, keys: Keys) -> None:
        """Replaces the keys, of which the first seals from now on. The conversion must not run meanwhile. Raises
        StoreKeyMissing when the store needs another one."""
        await self.add_keys(keys)
        try:
            async with self._readers.paused():  # a query would look for the index of one key in the rows of the other
                await self._writer.run_outside_transaction(partial(_use_keys, keys=keys, file=self._file))
        finally:
            self._conversion.keys = await self._readers.read(key_records.read_keys)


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
