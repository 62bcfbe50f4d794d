"""Finds messages by their uids. The column `uid` has no index of all rows, so every query by uid takes its SQL from
here.

The uids of accepted messages and of parts count up, and have a usual index (`sorted_uid`). All others are hashes: in a
large index each would change a page of its own in every commit. Their first eight digits and their rows go into the
small table `recent_uid`, and so do deletions. Triggers move its entries to `hashed_uid` slice by slice, so that each
page there takes many changes at once. An entry is only a hint, and the uid in the row decides.

An entry stays after its message is pruned while the ledger has a source message id that is found by it.
"""

import sqlite3
from collections.abc import Sequence

import msgspec

from esb.engine.store.sqlite.selects import select_rows, select_value

_TABLES = ("recent_uid", "hashed_uid")
_STAND_INS = (
    "CREATE TEMP VIEW sorted_uid AS SELECT id, uid FROM message",
    *(f"CREATE TEMP TABLE {table} (prefix, message, PRIMARY KEY (prefix, message))" for table in _TABLES),
)


def _hashed(condition: str) -> list[str]:
    join = "entry CROSS JOIN message hashed ON hashed.id = entry.message"
    return [f"SELECT hashed.id FROM {table} {join} WHERE {condition}" for table in _TABLES]


def row_of(uid: str) -> str:
    """SQL for the row of the message with this uid, or NULL. `uid` is a parameter or a column with its table."""
    hashed = _hashed("entry.prefix = substr(wanted_uid, 1, 8) AND hashed.uid = wanted_uid")
    queries = "), (".join(["SELECT id FROM sorted_uid WHERE uid = wanted_uid", *hashed])
    return f"(SELECT coalesce(({queries})) FROM (SELECT {uid} AS wanted_uid))"


def rows_beginning_with(start: str) -> str:
    """A query for the rows of the messages whose uid begins with the text in this named or numbered parameter."""
    whole, prefix = (f"BETWEEN {text} AND {text} || 'g'" for text in (start, f"substr({start}, 1, 8)"))
    hashed = _hashed(f"entry.prefix {prefix} AND hashed.uid {whole}")
    return " UNION ALL ".join([f"SELECT id FROM sorted_uid WHERE uid {whole}", *hashed])


ROW_OF_UID = row_of("?")
ROWS_OF_UIDS = f"(SELECT {row_of('listed.value')} FROM json_each(?) listed)"
"""SQL for the right side of `IN`. Its parameter is a JSON array of uids."""

_ENTRIES = " UNION ALL ".join(
    f"SELECT value, message FROM json_each(?1) CROSS JOIN {table} ON prefix = substr(value, 1, 8)" for table in _TABLES
)
_REMOVE = """INSERT INTO recent_uid SELECT substr(uid, 1, 8), id, 1 FROM message m
WHERE id IN (SELECT value FROM json_each(?)) AND substr(uid, 15, 1) = '8' AND made <> 'part'
AND NOT EXISTS (SELECT 1 FROM ledger WHERE message_row = m.id AND NOT instr(key, ':'))
ON CONFLICT DO UPDATE SET is_gone = 1"""


def find_row(db: sqlite3.Connection, uid: str) -> int | None:
    """The row of the message with this uid."""
    row: int | None = select_value(db, f"SELECT {ROW_OF_UID}", (uid,))
    return row


def find_entries(db: sqlite3.Connection, uids: Sequence[str]) -> list[tuple[str, int]]:
    """Looks up hashed uids in the index, and returns each with the rows that may have it, or have had it. An entry is
    only a hint, and new uids have hardly any.
    """
    return select_rows(db, "value, message", _ENTRIES, (msgspec.json.encode(uids),)) if uids else []


def has_any(db: sqlite3.Connection, hashed: Sequence[str]) -> bool:
    """Whether a message has one of these hashed uids."""
    return any(find_row(db, uid) is not None for uid, _ in find_entries(db, hashed))


def remove_entries(db: sqlite3.Connection, rows: bytes) -> None:
    """Removes messages from the index of uids, before their rows (a JSON array) are deleted."""
    db.execute(_REMOVE, (rows,))


def add_stand_ins(db: sqlite3.Connection) -> bool:
    """Adds temporary tables with which a reading connection finds messages in a store of an earlier format, which has
    one index of all uids. Returns False if the store needs none.
    """
    if db.execute("SELECT 1 FROM sqlite_schema WHERE name = 'sorted_uid'").fetchone() is not None:
        return False
    db.execute("PRAGMA query_only = 0")
    for statement in _STAND_INS:
        db.execute(statement)
    db.execute("PRAGMA query_only = 1")
    return True
