"""Removes deleted bytes from the files of the database.

SQLite leaves them in free pages, in the unused space of pages that it has rearranged, and in the WAL. Only writing the
whole file anew reaches all of these.
"""

import os
import sqlite3
from pathlib import Path

from esb.engine.store.sqlite.conversion_room import require_room, used_bytes
from esb.errors import StoreError

MAX_MEMORY_BYTES = 64_000_000
"""A larger database is copied into a temporary file."""
READER_WAIT_MS = 5000
"""The longest wait for a connection that still reads the old pages."""


def purge_database(db: sqlite3.Connection, folder: Path) -> None:
    """Writes the file anew and empties the WAL, outside a transaction. Raises StoreError."""
    needed = used_bytes(db)
    require_room_to_rewrite(folder, needed, "rewriting the database")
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


def require_room_to_rewrite(folder: Path, size: int, work: str, other_bytes: int = 0) -> None:
    """Raises StoreFull without room for the copies of a database of this size, and for `other_bytes`."""
    require_room(folder, 2 * size + other_bytes, work)
    if size > MAX_MEMORY_BYTES:
        require_room(_temporary_folder(), size, work)


def _temporary_folder() -> Path:
    """The folder that SQLite chooses."""
    names = (os.environ.get("SQLITE_TMPDIR"), os.environ.get("TMPDIR"), "/var/tmp", "/usr/tmp", "/tmp")
    return next((Path(name) for name in names if name and os.access(f"{name}/", os.W_OK | os.X_OK)), Path())


def empty_wal(db: sqlite3.Connection) -> None:
    """Copies the WAL into the file and empties it. Raises StoreError while a reader needs it."""
    if db.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchone()[0]:
        raise StoreError("a backup or another reader still uses the old pages of the database")
