"""Backup of a running store, and restore."""

import asyncio
import os
import shutil
import sqlite3
from collections.abc import Iterator
from contextlib import AbstractContextManager, closing, contextmanager, nullcontext
from pathlib import Path

from msgspec import Struct

from esb.config.durable_write import fsync_folder
from esb.config.saved_results import copy_results
from esb.engine.store import restored_copy
from esb.engine.store.outbox import accounting
from esb.engine.store.restored_copy import CopyMark
from esb.engine.store.sqlite import migrations, open_checks
from esb.engine.store.sqlite.body_file import BodyFile
from esb.engine.store.sqlite.machine_needs import require_local_disk
from esb.engine.store.sqlite.open_checks import DATABASE_NAME, connect_read_only, disk_errors, find_store_cipher
from esb.engine.store.store import Store
from esb.errors import BodyDamaged, StoreCorrupt, StoreError

_BODIES = "SELECT file, sha256 FROM body WHERE file IS NOT NULL"
_SHA256_BYTES = 32
_PARTIAL_NAME = f"{DATABASE_NAME}.restored"
STAGING_FOLDER = "restoring"
"""The folder in `data` that a restore fills. It is removed once all stores are in their places."""


class Restored(Struct, frozen=True):
    """The result of a restore: its place, the number of large bodies, and whether its accounting balances."""

    copied: CopyMark
    bodies: int
    balanced: bool


async def back_up_open(store: Store, place: Path) -> None:
    """Writes a consistent copy, bodies included, into a new folder while the bus runs. Raises StoreError."""
    with store.bodies.locked():
        await asyncio.to_thread(back_up, store.folder, place, store.clock.now())


def back_up(folder: Path, place: Path, at: float) -> None:
    """Backs up a store into `place`: its rows as of one moment, then the bodies that they name, and the rows of SQL
    lookups.

    Nothing may delete bodies meanwhile. `place` must not exist; it gets its name only when the copy is whole. Blocks:
    call it in a thread. Raises StoreError.
    """
    with new_backup_folder(place) as part, closing(connect_read_only(folder / DATABASE_NAME)) as source:
        copy_rows(source, part / DATABASE_NAME, at)
        copy_bodies(part / DATABASE_NAME, folder / "bodies", part / "bodies")
        copy_results(folder, part)


@contextmanager
def new_backup_folder(place: Path) -> Iterator[Path]:
    """A folder that gets the name `place` when the block is over, and is removed when it fails. Raises StoreError."""
    part = place.with_name(f"{place.name}.part")
    if place.exists():
        raise StoreError(f"{place} already exists. A backup needs a new folder", code="S562")
    try:
        part.mkdir(parents=True, mode=0o700)
    except OSError as error:
        raise StoreError(f"{part} cannot be created: {error.strerror}", code="S562") from error
    try:
        with disk_errors(place):
            yield part
            part.rename(place)
            fsync_folder(place.parent)
    except StoreError:
        shutil.rmtree(part, ignore_errors=True)
        raise


def restore(place: Path, folder: Path, at: float) -> Restored:
    """Restores a backup, or the whole `data` folder of a stopped bus, into a folder that has no store.

    Its first start pauses everything, because deliveries may repeat. The store gets its name only when it is whole.
    Raises StoreError, StoreLocked and StoreCorrupt. Nothing is replaced.
    """
    if not (place / DATABASE_NAME).exists():
        raise StoreError(f"there is no backup in {place}: {DATABASE_NAME} is missing", code="S560")
    with _locked_source(place), open_checks.lock_folder(folder), disk_errors(folder):
        require_local_disk(folder)
        refuse_store(folder)
        open_checks.check_header(place / DATABASE_NAME)
        partial_file = folder / _PARTIAL_NAME
        _copy_file(place / DATABASE_NAME, partial_file)
        restored = _finish_copy(partial_file, at)
        copy_bodies(partial_file, place / "bodies", folder / "bodies")
        copy_results(place, folder)
        (folder / "inflight").unlink(missing_ok=True)
        _fsync(partial_file)
        partial_file.rename(folder / DATABASE_NAME)
        fsync_folder(folder)
    return restored


def _locked_source(place: Path) -> AbstractContextManager[object]:
    """Makes sure that no running bus uses the folder. A backup has no lock file and may lie in a read-only place."""
    return open_checks.lock_folder(place) if (place / "lock").exists() else nullcontext()


def refuse_store(folder: Path) -> None:
    """Raises StoreError when the folder has a store. The remains of an interrupted restore are no store."""
    existing = [name for name in (DATABASE_NAME, f"{DATABASE_NAME}-wal") if (folder / name).exists()]
    bodies = folder / "bodies"
    if not existing and not (folder / _PARTIAL_NAME).exists() and bodies.exists() and any(bodies.iterdir()):
        existing = ["bodies"]
    if existing:
        raise StoreError(
            f"{folder} has a store already ({', '.join(existing)}). Move {folder} aside first", code="S561"
        )


def _copy_file(file: Path, copy: Path) -> None:
    """Copies the database with its -wal file. Remains of an earlier restore go first: their -wal is another file's."""
    for end in ("", "-wal", "-shm"):
        copy.with_name(f"{copy.name}{end}").unlink(missing_ok=True)
    for end in ("", "-wal"):
        if file.with_name(f"{file.name}{end}").exists():
            shutil.copyfile(file.with_name(f"{file.name}{end}"), copy.with_name(f"{copy.name}{end}"))


def _finish_copy(copy: Path, at: float) -> Restored:
    """Checks the copied rows and marks them as a copy."""
    copy.chmod(0o600)
    with closing(sqlite3.connect(copy, isolation_level=None)) as db:
        migrations.check_version(db, copy)
        if finding := open_checks.check_integrity(db):
            raise StoreCorrupt(f"the backup is damaged: {finding}. Use an earlier one")
        restored_copy.mark_copy(db, at)
        migrations.add_stand_ins(db)
        found = restored_copy.read_copy_mark(db)
        assert found is not None
        balanced = accounting.check_accounting_now(db).balanced
        bodies = db.execute(f"SELECT count(*) FROM ({_BODIES})").fetchone()[0]
        db.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()
    return Restored(found, bodies, balanced)


def copy_rows(source: sqlite3.Connection, copy: Path, at: float) -> None:
    """Copies all rows in one step under one read lock: the copy is of one moment, and writing goes on beside it."""
    with closing(sqlite3.connect(copy, isolation_level=None)) as target:
        source.backup(target, pages=-1)
        target.execute("UPDATE node SET clean = 1")
        restored_copy.mark_copy(target, at)
        target.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()
    copy.chmod(0o600)


def copy_bodies(rows: Path, bodies: Path, place: Path) -> None:
    """Copies the bodies that the rows name, and checks each."""
    place.mkdir(mode=0o700, exist_ok=True)
    cipher, _ = find_store_cipher(place)
    cipher = cipher if cipher.is_on else find_store_cipher(bodies)[0]
    with closing(sqlite3.connect(rows, isolation_level=None)) as db:
        for name, stored in db.execute(_BODIES).fetchall():
            opened = cipher.open(stored)
            digest = opened if opened is not None and len(opened) == _SHA256_BYTES else None
            try:
                BodyFile(bodies, name).copy_to(place, digest)
            except BodyDamaged:
                raise StoreCorrupt(f"{bodies / name} is damaged: it is not the body that was accepted") from None
    fsync_folder(place)
    fsync_folder(place.parent)


def _fsync(file: Path) -> None:
    with file.open("rb") as opened:
        os.fsync(opened.fileno())


def refuse_unfinished_restore(data: Path) -> None:
    """Raises StoreError when a restore was interrupted: some of its stores may be missing."""
    if (data / STAGING_FOLDER).exists():
        raise StoreError(f"a restore into {data} was interrupted. Move {data} aside, and restore again", code="S567")
