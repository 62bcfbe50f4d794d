"""Takes over records from the stores of other workers, after a change of their number."""

import asyncio
import logging
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

from esb.admin.store import config_history
from esb.admin.store.data_folder import RETIRED_FOLDER
from esb.admin.store.journal_offline import chain_offline
from esb.config.model import Config
from esb.engine.bus import Bus
from esb.engine.store.hold_terms import HoldRow, add_holds, read_hold_rows
from esb.engine.store.reader import open_reader
from esb.engine.store.sqlite.locations import find_stores
from esb.engine.store.sqlite.open_checks import DATABASE_NAME
from esb.errors import StoreError, StoreLocked

log = logging.getLogger("esb.config")


async def import_holds(bus: Bus) -> None:
    """Copies the legal holds of the other workers' stores into a new store.

    A store is new until it has a history, so this runs before `import_history`.
    """
    if (await bus.store.query(config_history.read_last_change))[0]:
        return
    if found := await asyncio.to_thread(_read_other_holds, bus.cluster.workers.folder, bus.config):
        await bus.store.write(partial(add_holds, found=found))


def _read_other_holds(folder: Path, running: Config) -> list[HoldRow]:
    """Reads the legal holds from the stores of the other workers. The store of a retired worker does not know of holds
    that were lifted later, so it counts only if there is no other.
    """
    stores = [store for store in find_stores(folder).values() if store.resolve() != running.data_folder.resolve()]
    retired = [file.parent for file in (folder / RETIRED_FOLDER).glob(f"*/{DATABASE_NAME}")]
    retired.sort(key=lambda store: store.name.partition("-")[2])
    for some in (stores, retired[-1:]):
        if known := [found for found in map(_read_holds, some) if found is not None]:
            return [hold for found in known for hold in found]
    return []


def _read_holds(folder: Path) -> list[HoldRow] | None:
    """Reads the legal holds of another store. Returns None for a store that is new too, or cannot be read, which
    `import_history` reports.
    """
    with suppress(StoreError), open_reader(folder) as reader:
        found = reader.query(read_hold_rows)
        return found if found or reader.query(config_history.read_last_change)[0] else None
    return None


async def import_history(bus: Bus) -> None:
    """Copies the newer history and the signatures from the stores of other workers, which exist after a change of their
    number."""
    folder = bus.cluster.workers.folder
    await asyncio.to_thread(chain_retired_stores, folder)
    known = await bus.store.query(config_history.read_last_change)
    for found in await asyncio.to_thread(_read_other_histories, folder, bus.config, known):
        if found.actions:
            await bus.store.write(partial(config_history.import_changes, found=found))


def chain_retired_stores(data: Path) -> None:
    """Brings the journals of former workers into a hash chain: no worker opens their stores again."""
    for file in (data / RETIRED_FOLDER).glob(f"*/{DATABASE_NAME}"):
        try:
            chain_offline(file.parent)
        except StoreLocked:
            continue  # another worker does it
        except StoreError as error:
            log.warning("the audit log in %s gets no hash chain: %s", file.parent, error)


def _read_other_histories(
    folder: Path, running: Config, known: config_history.ChangeMark
) -> Sequence[config_history.ChangeRecords]:
    """The records of the store that knows the latest change, and the signatures of every store."""
    later = config_history.ChangeRecords()
    signed = []
    for store in [
        *find_stores(folder).values(),
        *(file.parent for file in (folder / RETIRED_FOLDER).glob(f"*/{DATABASE_NAME}")),
    ]:
        if store.resolve() == running.data_folder.resolve():
            continue
        try:
            with open_reader(store) as reader:
                later = max(
                    later, reader.query(config_history.read_changes_since, known), key=lambda changes: changes.newest
                )
                signed.append(reader.query(config_history.read_signatures, running.hash))
        except StoreError as error:
            log.warning("the history in %s cannot be read: %s", store, error)
    return [later, *signed]
