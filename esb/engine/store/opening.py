"""Opens a store: takes its lock, connects its parts, and closes them in reverse."""

import asyncio
import logging
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from pathlib import Path

from esb.clock import Clock
from esb.config.locations import bus_data_folder
from esb.config.sealed_files import move_misplaced_files
from esb.config.store_key import find_cipher, running_with
from esb.engine.store.backlog import Backlog, BacklogLimits, Limits
from esb.engine.store.outbox.engine_queries import body_file_names
from esb.engine.store.reader import Readers
from esb.engine.store.sqlite.body_files import BodyFiles
from esb.engine.store.sqlite.connection import WritingConnection
from esb.engine.store.sqlite.conversion_room import NO_ROOM
from esb.engine.store.sqlite.disk_reserve import RESERVE_BYTES, DiskReserve
from esb.engine.store.sqlite.inflight_journal import InflightJournal
from esb.engine.store.sqlite.open_checks import (
    DATABASE_NAME,
    check_integrity,
    check_store_keys,
    create_database,
    disk_errors,
    lock_folder,
)
from esb.engine.store.startup import begin_run, mark_clean_end
from esb.engine.store.store import Store, StoreParts
from esb.engine.store.writer import Writer
from esb.errors import StoreCorrupt, StoreError, StoreFull
from esb.message.cipher import Cipher, KeyedCipher

log = logging.getLogger("esb.store")

NEW_STORE_TEXT = "created a new store in %s. If this bus has run before, stop it and bring its data folder back"

START_BYTES = 1_000_000
"""Free space that a start needs, about."""


@asynccontextmanager
async def open_store(
    folder: Path,
    *,
    clock: Clock,
    limits: Limits | None = None,
    node: str = "node",
    durable: bool = True,
    reserve: int | None = None,
    cipher: Cipher | None = None,
) -> AsyncIterator[Store]:
    """Opens the store of this folder for this process alone; creates one where there is none.

    `durable=False` is for tests: nothing is fsynced and no space is reserved. `reserve` is the number of bytes that are
    reserved for a full disk. Without `cipher` it is the one of the folder's configuration. Raises StoreLocked,
    StoreCorrupt, StoreError, SecretMissing, StoreKeyMissing; a file is never replaced.
    """
    reserve_bytes = (RESERVE_BYTES if durable else 0) if reserve is None else reserve
    cipher = cipher or find_cipher(folder)
    cipher = KeyedCipher(cipher.keys) if cipher.is_on else cipher  # its own, because a rotation changes it
    check_store_keys(folder / DATABASE_NAME, cipher)
    async with AsyncExitStack() as stack:
        space = DiskReserve(folder, reserve_bytes)
        stack.enter_context(lock_folder(folder, space.make_room))
        stack.enter_context(running_with(folder, cipher))
        stack.enter_context(running_with(bus_data_folder(folder), cipher))  # for the files that workers share
        is_new = await asyncio.to_thread(create_database, folder, node)
        if is_new and durable:
            _log_new_store(folder)
        with disk_errors(folder):
            move_misplaced_files(folder)
            journal = InflightJournal(folder / "inflight", space.release)
        stack.callback(journal.close)
        connection = WritingConnection(folder / DATABASE_NAME, durable=durable, cipher=cipher)
        stack.push_async_callback(connection.close)
        with _start_errors(folder, space):
            await connection.open()
            start = await connection.run(begin_run, folder, journal, clock, connection.numbers)
            files = await connection.run(body_file_names)
        journal.reset()
        readers = Readers(folder)
        stack.push_async_callback(readers.close)
        await readers.open()
        space.prepare()
        backlog = Backlog(limits or BacklogLimits())
        backlog.reset(start.waiting)
        bodies = BodyFiles(folder / "bodies", connection.numbers.next_body, durable=durable, cipher=cipher)
        bodies.delete_unreferenced(files)
        store = Store(StoreParts(folder, clock, connection, readers, backlog, space, bodies, cipher, journal), start)
        writer = store.writer
        stack.push_async_callback(_close_writer, writer, store, _start_writer(writer))
        if start.check_later:
            stack.push_async_callback(
                _cancel, asyncio.create_task(_check_large_file(folder, writer), name="store check")
            )
        yield store


@contextmanager
def _start_errors(folder: Path, space: DiskReserve) -> Iterator[None]:
    """Names a full disk as the cause of a failed start. SQLite reports it as an I/O error there."""
    try:
        with disk_errors(folder / DATABASE_NAME):
            yield
    except StoreError as error:
        if isinstance(error, StoreCorrupt) or error.code == NO_ROOM or space.free_bytes() >= START_BYTES:
            raise
        raise StoreFull(
            f"the disk of {folder} is full, and the reserve is used up. Free some space and start again"
        ) from error


def _start_writer(writer: Writer) -> asyncio.Task[None]:
    """Starts the writer's task. If it ever fails, nothing is accepted, and health gives the reason."""
    task = asyncio.create_task(writer.run(), name="store writer")

    def ended(done: asyncio.Task[None]) -> None:
        if not done.cancelled() and done.exception() is not None:
            log.critical("the store's writer failed", exc_info=done.exception())
            writer.refusal = writer.refusal or StoreError(f"the store's writer failed: {done.exception()}")

    task.add_done_callback(ended)
    return task


async def _close_writer(writer: Writer, store: Store, running: asyncio.Task[None]) -> None:
    """Records the clean shutdown as the last transaction, and waits until the writer has written all that was
    submitted.
    """
    if not writer.is_closing and writer.refusal is None:
        try:
            await store.write(mark_clean_end)
        except StoreError as error:
            log.error("the shutdown of the store could not be saved: %s", error)
    writer.close()
    await asyncio.wait((running,))


async def _check_large_file(folder: Path, writer: Writer) -> None:
    """Checks a large file while the store is in use, on a reading connection. Accepting stops at the first fault."""
    readers = Readers(folder)
    try:
        await readers.open()
        if finding := await readers.read(check_integrity):
            fault = f"{folder / DATABASE_NAME} is damaged: {finding}. esb has not changed it"
            writer.stop_accepting(StoreCorrupt(fault))
        else:
            log.info("the database check found no damage")
    except StoreError as error:
        log.error("the database could not be checked: %s", error)
    finally:
        await readers.close()


async def _cancel(task: asyncio.Task[None]) -> None:
    task.cancel()
    await asyncio.wait((task,))


def _log_new_store(folder: Path) -> None:
    """Logs that a new store was created, with a hint that a data folder may be missing. The hint is left out for a bus
    that gets workers, because it still has its earlier store.
    """
    data = bus_data_folder(folder)
    is_added = data != folder and (data / DATABASE_NAME).exists()
    text = "created a new store in %s, beside that of the bus" if is_added else NEW_STORE_TEXT
    log.info(text, folder, extra={"event": "store.created"})
