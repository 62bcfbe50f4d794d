"""The ids of the keys that a store's values may have. Without all of these keys the store is not opened."""

import sqlite3
from pathlib import Path
from typing import Final

from msgspec import Struct

from esb.engine.store.encryption.sealing import SealingConnection
from esb.errors import StoreKeyMissing
from esb.keys import Keys
from esb.message.cipher import NO_CIPHER, Cipher, KeyedCipher

NO_KEY: Final = ""
"""The id for plain values."""
_WAS_USED: Final = "SELECT 1 FROM node WHERE seen IS NOT NULL UNION ALL SELECT 1 FROM message"


class StoreKeys(Struct, frozen=True):
    """The ids of a store's encryption keys: the `current` one for new values, and `earlier` ones that other values have
    until they are converted.
    """

    current: str = NO_KEY
    earlier: tuple[str, ...] = ()

    @property
    def needed(self) -> list[str]:
        return [name for name in (self.current, *self.earlier) if name != NO_KEY]

    def missing_in(self, keys: Keys) -> list[str]:
        return [name for name in self.needed if keys.find(name) is None]


def read_keys(db: sqlite3.Connection) -> StoreKeys:
    """Returns the ids of the store's encryption keys. A plain store has none, nor has one of an older version."""
    if db.execute("SELECT 1 FROM sqlite_schema WHERE name = 'store_key'").fetchone() is None:
        return StoreKeys()
    ids = [name for (name,) in db.execute("SELECT id FROM store_key ORDER BY is_current DESC, id")]
    return StoreKeys(ids[0], tuple(ids[1:])) if ids else StoreKeys()


def read_current_cipher(db: sqlite3.Connection, cipher: Cipher) -> Cipher:
    """Returns a cipher with only the key that the store names as its current one, with which a migration encrypts. A
    new key of the configuration is recorded only afterwards.
    """
    key = cipher.keys.find(read_keys(db).current)
    return NO_CIPHER if key is None else KeyedCipher(Keys((key,)))


def check_keys(keys: StoreKeys, cipher: Cipher, file: Path, cause: str = "") -> None:
    """Raises StoreKeyMissing if the cipher lacks a key that the store needs. `cause` is the reason why the secret
    cannot be read.
    """
    if not (missing := keys.missing_in(cipher.keys)):
        return
    needed = f"{file} is encrypted with the key {' and the key '.join(missing)}"
    if not cipher.is_on:
        raise StoreKeyMissing(f"{needed}, but {cause or '[bus] encrypt is not set'}. Nothing was changed")
    given = ", ".join(key.id for key in cipher.keys.all)
    raise StoreKeyMissing(
        f"{needed}, but the secret of [bus] encrypt has only {given}. Nothing was changed."
        " Add the missing key to the secret, on a line behind the new one"
    )


def unlock(db: sqlite3.Connection, cipher: Cipher, file: Path, cause: str = "") -> None:
    """Gives a connection the cipher that decrypts the store's values. Raises StoreKeyMissing."""
    keys = read_keys(db)
    check_keys(keys, cipher, file, cause)
    if isinstance(db, SealingConnection):
        db.use(cipher, keys.current)
        db.is_converting = bool(keys.earlier)


def follow_store(db: sqlite3.Connection, cipher: Cipher) -> None:
    """Makes a cipher seal with the key that the store names as its current one."""
    if not isinstance(cipher, KeyedCipher):
        return
    key = cipher.keys.find(read_keys(db).current)
    if key is not None:
        cipher.use(Keys((key,)).with_others(cipher.keys))


def make_current(db: SealingConnection) -> bool:
    """Records the first key of the connection's cipher as the store's current one. Returns True if that is a change,
    and existing rows must be converted.
    """
    before = read_keys(db)
    if before.current == db.cipher.key_id:
        return False
    is_new = before.current == NO_KEY and db.execute(_WAS_USED).fetchone() is None
    if not is_new:
        db.execute("INSERT OR REPLACE INTO store_key VALUES (?, 0)", (before.current,))
    db.execute("INSERT OR REPLACE INTO store_key VALUES (?, 1)", (db.cipher.key_id,))
    db.execute("DELETE FROM conversion")
    db.indexer = db.cipher
    db.is_converting = not is_new
    return not is_new


def forget_earlier(db: sqlite3.Connection) -> None:
    """Forgets the store's earlier encryption keys, once all values have the current one."""
    db.execute("DELETE FROM store_key WHERE NOT is_current")
    db.execute("DELETE FROM conversion")
