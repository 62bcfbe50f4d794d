"""Gives the store the keys of a changed `[bus] encrypt` secret while the bus runs.

A new key first only opens values. It seals after the secret has stayed the same for a while: by then the other workers
have it too, and a file that was half written has been completed.
"""

import asyncio
import logging
import sqlite3
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

from esb.admin.store.data_folder import RETIRED_FOLDER
from esb.config.locations import bus_data_folder
from esb.config.sealed_files import convert_sealed_files
from esb.config.store_key import store_cipher
from esb.engine.running_config import RunningConfig
from esb.engine.store.encryption import key_records, resealing
from esb.engine.store.encryption.key_records import StoreKeys, read_keys
from esb.engine.store.encryption.sealing import SealingConnection
from esb.engine.store.opening import open_store
from esb.engine.store.reader import open_reader
from esb.engine.store.sqlite.open_checks import DATABASE_NAME
from esb.engine.store.store import Store
from esb.engine.store.writer import CommitUnknown
from esb.engine.tasks import Tasks
from esb.errors import EsbError, SecretMissing, StoreError, StoreLocked, describe
from esb.features.encryption.conversion import Conversion
from esb.keys import Keys
from esb.message.cipher import KeyedCipher
from esb.plugin.secret_readers import RENEW_AFTER_S
from esb.redaction import PluginReference

LOCK_POLL_S: Final = 0.5

log = logging.getLogger("esb.store")

CHECK_INTERVAL_S: Final = 2.0
SETTLE_S: Final = 10.0
HEALTH_COMPONENT: Final = "encryption.key"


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
    """Switches the database to new keys in one transaction. The shared cipher changes after the commit: no file may get
    a key that the store does not name.
    """
    assert isinstance(db, SealingConnection) and isinstance(db.cipher, KeyedCipher)
    shared = db.cipher
    new = KeyedCipher(keys)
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


async def encrypt_data_folder(store: Store, conversion: Conversion, health: Callable[[str, str, str], None]) -> None:
    """Brings the whole data folder to the current key. The store comes last, because its end tells the operator that
    earlier keys are no longer needed."""
    for file in sorted((bus_data_folder(store.folder) / RETIRED_FOLDER).glob(f"*/{DATABASE_NAME}")):
        try:
            await _convert_retired(file.parent, store)
        except StoreError as error:
            reason = (
                f"the store of a removed worker cannot be converted: {describe(error)}. "
                f"Keep the earlier keys and restart, or move {file.parent} away"
            )
            health(f"encryption.retired.{file.parent.name}", "degraded", reason)
        else:
            health(f"encryption.retired.{file.parent.name}", "up", "")
    if not conversion.is_pending:
        try:  # the new store of a worker has no conversion of its own, but shares older files
            await asyncio.to_thread(convert_sealed_files, store.folder, store.cipher)
        except StoreError as error:
            health("encryption.files", "degraded", describe(error))
            return
    await conversion.run()
    health("encryption.files", "up", "")


async def _convert_retired(folder: Path, store: Store) -> None:
    """Converts the store of a removed worker, or waits for the worker that does. Raises StoreError."""
    while await asyncio.to_thread(_read_keys, folder) != StoreKeys(store.cipher.key_id):
        try:
            async with open_store(folder, clock=store.clock, reserve=0, cipher=store.cipher) as retired:
                log.info("the store of a removed worker, %s, is converted first", folder)
                await Conversion(retired).run_once()
        except StoreLocked:
            await asyncio.sleep(LOCK_POLL_S)


def _read_keys(folder: Path) -> StoreKeys:
    with open_reader(folder) as reader:
        return reader.query(read_keys)


class KeyWatcher:
    """Watches the secret of `[bus] encrypt`, and gives an encrypted store its changed keys. A secret that cannot be
    used changes nothing, and the status says why.
    """

    def __init__(self, running: RunningConfig, store: Store, tasks: Tasks, conversion: Conversion) -> None:
        self._running = running
        self._store = store
        self._tasks = tasks
        self._conversion = conversion
        self._converting = self._start_conversion()
        self._taken = store.cipher.keys
        self._seen: Keys | None = None
        self._seen_at = 0.0
        self._has_failed = False
        self._fault = ""

    async def run(self) -> None:
        """Runs until cancelled."""
        while True:
            await self._store.clock.sleep(CHECK_INTERVAL_S)
            try:
                await self._check()
            except EsbError as error:
                self._has_failed = True
                self._seen = None
                reason = f"the store cannot take the changed key, which is tried again: {describe(error)}"
                self._running.services.health(HEALTH_COMPONENT, "degraded", reason)
            else:
                if self._has_failed and (self._seen is None or self._is_in_use(self._seen)):
                    self._has_failed = False
                    self._running.services.health(HEALTH_COMPONENT, "up", "")

    async def _check(self) -> None:
        keys = await self._read_changed_keys()
        now = self._store.clock.now()
        if keys is not None and keys != self._seen:
            await add_keys(self._store, keys)
            self._seen_at = now
        elif keys is not None and now - self._seen_at >= self._settle_s():
            await self._use(keys)
        self._seen = keys

    async def _read_changed_keys(self) -> Keys | None:
        try:
            keys = (await asyncio.to_thread(store_cipher, self._running.config)).keys
        except SecretMissing as error:
            self._log_once(str(error))
            return None
        missing = " and the key ".join(self._store.keys.missing_in(keys))
        self._log_once(missing and f"the secret of [bus] encrypt lacks the key {missing}, which the store needs")
        return None if missing or self._is_in_use(keys) else keys

    def _log_once(self, fault: str) -> None:
        if fault and fault != self._fault:
            log.warning("the bus keeps its keys, but the next start will fail: %s", fault)
        self._fault = fault

    def _is_in_use(self, keys: Keys) -> bool:
        """Whether the store has completely switched to these keys.

        The cipher alone does not tell: it has an added key at once, and may have the keys of a failed change.
        """
        return keys == self._taken == self._store.cipher.keys

    def _settle_s(self) -> float:
        """Returns the seconds for which a changed secret must stay the same before its key is used.

        Each worker keeps the value of a plugin's secret for a while.
        """
        config = self._running.config
        reference = config.secrets.get(str(config.bus.encrypt).removeprefix("secret:"))
        return SETTLE_S + (RENEW_AFTER_S if isinstance(reference, PluginReference) else 0.0)

    async def _use(self, keys: Keys) -> None:
        """Switches the store to new keys, and restarts the conversion. A conversion that went on would forget a key
        that it has not replaced.
        """
        self._converting.cancel()
        await asyncio.wait((self._converting,))
        try:
            await use_keys(self._store, keys)
        except EsbError:
            self._converting = self._start_conversion()
            raise
        self._taken = keys
        self._converting = self._start_conversion()
        log.info("the secret of [bus] encrypt has changed; its keys are %s", ", ".join(key.id for key in keys.all))

    def _start_conversion(self) -> asyncio.Task[None]:
        return self._tasks.start(
            encrypt_data_folder(self._store, self._conversion, self._running.services.health), name="encryption"
        )
