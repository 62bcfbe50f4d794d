"""The one connection that writes, in its own thread. It is opened again when it has failed."""

import asyncio
import logging
import sqlite3
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import aiosqlite

from esb.config.store_key import find_cipher
from esb.engine.store.encryption import key_records
from esb.engine.store.encryption.sealing import connection_class
from esb.engine.store.outbox.rows import RowNumbers
from esb.engine.store.sqlite import migrations
from esb.engine.store.sqlite.conversion_room import migration_bytes, require_room
from esb.engine.store.sqlite.file_lock import FileLock
from esb.engine.store.sqlite.open_checks import as_store_error, check_header, check_integrity, configure, read_only_uri
from esb.message.cipher import NO_CIPHER, Cipher

log = logging.getLogger("esb.store")

RECOVERY_TIMEOUT_S = 5.0
"""Seconds that opening waits for a reader that recovers the file after an unclean end; that takes a moment."""


async def run_in_thread[T](connection: aiosqlite.Connection, call: Callable[..., T], *arguments: Any) -> T:
    """Runs a plain function on the raw connection, in its thread: one thread switch, not one for each statement.

    Waits for the end of the function also when the caller is cancelled, so that nothing is left half done. aiosqlite
    has no public way to run a function, so pyproject.toml bounds its version.
    """
    execute: Callable[..., Awaitable[Any]] = connection._execute
    try:
        made: T = await execute(call, connection._conn, *arguments)
    except asyncio.CancelledError:
        while True:
            with suppress(asyncio.CancelledError):
                with suppress(ValueError):  # the connection is being closed, which waits for the function
                    await execute(int)  # A no-op behind the call: when it returns, the call has ended.
                break
        raise
    return made


async def _connect(file: Path | str, **options: Any) -> aiosqlite.Connection:
    """Opens an aiosqlite connection. Unlike `aiosqlite.connect`, it does not leave the file open when its caller is
    cancelled.
    """
    opening = asyncio.ensure_future(aiosqlite.connect(file, **options))
    try:
        return await asyncio.shield(opening)
    except asyncio.CancelledError:
        with suppress(sqlite3.Error):
            await (await opening).close()
        raise


class WritingConnection:
    """The writing connection. It keeps the file locked from `open` to `close`, also when `reopen` fails."""

    def __init__(self, file: Path, *, durable: bool, cipher: Cipher = NO_CIPHER) -> None:
        self._file = file
        self._cipher = cipher
        self._durable = durable
        self._lock = FileLock(file)
        self._open: aiosqlite.Connection | None = None
        self._numbers: RowNumbers | None = None

    async def open(self) -> None:
        """Opens the file, checks its version and migrates it. Raises StoreCorrupt, StoreError."""
        check_header(self._file)
        connection = await _connect(
            self._file,
            isolation_level=None,
            timeout=RECOVERY_TIMEOUT_S,
            cached_statements=256,
            factory=connection_class(self._cipher),
        )
        try:
            await run_in_thread(connection, self._prepare)
            self._lock.acquire()
        except BaseException as error:
            await connection.close()
            if isinstance(error, sqlite3.Error):
                raise as_store_error(error, self._file) from error
            raise
        self._open = connection

    def _prepare(self, db: sqlite3.Connection) -> None:
        """Checks the version and the keys of a new connection, configures it, and migrates the store if needed."""
        migrations.check_version(db, self._file)
        key_records.check_keys(key_records.read_keys(db), self._cipher, self._file)
        configure(db, durable=self._durable)
        if migrations.needs_migration(db):
            require_room(self._file.parent, migration_bytes(db), "converting the store")
            log.warning("%s is converted for this version of esb. Older versions cannot open it afterwards", self._file)
            migrations.migrate(db, self._cipher)
            log.info("the store is converted")
        if self._numbers is not None:  # opened again, perhaps after the commit of a rotation has failed
            key_records.follow_store(db, self._cipher)
        key_records.unlock(db, self._cipher, self._file)
        if self._numbers is None:
            self._numbers = RowNumbers(*migrations.last_row_numbers(db))
        db.execute("PRAGMA busy_timeout = 0")

    @property
    def numbers(self) -> RowNumbers:
        """Gives out row numbers, from the first opening for as long as the store lives."""
        assert self._numbers is not None
        return self._numbers

    async def run[T](self, call: Callable[..., T], *arguments: Any) -> T:
        """Runs a function on the raw connection, in its thread."""
        if self._open is None:
            raise sqlite3.ProgrammingError("the store's connection is closed")
        return await run_in_thread(self._open, call, *arguments)

    async def reopen(self) -> None:
        """Opens a new connection, then copies the WAL into the file and fsyncs it, so that every row it reads is on
        disk.

        Raises the errors of `open`, and sqlite3.Error.
        """
        await self._disconnect()
        await self.open()
        await self.run(_checkpoint_file)

    async def close(self) -> None:
        """Closes the connection and ends its thread."""
        with self._lock.releasing():
            await self._disconnect()

    async def _disconnect(self) -> None:
        connection, self._open = self._open, None
        if connection is not None:
            await connection.close()


def _checkpoint_file(db: sqlite3.Connection) -> None:
    blocked, pages, copied = db.execute("PRAGMA wal_checkpoint(FULL)").fetchone()
    if blocked or pages != copied:
        raise sqlite3.OperationalError("the -wal file cannot be copied into the store's file")
    if found := check_integrity(db):
        raise sqlite3.DatabaseError(found)


async def open_read_only(file: Path) -> aiosqlite.Connection:
    """Opens a connection that cannot write. It waits a little for another process that recovers the file."""
    cipher = find_cipher(file.parent)
    connection = await _connect(
        read_only_uri(file), uri=True, isolation_level=None, timeout=5.0, factory=connection_class(cipher)
    )
    try:
        await connection.execute("PRAGMA query_only = 1")
        if cipher.is_on:
            await run_in_thread(connection, key_records.unlock, cipher, file)
    except BaseException:
        await connection.close()  # its thread would keep the process alive
        raise
    return connection
