"""The SQL for the history of changes of tables, and for the counts of how often each row was used."""

import sqlite3
import zlib
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing
from itertools import islice
from typing import Final, Literal

import msgspec
from msgspec import Struct

from esb.engine.store.encryption.sealing import index_of
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.sqlite.selects import select_value

MAX_CHANGES = 1000
"""The number of changes of one table that are retained."""
MAX_CONTENTS = 50
"""The number of changes among them that can be undone."""
MAX_RECORDED_ROWS: Final = 50
"""The changed rows that the history shows of one change."""
MAX_USED_ROWS: Final = 500_000
_ENTRIES: Final = "SELECT about FROM table_change WHERE name = ? AND at > ? AND NOT pending ORDER BY at DESC"
_OLDER: Final = "id IN (SELECT id FROM table_change WHERE name = ? ORDER BY at DESC LIMIT -1 OFFSET ?)"

Decision = Literal["", "restore", "accept"]
"""The answer to a deployed file that lacks edits; "" for any other change."""


class TableChange(Struct, frozen=True, kw_only=True):
    """An entry in the history of a table. It has the same ID and time in each store.

    `before`, `after` and `disk` are versions of the file, and `disk` is the version that may be overwritten. `summary`
    is JSON for the history. If the file could not be written, `replaces` lists the versions of it that the change
    replaces.
    """

    id: str
    name: str
    at: float
    before: str
    after: str
    disk: str
    authors: list[str]
    approver: str = ""
    reason: str = ""
    undoes: str = ""
    update: bool = False
    summary: bytes = b""
    replaces: list[str] = []
    decision: Decision = ""
    is_deployment: bool = False
    """A deployed file lacked edits. The entry stays in its store, because each node gets its own files."""
    took_effect: bool = True
    """False if the edits stayed in force."""


def find_rolled_back(entries: Sequence[TableChange], running: str) -> set[str]:
    """Returns the IDs of the changes that a return to an earlier version has taken back.

    The `entries` are the newest first, and `running` is the version that is in force.
    """
    rolled_back: set[str] = set()
    passed: list[str] = []
    wanted = running
    for entry in entries:
        if entry.is_deployment:
            continue
        if entry.after == wanted:
            passed = []
            wanted = entry.before
            continue
        passed.append(entry.id)
        if entry.before == wanted:
            rolled_back.update(passed)
            passed = []
    return rolled_back


def pack_contents(before: bytes, after: bytes) -> bytes:
    return zlib.compress(msgspec.msgpack.encode((before, after)), 3)


def unpack_contents(content: bytes) -> tuple[bytes, bytes]:
    return msgspec.msgpack.decode(zlib.decompress(content), type=tuple[bytes, bytes])


def save_change(transaction: Transaction, change: TableChange, content: bytes | None, *, pending: bool = False) -> None:
    values = change.id, change.name, change.at, pending, msgspec.msgpack.encode(change), content
    transaction.db.execute("INSERT OR REPLACE INTO table_change VALUES (?, ?, ?, ?, ?, ?)", values)
    if not pending:
        confirm_change(transaction, change)


def confirm_change(transaction: Transaction, change: TableChange) -> None:
    """Makes a saved change part of the history, and ends the draft with its id."""
    transaction.db.execute("UPDATE table_change SET pending = 0 WHERE id = ? AND pending", (change.id,))
    transaction.db.execute("DELETE FROM draft WHERE id = ?", (change.id,))
    transaction.db.execute(f"DELETE FROM table_change WHERE {_OLDER}", (change.name, MAX_CHANGES))
    prune = f"UPDATE table_change SET content = NULL WHERE content IS NOT NULL AND {_OLDER}"
    transaction.db.execute(prune, (change.name, MAX_CONTENTS))


def delete_pending(transaction: Transaction, id: str) -> None:
    transaction.db.execute("DELETE FROM table_change WHERE id = ? AND pending", (id,))


def _decode(rows: sqlite3.Cursor) -> Iterator[TableChange]:
    return (msgspec.msgpack.decode(about, type=TableChange) for (about,) in rows)


def read_pending(db: sqlite3.Connection) -> list[TableChange]:
    return list(_decode(db.execute("SELECT about FROM table_change WHERE pending ORDER BY at")))


def read_entries(db: sqlite3.Connection, name: str, limit: int) -> list[TableChange]:
    """The changes and deployments of a table, the newest first."""
    return list(_decode(db.execute(f"{_ENTRIES} LIMIT ?", (name, 0.0, limit))))


def read_changes(db: sqlite3.Connection, name: str, limit: int = MAX_CHANGES, after: float = 0.0) -> list[TableChange]:
    """The changes of a table, the newest first."""
    with closing(db.execute(_ENTRIES, (name, after))) as rows:
        return list(islice((entry for entry in _decode(rows) if not entry.is_deployment), limit))


def read_names(db: sqlite3.Connection) -> set[str]:
    """The tables that have a history."""
    return {name for (name,) in db.execute("SELECT DISTINCT name FROM table_change WHERE NOT pending")}


def read_newest(db: sqlite3.Connection) -> dict[str, TableChange]:
    """The last change of each table."""
    return {name: change for name in sorted(read_names(db)) for change in read_changes(db, name, 1)}


def read_content(db: sqlite3.Connection, name: str, id: str) -> bytes | None:
    found: bytes | None = select_value(db, "SELECT content FROM table_change WHERE name = ? AND id = ?", (name, id))
    return found


def add_uses(transaction: Transaction, uses: Mapping[tuple[str, str], int]) -> None:
    """Adds to the counts of how often rows were used, by table and key."""
    transaction.db.executemany(
        "INSERT INTO row_use VALUES (?, ?, ?, ?) ON CONFLICT DO UPDATE SET n = n + excluded.n, last = excluded.last",
        [(*key, count, transaction.now) for key, count in uses.items()],
    )


def prune_uses(transaction: Transaction) -> None:
    """Deletes the counts of the rows that were not used for the longest time."""
    (count,) = transaction.db.execute("SELECT count(*) FROM row_use").fetchone()
    if count > MAX_USED_ROWS:
        oldest = "SELECT name, key FROM row_use ORDER BY last LIMIT ?"
        transaction.db.execute(f"DELETE FROM row_use WHERE (name, key) IN ({oldest})", (count - MAX_USED_ROWS,))


def read_uses(db: sqlite3.Connection, name: str, keys: Sequence[str]) -> dict[str, tuple[int, float]]:
    """Returns how often and when each of these rows was last used, by key."""
    query = "SELECT key, n, last FROM row_use WHERE name = ? AND key IN (SELECT value FROM json_each(?))"
    listed = msgspec.json.encode([index_of(db, key) for key in keys]).decode()
    return {key: (n, last) for key, n, last in db.execute(query, (name, listed))}
