"""Reads the record of which worker's store owns each route, and derives it for data folders that have none."""

from collections.abc import Callable
from pathlib import Path

import msgspec

from esb.admin.store.data_folder import JOINED_MARK, read_worker_count
from esb.config.locations import bus_data_folder
from esb.config.model import Config
from esb.engine.register.naming import read_known
from esb.engine.register.owners import OWNERS_NAME, Owners
from esb.engine.register.placing import derive_from_hashes, derive_from_single_store
from esb.engine.store.shared_checkpoints import read_shared_checkpoint
from esb.engine.store.sqlite.locations import find_stores

LoadLast = Callable[[], Config | None]
"""Loads the configuration that ran last; None if it is unknown or the present one."""


def read_saved_owners(data: Path) -> Owners | None:
    """Reads the saved record of which worker's store owns each route. Raises StoreError without its encryption key."""
    saved = read_shared_checkpoint(data, OWNERS_NAME)
    return None if saved is None else msgspec.json.decode(saved, type=Owners)


def read_owners(config: Config, load_last: LoadLast = lambda: None) -> Owners:
    """Returns which worker's store held each route when the bus last ran. Raises StoreError."""
    data = bus_data_folder(config.data_folder)
    stores = find_stores(data)
    if not stores:
        return Owners()
    if stores.keys() == {0}:  # a record can only be from a start that ended before any worker ran
        return derive_from_single_store([load_last() or config, config], read_known(config).routes)
    saved = read_saved_owners(data)
    if saved is not None:
        return saved
    return derive_from_hashes(load_last() or config, read_worker_count(data), has_mark=(data / JOINED_MARK).exists())
