"""Where the stores of one bus are: one in its data folder, or one for each of its workers."""

from __future__ import annotations

import fcntl
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from esb.engine.store.sqlite.open_checks import (
    DATABASE_NAME,
    check_store_keys,
    find_store_cipher,
)
from esb.errors import StoreError

SOCKET_NAME = "admin.sock"
MAX_SOCKET_PATH_BYTES = 107
"""Longest path of a socket, in bytes (Linux)."""

RETIRED_FOLDER = "retired"
"""The folder in `data` for stores that contain nothing. It may be deleted."""


def worker_folder(data: Path, number: int) -> Path:
    """The folder of the store of worker `number`."""
    return data / "workers" / str(number)


def find_stores(data: Path) -> dict[int, Path]:
    """Every store in a bus's data folder by its worker's number; 0 is one from a run without workers."""
    found = {0: data} if (data / DATABASE_NAME).exists() else {}
    for folder in sorted((data / "workers").glob("*")) if (data / "workers").is_dir() else []:
        if folder.name.isdigit() and folder.name != "0" and (folder / DATABASE_NAME).exists():
            found[int(folder.name)] = folder
    return found


def is_only_store(folder: Path) -> bool:
    """Whether the store in this folder is that of a bus which has never run with workers."""
    return not (folder / "workers").exists() and not (folder.name.isdigit() and folder.parent.name == "workers")


def check_path_length(place: Path) -> None:
    """Raises StoreError for a folder whose path is too long for a socket in it."""
    left = MAX_SOCKET_PATH_BYTES - len(f"/{SOCKET_NAME}")
    if len(os.fsencode(place)) > left:
        reason = f"the path {place} is longer than {left} bytes: no socket can be opened in it"
        raise StoreError(f"{reason}; set [bus] data to a folder with a shorter path", code="S585")


def read_worker_count(data: Path) -> int:
    """How many workers last ran on these stores; 1 when unknown. The owner of a key depends on it."""
    file = data / "workers" / "count"
    return int(file.read_text() or 1) if file.exists() else 1


def save_worker_count(data: Path, count: int) -> None:
    """Saves how many workers run from now on."""
    new_file = data / "workers" / ".count"
    new_file.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
    new_file.write_text(str(count))
    new_file.rename(new_file.with_name("count"))


@contextmanager
def lock_bodies(bodies: Path) -> Iterator[None]:
    """Prevents every process from removing body files in this folder during the block."""
    descriptor = os.open(bodies, os.O_RDONLY | os.O_DIRECTORY)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_SH)
        yield
    finally:
        os.close(descriptor)


def are_bodies_locked(bodies: Path) -> bool:
    """Whether a process is copying this folder."""
    descriptor = os.open(bodies, os.O_RDONLY | os.O_DIRECTORY)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    finally:
        os.close(descriptor)
    return False


def check_bus_keys(stores: Path, data: Path) -> None:
    """Raises StoreKeyMissing when a store in a data folder or a backup needs a key that the bus of `data` lacks."""
    for folder in find_stores(stores).values():
        check_store_keys(folder / DATABASE_NAME, *find_store_cipher(data))
