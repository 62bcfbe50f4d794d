"""Where the stores of one bus are: one in its data folder, or one for each of its workers."""

import fcntl
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from esb.config.durable_write import open_descriptor, try_lock
from esb.engine.store.sqlite.open_checks import DATABASE_NAME


def find_stores(data: Path) -> dict[int, Path]:
    """Every store in a bus's data folder by its worker's number; 0 is one from a run without workers."""
    found = {0: data} if (data / DATABASE_NAME).exists() else {}
    if not (data / "workers").is_dir():
        return found
    for folder in sorted((data / "workers").glob("*")):
        if folder.name.isdigit() and folder.name != "0" and (folder / DATABASE_NAME).exists():
            found[int(folder.name)] = folder
    return found


@contextmanager
def lock_bodies(bodies: Path) -> Iterator[None]:
    """Prevents every process from removing body files in this folder during the block."""
    with open_descriptor(bodies, os.O_RDONLY | os.O_DIRECTORY) as descriptor:
        fcntl.flock(descriptor, fcntl.LOCK_SH)
        yield


def are_bodies_locked(bodies: Path) -> bool:
    """Whether a process, such as a backup, has locked this folder against the removal of body files."""
    with open_descriptor(bodies, os.O_RDONLY | os.O_DIRECTORY) as descriptor:
        return not try_lock(descriptor)
