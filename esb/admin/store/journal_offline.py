"""Writes to the journal of a store that no bus has open. Opening the store would also start it: a restored copy would
get its generation, and a jump of the clock would be forgotten."""

import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Final

from esb.engine.store.encryption import key_records
from esb.engine.store.encryption.sealing import SealingConnection, connection_class
from esb.engine.store.journal_chain import OperatorAction, is_chained, log_action
from esb.engine.store.outbox.rows import RowNumbers
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.reader import StoreReader
from esb.engine.store.sqlite import migrations
from esb.engine.store.sqlite.conversion_room import migration_bytes, require_room
from esb.engine.store.sqlite.open_checks import (
    DATABASE_NAME,
    as_store_error,
    check_header,
    connect_read_only,
    find_store_cipher,
    lock_folder,
)
from esb.errors import StoreError

EARLIER_RELEASE: Final = "the store is of an earlier release"


def log_offline(folder: Path, action: OperatorAction, object: str, now: float) -> None:
    """Writes an operator's action to the journal of a stopped bus. Raises StoreError, also for a store of an earlier
    release, which stays as it is.
    """
    commit_offline(folder, lambda transaction: log_action(transaction, action, object), now)


def commit_offline(folder: Path, record: Callable[[Transaction], None], now: float) -> Transaction:
    """Like `log_offline`, for a function that writes the record. Returns the committed transaction."""
    with _connect(folder) as db:
        if migrations.needs_migration(db):
            raise StoreError(EARLIER_RELEASE)
        if isinstance(db, SealingConnection):
            db.cipher = db.indexer  # a new key of the configuration takes effect only after a start
        db.execute("BEGIN IMMEDIATE")
        transaction = Transaction(db, RowNumbers(*migrations.last_row_numbers(db)), now)
        record(transaction)
        transaction.entries.write(db)
        db.execute("COMMIT")
    return transaction


@contextmanager
def open_as_migrated(folder: Path) -> Iterator[StoreReader]:
    """Reads the store of an earlier release as a start would make it. That release can still open it afterwards. Raises
    StoreError."""
    with _connect(folder) as db:
        migrations.migrate_uncommitted(db)
        yield StoreReader(db)


@contextmanager
def _connect(folder: Path) -> Iterator[sqlite3.Connection]:
    file = folder / DATABASE_NAME
    check_header(file)
    cipher, cause = find_store_cipher(folder)
    connect = partial(sqlite3.connect, file, isolation_level=None, factory=connection_class(cipher))
    try:
        with lock_folder(folder), closing(connect()) as db:
            migrations.check_version(db, file)
            key_records.unlock(db, cipher, file, cause)
            yield db
    except sqlite3.Error as error:
        raise as_store_error(error, file) from error


def chain_offline(folder: Path) -> None:
    """Migrates the store of an earlier release, which gives its records their hashes. Raises StoreError."""
    file = folder / DATABASE_NAME
    check_header(file)
    try:
        with closing(connect_read_only(file)) as db:
            if is_chained(db):
                return
        with lock_folder(folder), closing(sqlite3.connect(file, isolation_level=None)) as db:
            migrations.check_version(db, file)
            require_room(folder, migration_bytes(db), "converting the store")
            migrations.migrate(db)
    except sqlite3.Error as error:
        raise as_store_error(error, file) from error
