"""The free disk space that a conversion of the store needs, and the check before it begins."""

import math
import shutil
import sqlite3
from pathlib import Path
from typing import Final

from esb.engine.store.sqlite import body_table
from esb.engine.store.sqlite.migrations import needs_migration, read_version
from esb.errors import StoreFull

MB: Final = 1_000_000
NO_ROOM: Final = "S521"
INDEXED_VERSION: Final = 15
"""Older stores get large indexes. Measured: they need up to 2.4 times their size, later ones up to 1.4 times."""
SAME_TABLES_VERSION: Final = 23
"""No migration rewrites the rows of a store from this version on."""


def used_bytes(db: sqlite3.Connection) -> int:
    """The size of the database without its free pages."""
    pages, free, size = (
        db.execute(f"PRAGMA {name}").fetchone()[0] for name in ("page_count", "freelist_count", "page_size")
    )
    return int((pages - free) * size)


def migration_bytes(db: sqlite3.Connection) -> int:
    """An upper bound of the space for the missing migrations; 0 without any. The WAL takes each page that one of them
    writes, and the file then takes the new indexes. No migration touches the bodies."""
    if not needs_migration(db):
        return 0
    if read_version(db) >= SAME_TABLES_VERSION:
        return MB
    factor = 3 if read_version(db) < INDEXED_VERSION else 2
    return factor * (used_bytes(db) - body_table.stored_bytes(db)) + MB


def require_room(folder: Path, needed: int, work: str) -> None:
    """Raises StoreFull when the disk of the folder has fewer bytes free than the work needs."""
    if (free := shutil.disk_usage(folder).free) < needed:
        raise StoreFull(
            f"{work} needs {math.ceil(needed / MB)} MB of free disk space in {folder}, but only {free // MB} MB are"
            " free. Free some space",
            code=NO_ROOM,
        )
