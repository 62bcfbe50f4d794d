"""Keeps backups on the disk of the store from taking the room that the bus needs. All functions block."""

import logging
import shutil
import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Final

from esb.config.dated_backups import delete_backup, list_dated
from esb.engine.store.sqlite.disk_reserve import RESERVE_BYTES
from esb.engine.store.sqlite.locations import find_stores
from esb.engine.store.sqlite.open_checks import DATABASE_NAME, check_integrity, connect_read_only
from esb.engine.store.sqlite.selects import select_value
from esb.errors import StoreCorrupt, StoreError

log = logging.getLogger("esb.admin")

MIN_FREE_BYTES: Final = RESERVE_BYTES // 2
"""With this much room a bus accepts messages again after a full disk."""

_COPIED_BYTES: Final = """SELECT page_count * page_size + (SELECT total(size) FROM body WHERE file IS NOT NULL)
FROM pragma_page_count, pragma_page_size"""


def make_room(data: Path, place: Path, *, is_dated: bool) -> list[Path]:
    """Makes sure that the bus can go on beside a backup at `place`. For a dated one it deletes the oldest backups
    until the store could also double, and returns them. Raises StoreError, before it deletes any, if it cannot fit."""
    parent = next(folder for folder in place.parents if folder.exists())
    if parent.stat().st_dev != data.stat().st_dev:
        return []
    size = sum(map(_measure_store, find_stores(data).values()))
    wanted = 2 * size + RESERVE_BYTES
    free = shutil.disk_usage(data).free
    if free >= wanted:
        return []
    deleted = []
    spare = _list_spare(parent) if is_dated and parent == place.parent else []
    while spare and free < wanted:
        deleted.append(spare.pop(0))
        free += measure_backup(deleted[-1])
    _require_room(data, size, free)
    for old in deleted:
        delete_backup(old)
        log.warning("the backup %s was deleted early, because the disk of the store is short of room", old)
    _require_room(data, size, shutil.disk_usage(data).free)  # a snapshot or a hard link keeps the space
    return deleted


def _require_room(data: Path, size: int, free: int) -> None:
    missing = size + MIN_FREE_BYTES - free
    if missing > 0:
        hint = f"Free {missing // 1_000_000 + 1} MB, or back up to another disk"
        raise StoreError(f"the backup would take the room that the bus needs in {data}. {hint}", code="S562")


def _list_spare(folder: Path) -> list[Path]:
    """The dated backups before the last good one, the oldest first."""
    backups = list_dated(folder)
    while backups:
        if not _find_damage(backups.pop()):
            break
    return backups


def require_sound(place: Path) -> None:
    """Checks a new backup.

    If it is damaged, deletes it so that it displaces no good backup, and raises StoreCorrupt.
    """
    if damage := _find_damage(place):
        delete_backup(place)
        raise StoreCorrupt(f"the copy of the store is damaged ({damage}), so the earlier backups stay")


def _find_damage(place: Path) -> str:
    """The first fault of the databases in a backup; "" for a sound one."""
    folders = find_stores(place).values()
    for folder in folders:
        address = f"{(folder / DATABASE_NAME).absolute().as_uri()}?immutable=1"  # leaves no -wal file
        with closing(sqlite3.connect(address, uri=True)) as db:
            if damage := check_integrity(db):
                return damage
    return "" if folders else f"{DATABASE_NAME} is missing"


def _measure_store(folder: Path) -> int:
    with closing(connect_read_only(folder / DATABASE_NAME)) as db:
        return int(select_value(db, _COPIED_BYTES))


def measure_backup(place: Path) -> int:
    """Returns the total size of a backup's files in bytes."""
    return sum(item.stat().st_size for item in place.rglob("*") if item.is_file())
