"""Backup and restore of the stores of all workers of one bus, copied as of one moment."""

import asyncio
import logging
import shutil
import sqlite3
from collections.abc import Iterable, Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from esb.admin.operation.backup import BackedUp, make_backup
from esb.admin.store.backup import (
    STAGING_FOLDER,
    Restored,
    copy_bodies,
    copy_rows,
    new_backup_folder,
    refuse_store,
    restore,
)
from esb.admin.store.data_folder import JOINED_MARK, read_worker_count, save_worker_count
from esb.clock import SystemClock
from esb.config.durable_write import fsync_folder, write_whole
from esb.config.saved_results import copy_results
from esb.engine.store.restored_copy import CopyMark
from esb.engine.store.sqlite import open_checks
from esb.engine.store.sqlite.locations import find_stores, lock_bodies
from esb.engine.store.sqlite.open_checks import DATABASE_NAME, connect_read_only, disk_errors
from esb.errors import StoreError

LOCK_TIMEOUT_S = 10.0
"""Seconds to wait for a worker that is writing to its store."""
_CHECKPOINTS = "*.checkpoint"

log = logging.getLogger("esb.admin")


def back_up_all(data: Path, destination: Path, at: float) -> None:
    """Copies every store under `data`, the number of workers, and the checkpoints of their sources into `destination`,
    which is created as `back_up` does. A running bus is not interrupted. Blocks: call it in a thread. Raises
    StoreError."""
    with new_backup_folder(destination) as part, ExitStack() as stack:
        folders = find_stores(data)
        for folder in folders.values():
            stack.enter_context(lock_bodies(folder / "bodies"))
        _copy_ownership(data, part)
        copy_results(data, part)
        for number, source in _open_snapshots(data, folders, part, stack).items():
            copy = part / folders[number].relative_to(data)
            copy.mkdir(parents=True, exist_ok=True, mode=0o700)
            copy_rows(source, copy / DATABASE_NAME, at)
            source.close()
        for folder in folders.values():
            copy = part / folder.relative_to(data)
            copy_bodies(copy / DATABASE_NAME, folder / "bodies", copy / "bodies")


def _open_snapshots(
    data: Path, folders: Mapping[int, Path], part: Path, stack: ExitStack
) -> Mapping[int, sqlite3.Connection]:
    """Opens a read transaction on every store while none is written, so that a delivery which one worker passed to
    another is in exactly one of the copies. A source's checkpoint is written after the message that it counts, and is
    copied before a later one can be written."""
    with _writes_blocked(folders.values()):
        sources = {number: connect_read_only(folder / DATABASE_NAME) for number, folder in folders.items()}
        for source in sources.values():
            stack.callback(source.close)
            source.execute("BEGIN")
            source.execute("SELECT id FROM node").fetchone()
        _copy_checkpoints(data, part)
    return sources


@contextmanager
def _writes_blocked(folders: Iterable[Path]) -> Iterator[None]:
    """Blocks writes to these stores while the block runs, by holding their write locks for a moment. The block writes
    nothing: older versions of SQLite support one writing program only."""
    with ExitStack() as stack:
        for folder in folders:
            db = stack.enter_context(
                closing(sqlite3.connect(folder / DATABASE_NAME, isolation_level=None, timeout=LOCK_TIMEOUT_S))
            )
            db.execute("BEGIN IMMEDIATE")
        yield


def _copy_ownership(data: Path, destination: Path) -> None:
    """Copies the facts that decide which worker owns a message. The record of owners is among the checkpoints."""
    save_worker_count(destination, read_worker_count(data))
    if (data / JOINED_MARK).exists():
        write_whole(destination / JOINED_MARK, "")


def _copy_checkpoints(data: Path, destination: Path) -> None:
    (destination / "leases").mkdir(exist_ok=True, mode=0o700)
    for checkpoint in (data / "leases").glob(_CHECKPOINTS):
        shutil.copyfile(checkpoint, destination / "leases" / checkpoint.name)


def restore_all(backup: Path, data: Path, at: float) -> Restored:
    """Restores a backup of several workers, as `restore` does. Raises the same errors."""
    folders = find_stores(backup)
    if (data / "workers").exists():
        raise StoreError(f"{data} has stores of workers already. Move {data} aside first", code="S561")
    with open_checks.lock_folder(data), disk_errors(data):
        refuse_store(data)
        staging = data / STAGING_FOLDER
        shutil.rmtree(staging, ignore_errors=True)
        restored = [restore(folder, staging / folder.relative_to(backup), at) for folder in folders.values()]
        _copy_ownership(backup, staging)
        _copy_checkpoints(backup, staging)
        copy_results(backup, data)
        _move_stores(staging, data)
    copies = [item.copied for item in restored]
    copied = CopyMark(
        copies[0].taken,
        sum(item.deliveries for item in copies),
        sum(item.messages for item in copies),
        sum(item.counters for item in copies),
    )
    return Restored(copied, sum(item.bodies for item in restored), all(item.balanced for item in restored))


def _move_stores(staging: Path, data: Path) -> None:
    """Moves all stores to their places, one after the other, and removes the staging folder last."""
    shutil.rmtree(data / "leases", ignore_errors=True)
    for name in ("leases", "workers", "bodies", DATABASE_NAME):
        if (staging / name).exists():
            (staging / name).rename(data / name)
    fsync_folder(data)
    shutil.rmtree(staging)
    fsync_folder(data)


async def back_up_workers(data: Path, request: Mapping[str, Any]) -> BackedUp:
    """Copies the stores of all workers under `data` as of one moment. Raises BadRequest, StoreError."""
    copy = partial(back_up_all, data, at=SystemClock().now())
    backed_up = await make_backup(data, request, lambda place: asyncio.to_thread(copy, place))
    folder = backed_up["backup"]
    log.info("%s has backed up the stores of all workers to %s", request.get("actor") or "somebody", folder)
    return backed_up
