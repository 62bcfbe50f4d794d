"""The table `body`. No other module names the column with the content: they write through `insert`, and read through
the functions here. The connection of an encrypted store seals and opens it; `body_file.py` reads large bodies."""

import sqlite3
from pathlib import Path
from typing import Final

from esb.engine.store.encryption.sealing import run_sealed
from esb.engine.store.sqlite.body_file import BodyFile, body_file_of
from esb.engine.store.sqlite.bulk_insert import BulkInsert
from esb.engine.store.sqlite.selects import Columns

CELLS: Final = Columns("id, sha256, size, media, data, file")
ID, SIZE, FILE = CELLS.positions("id", "size", "file")
insert: Final = BulkInsert(f"body ({CELLS})").insert


def content(alias: str = "b") -> str:
    """Returns the SQL for the two columns that locate a body: its bytes, and the name of the file that has them
    instead.
    """
    return f"{alias}.data, {alias}.file"


def locate(db: sqlite3.Connection, number: int) -> tuple[bytes | None, str | None] | None:
    """Returns the bytes and the file name of a body, of which one is set. Returns None if the body was pruned."""
    found: tuple[bytes | None, str | None] | None = db.execute(_LOCATE, (number,)).fetchone()
    return None if found is None or found == (None, None) else found


def file_of(db: sqlite3.Connection, name: str) -> BodyFile:
    """Returns the file of the large body with this name, in the store of this connection."""
    return body_file_of(folder_of(db), name)


def folder_of(db: sqlite3.Connection) -> Path:
    """The folder of this connection's store."""
    _, _, database = db.execute("PRAGMA database_list").fetchone()
    return Path(database).parent


def stored_bytes(db: sqlite3.Connection) -> int:
    """The size of all bodies in the table as they are stored. No key is needed."""
    return int(run_sealed(db, "SELECT total(length(data)) FROM body").fetchone()[0])


_LOCATE: Final = f"SELECT {content()} FROM body b WHERE id = ?"
