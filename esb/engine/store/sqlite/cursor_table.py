"""All SQL on the table `cursor`: values by owner and name.

An owner is a source, whose values are its checkpoints, or a part of the bus that saves small records: canary, alerts,
replays, members. The name of a source begins with "route.", and no other owner's name does.
"""

import sqlite3

from esb.engine.store.encryption.sealing import index_of
from esb.engine.store.encryption.statements import any_form, opened
from esb.engine.store.sqlite.selects import select_value

_OF_PREFIX = f"""SELECT source, value FROM cursor WHERE source >= :prefix AND source < :prefix || char(0x10ffff)
AND name = '' AND (:part IS NULL OR instr({opened("value")}, :part))"""
_READ = f"SELECT value FROM cursor WHERE source = ? AND name IN {any_form('?')}"

SOURCES_OF_ROUTE = """SELECT DISTINCT source, 1 FROM cursor
WHERE source = 'route.' || :name OR (source GLOB 'route.' || :name || '.*' AND source NOT GLOB '* *')"""
"""Counts one position for each source of a route that has a value."""
ROUTES_WITH_VALUES = """SELECT 'route', substr(source, 7) FROM cursor
WHERE source GLOB 'route.*' AND source NOT GLOB 'route.*[. ]*'"""
"""Selects the kind and the name of each route whose first source has a value."""


def read(db: sqlite3.Connection, owner: str, name: str = "") -> bytes | None:
    """Returns the value that an owner has saved under this name in the table `cursor`, or None."""
    found: bytes | None = select_value(db, _READ, (owner, name))
    return found


def read_all(db: sqlite3.Connection, owner: str, *, limit: int = -1) -> dict[str, bytes]:
    """Returns by name the values that an owner, a source or a part of the bus, has saved in the table `cursor`."""
    return dict(db.execute("SELECT name, value FROM cursor WHERE source = ? LIMIT ?", (owner, limit)))


def read_unnamed(db: sqlite3.Connection, prefix: str = "", containing: bytes | None = None) -> dict[str, bytes]:
    """Returns by owner the value that is saved under the name "" in the table `cursor`, for each owner that begins with
    `prefix`.
    """
    return dict(db.execute(_OF_PREFIX, {"prefix": prefix, "part": containing}))


def save(db: sqlite3.Connection, owner: str, name: str, value: bytes) -> None:
    """Saves a value in place of the one before."""
    db.execute(
        "INSERT INTO cursor (source, name, value) VALUES (?, ?, ?) ON CONFLICT DO UPDATE SET value = excluded.value",
        (owner, name, value),
    )


def delete(db: sqlite3.Connection, owner: str, *names: str) -> None:
    """Deletes the values that an owner has saved under these names in the table `cursor`."""
    db.executemany("DELETE FROM cursor WHERE source = ? AND name = ?", [(owner, index_of(db, name)) for name in names])


def delete_all(db: sqlite3.Connection, owner: str) -> bool:
    """Deletes all values that an owner has saved in the table `cursor`, and returns whether it had any."""
    return db.execute("DELETE FROM cursor WHERE source = ?", (owner,)).rowcount > 0


def read_values(db: sqlite3.Connection) -> list[tuple[str, bytes]]:
    """Returns all values of the table `cursor`, each with its owner."""
    return db.execute("SELECT source, value FROM cursor").fetchall()
