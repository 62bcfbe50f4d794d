"""Reads the stores of the other workers. Rows order the messages of one store, and times order those of two."""

import sqlite3
import sys
import weakref
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from esb.config.locations import bus_data_folder
from esb.config.model import Config
from esb.engine.store.encryption.key_records import check_keys, read_keys
from esb.engine.store.encryption.sealing import cipher_of
from esb.engine.store.outbox.ages import Age
from esb.engine.store.sqlite import migrations
from esb.engine.store.sqlite.body_table import folder_of
from esb.engine.store.sqlite.locations import find_stores
from esb.engine.store.sqlite.open_checks import DATABASE_NAME, as_store_error, connect_read_only
from esb.engine.store.sqlite.selects import select_value

_ACCEPTED_AT: Final = "SELECT accepted_at FROM message WHERE id <= ? ORDER BY id DESC LIMIT 1"
_FIRST_AFTER: Final = (
    "SELECT min(id) FROM (SELECT id FROM message WHERE accepted_at > ? ORDER BY accepted_at LIMIT 500)"
)
"""A message with a slow plan gets its row after later ones."""


class OtherStore:
    """Reads the store of another worker. Its connection lasts as long as this object, because a repair asks for each of
    its rows.
    """

    def __init__(self, folder: Path) -> None:
        self._file = folder / DATABASE_NAME
        self._db: sqlite3.Connection | None = None

    @contextmanager
    def reading(self) -> Iterator[sqlite3.Connection]:
        """Yields a read-only connection to the store, which is opened on first use. Raises StoreError."""
        try:
            db = self._db = self._db or self._connect()
            yield db
            check_keys(read_keys(db), cipher_of(db), self._file)  # values under a newer key were not found
        except sqlite3.Error as error:
            raise as_store_error(error, self._file) from error

    def _connect(self) -> sqlite3.Connection:
        db = connect_read_only(self._file)
        try:
            migrations.check_version(db, self._file)
            migrations.add_stand_ins(db)
        except BaseException:
            db.close()
            raise
        weakref.finalize(self, db.close)
        return db


def list_other_stores(db: sqlite3.Connection, config: Config) -> list[OtherStore]:
    """Returns the stores of the bus beside that of this connection."""
    folders = [folder.resolve() for folder in find_stores(bus_data_folder(config.data_folder)).values()]
    if len(folders) < 2:
        return []
    own = folder_of(db).resolve()
    return [OtherStore(folder) for folder in folders if folder != own]


def read_time(db: sqlite3.Connection, row: int) -> float:
    """Returns when the message in this row came in, or an earlier time if it is pruned."""
    return select_value(db, _ACCEPTED_AT, (row,)) or 0.0


def find_age(db: sqlite3.Connection, at: float) -> Age | None:
    """Returns the age (the place in the order of arrival) that a message of this time would have in this store, or None
    if it would be the newest.
    """
    first = select_value(db, _FIRST_AFTER, (at,))
    return None if first is None else (first - 1, sys.maxsize, sys.maxsize)
