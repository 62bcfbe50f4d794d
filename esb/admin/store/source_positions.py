"""The positions of a source in all stores of a data folder, its checkpoint in the files beside them, and its reset."""

from __future__ import annotations

import hashlib
import sqlite3
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import TypeVar

from esb.config.sealed_files import read_sealed
from esb.engine.register.matching import REGISTER_OWNER, Register, decode_register
from esb.engine.store.outbox import positions
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.reader import open_database
from esb.engine.store.sqlite import cursor_table, uid_index
from esb.engine.store.sqlite.locations import find_stores
from esb.engine.store.sqlite.selects import select_value

T = TypeVar("T")


def save_reset(transaction: Transaction, source: str, reset: bytes) -> None:
    """Saves a reset in the place of an earlier one. It is a checkpoint of its own, which the source applies when it
    opens, so that no message in progress can overwrite it."""
    cursor_table.save(transaction.db, source, "reset", reset)


def read_reset(db: sqlite3.Connection, source: str) -> bytes | None:
    """The latest reset, also if the source has applied it."""
    return cursor_table.read(db, source, "reset")


def read_all_positions(data: Path, source: str) -> dict[str, int]:
    """The highest position of each partition of a source in all stores, also in those whose worker is away. Raises
    StoreError."""
    return read_highest_positions(find_stores(data).values(), source)


def read_highest_positions(folders: Iterable[Path], source: str) -> dict[str, int]:
    return positions.highest(query_each(folders, lambda db: positions.read_positions(db, source)))


def read_store_ids(data: Path) -> list[str]:
    """The node id of each store. Raises StoreError."""
    return query_each(find_stores(data).values(), lambda db: select_value(db, "SELECT id FROM node"))


def query_each(folders: Iterable[Path], query: Callable[[sqlite3.Connection], T]) -> list[T]:
    """The results of the stores in these folders, without those that are just being created."""
    results: list[T] = []
    for folder in folders:
        with open_database(folder) as db:
            if db.execute("SELECT 1 FROM sqlite_schema WHERE name = 'cursor'").fetchone():
                uid_index.add_stand_ins(db)
                results.append(query(db))
    return results


def read_register(data: Path) -> Register:
    """The register of a stopped bus. Raises StoreError."""
    stores = find_stores(data)
    saved = read_shared_checkpoint(data, REGISTER_OWNER) if stores.keys() - {0} else None
    if saved is None and 0 in stores:
        saved = next(iter(query_each([stores[0]], lambda db: cursor_table.read(db, REGISTER_OWNER))), None)
    return decode_register(saved)


def shared_file(data: Path, name: str, suffix: str) -> Path:
    """The path of a file that all workers use for the object of this name."""
    folder = data / "leases"
    folder.mkdir(parents=True, exist_ok=True, mode=0o700)
    return folder / f"{hashlib.sha256(name.encode()).hexdigest()[:32]}.{suffix}"


def read_shared_checkpoint(data: Path, source: str) -> bytes | None:
    """The checkpoint that the last worker has saved for a source, or None. Raises StoreError without its key."""
    path = shared_file(data, source, "checkpoint")
    return (read_sealed(path) if path.exists() else b"") or None
