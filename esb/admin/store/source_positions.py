"""The positions of a source in all stores of a data folder, and its reset."""

import sqlite3
from collections.abc import Iterable
from pathlib import Path

from esb.engine.store.outbox import positions
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.reader import query_each
from esb.engine.store.sqlite import cursor_table
from esb.engine.store.sqlite.locations import find_stores
from esb.engine.store.sqlite.selects import select_value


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
