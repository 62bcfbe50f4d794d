"""Remembers the mounts of folders over a restart."""

import asyncio
import os
import sqlite3
import threading
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

from msgspec import Struct

from esb.clock import Clock
from esb.config.locations import bus_data_folder
from esb.engine.mounts.mount_table import Mount
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.reader import open_database
from esb.engine.store.sqlite.locations import find_stores
from esb.engine.store.store import Store
from esb.errors import StoreError


class FolderMount(Struct, frozen=True):
    """The mount on which a component has seen a folder, and when. It is a row of the table `folder_mount`."""

    component: str
    folder: Path
    mount: Mount
    at: float


class KnownMounts:
    """Remembers the last mount of each folder, by component, in memory and in the store. Any thread may call the
    methods that are not async.
    """

    def __init__(self, store: Store, clock: Clock) -> None:
        self._store = store
        self._clock = clock
        self._lock = threading.Lock()
        self._by_folder: dict[Path, dict[str, FolderMount]] = {}
        self._unsaved: set[FolderMount] = set()

    async def load(self) -> None:
        """Loads the saved mounts from the stores of all workers, because after a restart another worker may run a
        source.
        """
        rows = await self._store.read(_read_rows)
        stores = find_stores(bus_data_folder(self._store.folder))
        for folder in set(stores.values()) - {self._store.folder}:
            with suppress(StoreError):  # its own worker reports it
                rows += await asyncio.to_thread(_read_store, folder)
        for row in sorted(rows, key=lambda item: item.at):
            self._by_folder.setdefault(row.folder, {})[row.component] = row

    def find(self, component: str, folder: Path) -> Mount | None:
        """The last mount of exactly this folder. A new or renamed component gets the one that another has seen."""
        with self._lock:
            rows = self._by_folder.get(folder)
            if not rows:
                return None
            newest = max(rows.values(), key=lambda item: item.at)
            return rows.get(component, newest).mount

    def list_folders(self, component: str) -> list[Path]:
        """The folders for which the component has noted a mount."""
        with self._lock:
            return [folder for folder, rows in self._by_folder.items() if component in rows]

    def note(self, component: str, folder: Path, mount: Mount) -> bool:
        """Remembers a mount, and returns whether it is new. `save` commits it."""
        with self._lock:
            rows = self._by_folder.setdefault(folder, {})
            if component in rows and rows[component].mount == mount:
                return False
            if component in rows:
                self._unsaved.discard(rows[component])
            rows[component] = FolderMount(component, folder, mount, at=self._clock.now())
            self._unsaved.add(rows[component])
            return True

    async def save(self) -> None:
        """Commits the new mounts. Raises StoreError; the next call tries them again."""
        with self._lock:
            rows = list(self._unsaved)
        if rows:
            await self._store.write(partial(_save_rows, rows=rows))
            with self._lock:
                self._unsaved.difference_update(rows)


def _read_store(folder: Path) -> list[FolderMount]:
    with open_database(folder) as db:
        return _read_rows(db)


def _read_rows(db: sqlite3.Connection) -> list[FolderMount]:
    rows = db.execute("SELECT component, folder, mount_point, file_system, at FROM folder_mount")
    return [
        FolderMount(component, Path(os.fsdecode(folder)), Mount(Path(os.fsdecode(point)), kind), at)
        for component, folder, point, kind, at in rows
    ]


def _save_rows(transaction: Transaction, rows: Sequence[FolderMount]) -> None:
    transaction.db.executemany(
        "INSERT OR REPLACE INTO folder_mount (component, folder, mount_point, file_system, at) VALUES (?, ?, ?, ?, ?)",
        [(row.component, bytes(row.folder), bytes(row.mount.point), row.mount.kind, row.at) for row in rows],
    )
