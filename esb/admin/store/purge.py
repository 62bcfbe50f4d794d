"""Removes deleted bytes from the files of the database.

SQLite leaves them in free pages, in the unused space of pages that it has rearranged, and in the WAL. Only writing the
whole file anew reaches all of these.
"""

from __future__ import annotations

import shutil
import sqlite3
from pathlib import Path

from esb.errors import StoreError

MAX_MEMORY_BYTES = 64_000_000
"""A larger database is copied into a temporary file."""
READER_WAIT_MS = 5000
"""The longest wait for a connection that still reads the old pages."""


def purge_database(db: sqlite3.Connection, folder: Path) -> None:
    """Writes the file anew and empties the WAL, outside a transaction. Raises StoreError."""
    pages, free, size = (
        db.execute(f"PRAGMA {name}").fetchone()[0] for name in ("page_count", "freelist_count", "page_size")
    )
    needed = (pages - free) * size
    if shutil.disk_usage(folder).free < 2 * needed:
        raise StoreError(f"rewriting the database needs {2 * needed // 1_000_000 + 1} MB of free disk space")
    db.execute(f"PRAGMA temp_store = {'FILE' if needed > MAX_MEMORY_BYTES else 'MEMORY'}")
    db.execute(f"PRAGMA busy_timeout = {READER_WAIT_MS}")
    try:
        empty_wal(db)  # behind an old reader the copy would be written in vain
        db.execute("VACUUM")
        empty_wal(db)
    except sqlite3.Error as error:
        raise StoreError(f"the database cannot be rewritten: {error}") from error
    finally:
        db.execute("PRAGMA busy_timeout = 0")
        db.execute("PRAGMA temp_store = MEMORY")


def empty_wal(db: sqlite3.Connection) -> None:
    """Copies the WAL into the file and empties it. Raises StoreError while a reader needs it."""
    if db.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchone()[0]:
        raise StoreError("a backup or another reader still uses the old pages of the database")
