"""Brings all rows and files of a store to the current key while the bus runs.

The order: rows, files, a search for values that were missed, and the removal of old bytes from the database's files.
Only then are the earlier keys forgotten. Each part can be repeated, so that a kill costs time and nothing else.
"""

import asyncio
import logging
import sqlite3
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Final

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from esb.admin.store.purge import empty_wal, purge_database, require_room_to_rewrite
from esb.config.sealed_files import convert_sealed_files
from esb.engine.store.encryption import key_records
from esb.engine.store.encryption.columns import SEALED
from esb.engine.store.encryption.key_records import NO_KEY, StoreKeys
from esb.engine.store.encryption.resealing import RowKey, Table, key_prefix
from esb.engine.store.encryption.sealing import SealingConnection
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.reader import Readers
from esb.engine.store.sqlite.conversion_room import require_room, used_bytes
from esb.engine.store.sqlite.open_checks import PAGE_BYTES, WAL_PAGES
from esb.engine.store.sqlite.selects import select_value
from esb.engine.store.store import Store
from esb.errors import EsbError, StoreError, describe

TABLES: Final = tuple(name for name in SEALED if name != "conversion")

log = logging.getLogger("esb.store")

RETRY_DELAY_S: Final = 30.0
SCAN_TIMEOUT_S: Final = 3600.0
WAL_BYTES: Final = 2 * WAL_PAGES * PAGE_BYTES
"""The WAL before a checkpoint, and one more chunk of rows."""
ROW_GROWTH_BYTES: Final = 150
"""The space that a row gains by its encryption, with the pages that are split for it."""


class ConversionPosition(Struct, frozen=True):
    """The progress of encrypting a store's rows with its current key.

    It has the tables that are `finished`, and in the next one the primary key of the last row that is done. Rows behind
    `last` were written with the current encryption key.
    """

    finished: tuple[str, ...] = ()
    after: RowKey | None = None
    last: RowKey | None = None
    rows: int = 0
    total: int = 0

    @property
    def table(self) -> str | None:
        """The table that is converted next, or None when all are finished."""
        return next((name for name in TABLES if name not in self.finished), None)


def read_position(db: sqlite3.Connection) -> ConversionPosition:
    found = select_value(db, "SELECT position FROM conversion")
    return ConversionPosition() if found is None else msgspec.msgpack.decode(found, type=ConversionPosition)


def save_position(db: sqlite3.Connection, position: ConversionPosition) -> None:
    db.execute("INSERT OR REPLACE INTO conversion (id, position) VALUES (1, ?)", (msgspec.msgpack.encode(position),))


def convert_chunk(db: sqlite3.Connection) -> ConversionPosition:
    """Encrypts the next rows with the current key, and saves the position behind them, in the open transaction."""
    at = read_position(db)
    if at.table is None:
        return at
    table = Table(db, at.table)
    last = at.last or table.last_key()
    keys = [] if last is None else table.convert_next(at.after, last)
    if keys:
        at = replace(at, after=keys[-1], last=last, rows=at.rows + len(keys))
    else:
        at = ConversionPosition((*at.finished, table.name), rows=at.rows, total=at.total)
    save_position(db, at)
    return at


def count_rows(db: sqlite3.Connection) -> int:
    """The rows of all tables that have sealed columns."""
    return sum(db.execute(f"SELECT count(*) FROM {name}").fetchone()[0] for name in TABLES)


def find_unconverted(db: sqlite3.Connection, key_ids: Sequence[str]) -> list[str]:
    """The tables in which a value has one of these keys."""
    found = []
    for name in TABLES:
        marks = [
            f"instr(CAST(substr({column}, 1, 300) AS BLOB), x'{prefix.hex()}')"
            for column in Table(db, name).sealed
            for key_id in key_ids
            for prefix in (key_prefix(key_id, str).encode(), key_prefix(key_id, bytes))
        ]
        if marks and db.execute(f"SELECT 1 FROM {name} WHERE {' OR '.join(marks)} LIMIT 1").fetchone():
            found.append(name)
    return found


class Conversion:
    """Encrypts all rows and files of one store with its current key, while the bus runs.

    `activity` says what is done after the rows, and `error` why the last attempt has failed.
    """

    def __init__(self, store: Store) -> None:
        self.activity = ""
        self.error = ""
        self._store = store
        self._writer = store.writer
        self._bodies = store.bodies
        self._folder = store.folder

    @property
    def is_pending(self) -> bool:
        return bool(self._store.keys.earlier)

    async def run(self) -> None:
        """Converts, and after an error tries again. Returns when all has the current key."""
        while self.is_pending:
            try:
                await self.run_once()
            except (EsbError, OSError, sqlite3.Error) as error:
                if describe(error) != self.error:
                    log.warning("the encryption of the store is interrupted, and is tried again: %s", describe(error))
                self.error = describe(error)
                await asyncio.sleep(RETRY_DELAY_S)

    async def run_once(self) -> None:
        """Continues the conversion to its end. Raises StoreError."""
        if not self.is_pending:
            return
        self.activity = ""
        await self._require_room()
        log.info("converting the store to the key %s while the bus runs", self._store.keys.current)
        await self._convert_rows()
        await self._convert_files()
        await self._check_rows()
        self.activity = "removing the old bytes"
        await self._writer.run_outside_transaction(
            partial(_remove_old_bytes, folder=self._folder, keys=self._store.keys)
        )
        await self._writer.enqueue_transaction(lambda transaction: key_records.forget_earlier(transaction.db))
        await self._writer.run_outside_transaction(_end_conversion)
        self._store.keys, self.activity, self.error = StoreKeys(self._store.keys.current), "", ""
        log.info("the store is encrypted with the key %s, and needs no other", self._store.keys.current)

    async def _require_room(self) -> None:
        """Raises StoreError if the disk lacks the room for the conversion.

        Each file is copied once. With the first key the rows grow, and the database is rewritten.
        """
        work = "encrypting the store"
        needed = WAL_BYTES + await asyncio.to_thread(self._bodies.largest_unconverted_bytes)
        if NO_KEY not in self._store.keys.earlier:
            require_room(self._folder, needed, work)
            return
        at = await self._scan(read_position)
        growth = ROW_GROWTH_BYTES * (max(0, at.total - at.rows) if at.total else await self._scan(count_rows))
        require_room_to_rewrite(self._folder, await self._scan(used_bytes) + growth, work, needed + growth)

    async def _convert_rows(self) -> None:
        await self._writer.run_outside_transaction(lambda db: db.execute("PRAGMA secure_delete = ON").fetchall())
        if not (await self._scan(read_position)).total:
            await self._writer.enqueue_transaction(partial(_restart, total=await self._scan(count_rows)))
        while (await self._writer.enqueue_transaction(_convert_chunk)).table is not None:
            self.error = ""

    async def _convert_files(self) -> None:
        self.activity = "waiting for large bodies that are being received"
        await self._bodies.wait_for_writes()  # they may have begun with the earlier key
        self.activity = "looking for files"
        jobs = [partial(self._bodies.convert, name) for name in await asyncio.to_thread(self._bodies.unconverted)]
        jobs.append(partial(convert_sealed_files, self._folder, self._store.cipher))
        for done, job in enumerate(jobs):
            self.activity = f"{done} of {len(jobs)} files"
            await _run_to_its_end(job)

    async def _check_rows(self) -> None:
        """Raises StoreError and restarts the conversion if a value still has an earlier key. That value would be lost
        when the key is forgotten.
        """
        self.activity = "checking the rows"
        earlier = [name for name in self._store.keys.earlier if name != NO_KEY]
        if tables := await self._scan(partial(find_unconverted, key_ids=earlier)):
            await self._writer.enqueue_transaction(partial(_restart, total=0))
            raise StoreError(f"values in {', '.join(tables)} still have an earlier key")

    async def _scan[T](self, query: Callable[[sqlite3.Connection], T]) -> T:
        """Reads on a connection of its own, so that lanes and operators do not wait."""
        readers = Readers(self._folder)
        try:
            await readers.open()
            return await readers.query(query, seconds=SCAN_TIMEOUT_S)
        finally:
            await readers.close()


async def _run_to_its_end(job: Callable[[], None]) -> None:
    """Runs a job in a thread, and waits for its end even when cancelled. The thread must not write when the store is
    closed.
    """
    running = asyncio.ensure_future(asyncio.to_thread(job))
    try:
        await asyncio.shield(running)
    except asyncio.CancelledError:
        await asyncio.gather(running, return_exceptions=True)
        raise


def _convert_chunk(transaction: Transaction) -> ConversionPosition:
    return convert_chunk(transaction.db)


def _restart(transaction: Transaction, total: int) -> None:
    save_position(transaction.db, ConversionPosition(total=total))


def _remove_old_bytes(db: sqlite3.Connection, folder: Path, keys: StoreKeys) -> None:
    """Removes plain or outdated bytes from the database's files. After the first key the database is rewritten, because
    only a new file is certain to have no plain bytes. Senders wait for a rewrite, so a rotation only empties the WAL.
    """
    if NO_KEY in keys.earlier:
        purge_database(db, folder)
    else:
        empty_wal(db)


def _end_conversion(db: sqlite3.Connection) -> None:
    assert isinstance(db, SealingConnection)
    db.is_converting = False
    db.execute("PRAGMA secure_delete = FAST").fetchall()


def describe_progress(db: sqlite3.Connection, activity: str = "") -> str:
    """How far the conversion has come; "" when there is none."""
    keys = key_records.read_keys(db)
    if not keys.earlier:
        return ""
    at = read_position(db)
    total = at.rows if at.table is None else max(at.total, at.rows + 1)
    rows = f"{100 * at.rows // total}% ({at.rows} of {total} rows)" if at.total and total else "0%"
    text = f"converting to the key {keys.current}: {rows}{f', {activity}' if activity else ''}"
    needed = [name for name in keys.earlier if name != NO_KEY]
    return f"{text}. Keep the key {' and the key '.join(needed)} until it is done" if needed else text
