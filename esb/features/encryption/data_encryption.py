"""Brings the whole data folder to the current key of `[bus] encrypt`: what earlier runs have left, then the store."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from pathlib import Path
from typing import Final

from esb.config.locations import bus_data_folder
from esb.config.sealed_files import convert_sealed_files
from esb.engine.store.encryption.key_records import StoreKeys, read_keys
from esb.engine.store.opening import open_store
from esb.engine.store.reader import open_reader
from esb.engine.store.sqlite.locations import RETIRED_FOLDER
from esb.engine.store.sqlite.open_checks import DATABASE_NAME
from esb.engine.store.store import Store
from esb.errors import StoreError, StoreLocked, describe

log = logging.getLogger("esb.store")

LOCK_POLL_S: Final = 0.5


async def encrypt_data_folder(store: Store, health: Callable[[str, str, str], None]) -> None:
    """The store comes last, because its end tells the operator that earlier keys are no longer needed."""
    for file in sorted((bus_data_folder(store.folder) / RETIRED_FOLDER).glob(f"*/{DATABASE_NAME}")):
        try:
            await _convert_retired(file.parent, store)
        except StoreError as error:
            reason = f"{describe(error)}; keep the earlier keys and restart, or move {file.parent} away"
            health(f"encryption.retired.{file.parent.name}", "degraded", reason)
        else:
            health(f"encryption.retired.{file.parent.name}", "up", "")
    if not store.conversion.is_pending:
        try:  # the new store of a worker has no conversion of its own, but shares older files
            await asyncio.to_thread(convert_sealed_files, store.folder, store.cipher)
        except StoreError as error:
            health("encryption.files", "degraded", describe(error))
            return
    await store.conversion.run()
    health("encryption.files", "up", "")


async def _convert_retired(folder: Path, store: Store) -> None:
    """Converts the store of a removed worker, or waits for the worker that does. Raises StoreError."""
    while await asyncio.to_thread(_read_keys, folder) != StoreKeys(store.cipher.key_id):
        try:
            async with open_store(folder, clock=store.clock, reserve=0, cipher=store.cipher) as retired:
                log.info("the store of a removed worker, %s, is converted first", folder)
                await retired.conversion.run_once()
        except StoreLocked:
            await asyncio.sleep(LOCK_POLL_S)


def _read_keys(folder: Path) -> StoreKeys:
    with open_reader(folder) as reader:
        return reader.query(read_keys)
