"""The data folder of a bus: its socket, the stores of its workers, and the keys that they need."""

import os
from pathlib import Path

from esb.admin.api.addresses import MAX_SOCKET_PATH_BYTES, SOCKET_NAME
from esb.config.durable_write import fsync_folder, write_whole
from esb.config.locations import bus_data_folder
from esb.engine.store.sqlite.locations import find_stores
from esb.engine.store.sqlite.open_checks import DATABASE_NAME, check_store_keys, find_store_cipher
from esb.errors import StoreError

RETIRED_FOLDER = "retired"
"""The folder in `data` for stores that contain nothing. It may be deleted."""
JOINED_MARK = "workers/joined"
"""The file in `data` that tells workers which began with 0.8 from earlier ones, until they have a record of owners."""


def worker_folder(data: Path, number: int) -> Path:
    """The folder of the store of worker `number`."""
    return data / "workers" / str(number)


def is_only_store(folder: Path) -> bool:
    """Whether the store in this folder is that of a bus which has never run with workers."""
    return not (folder / "workers").exists() and bus_data_folder(folder) == folder


def check_path_length(place: Path) -> None:
    """Raises StoreError for a folder whose path is too long for a socket in it."""
    left = MAX_SOCKET_PATH_BYTES - len(f"/{SOCKET_NAME}")
    if len(os.fsencode(place)) > left:
        reason = f"the path {place} is longer than {left} bytes: no socket can be opened in it"
        raise StoreError(f"{reason}. Set [bus] data to a folder with a shorter path", code="S585")


def read_worker_count(data: Path) -> int:
    """How many workers last ran on these stores; 1 when unknown."""
    file = data / "workers" / "count"
    return int(file.read_text() or 1) if file.exists() else 1


def save_worker_count(data: Path, count: int) -> None:
    """Saves how many workers run from now on."""
    (data / "workers").mkdir(parents=True, exist_ok=True, mode=0o700)
    write_whole(data / "workers" / "count", str(count))
    fsync_folder(data)


def check_bus_keys(stores: Path, data: Path) -> None:
    """Raises StoreKeyMissing when a store in a data folder or a backup needs a key that the bus of `data` lacks."""
    for folder in find_stores(stores).values():
        check_store_keys(folder / DATABASE_NAME, *find_store_cipher(data))
