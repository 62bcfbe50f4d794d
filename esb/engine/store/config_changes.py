"""Stored configurations, and their changes in the journal of actions.

Configurations that differ only by edited rows may come once a minute. Such a configuration is deleted when no message
is left that could be planned by it.
"""

import hashlib
import sqlite3
from bisect import bisect_left
from collections.abc import Iterator, Mapping, Sequence
from itertools import islice
from math import inf
from typing import Final

import msgspec
from msgspec import Struct, field

from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.sqlite import cursor_table
from esb.engine.store.sqlite.selects import select_value
from esb.engine.store.staged import inherited

MAX_CHANGES: Final = 200_000
"""The newest changes that are read."""
RETAINED_CHANGES: Final = 20
"""Changes whose configurations are kept, for a rollback."""
MAX_DELETED: Final = 100
"""Configurations that are deleted at a time."""
MAX_HASH_LAG_S: Final = 60.0
"""Seconds for which a message may still name a configuration after the next one was applied."""

_NAMED: Final = f"""SELECT 1 FROM message m WHERE id BETWEEN ? AND ? AND body IS NOT NULL
AND {inherited.CONFIG_HASH} = ? LIMIT 1"""
_IN_USE: Final = (
    f"SELECT s.table_hash FROM state s UNION SELECT {inherited.CONFIG_HASH} FROM message m WHERE stage <> ''"
)
_ACCEPTED_AT: Final = "SELECT accepted_at FROM message WHERE id >= ? ORDER BY id LIMIT 1"

LOOKUP_CHANGE: Final = "lookup"
"""The kind of change that versions before 2.0 recorded for the refresh of a SQL lookup."""
TABLE_CHANGE: Final = "table"
"""The kind of a change where an editor has changed one table."""


def find_outdated(db: sqlite3.Connection) -> list[str]:
    """The hashes of the oldest configurations that can be deleted."""
    stored = {name for (name,) in db.execute("SELECT hash FROM definition WHERE kind = 'table'")}
    if len(stored) <= RETAINED_CHANGES:
        return []
    changes = read_history(db, MAX_CHANGES)
    used = {name for item in changes[:RETAINED_CHANGES] for name in (item.plan.before, item.plan.after)}
    used |= {item.plan.after for item in changes if item.what not in (TABLE_CHANGE, LOOKUP_CHANGE)}
    used |= {name for (name,) in db.execute(_IN_USE)}
    ran: dict[str, list[tuple[float, float]]] = {}
    until = inf
    for item in changes:
        if item.plan.after in stored - used:
            ran.setdefault(item.plan.after, []).append((item.at, until))
        until = item.at
    return list(islice(_unnamed(db, list(reversed(ran.items()))), MAX_DELETED))


def _unnamed(db: sqlite3.Connection, ran: Sequence[tuple[str, Sequence[tuple[float, float]]]]) -> Iterator[str]:
    """Yields the configurations that no stored message with a body refers to. `ran` has the hash of each candidate,
    with the periods in which it ran.
    """
    for name, spans in ran:
        rows = [
            (_first_row_since(db, begin - MAX_HASH_LAG_S), _first_row_since(db, end + MAX_HASH_LAG_S), name)
            for begin, end in spans
        ]
        if not any(db.execute(_NAMED, given).fetchone() for given in rows):
            yield name


def _first_row_since(db: sqlite3.Connection, at: float) -> int:
    """The first message of that time or later, by binary search: rows are numbered in order of time."""

    def is_late(row: int) -> bool:
        found = select_value(db, _ACCEPTED_AT, (row,))
        return found is None or found >= at

    return bisect_left(range(select_value(db, "SELECT coalesce(max(id), 0) + 1 FROM message")), True, key=is_late)


def delete_configs(transaction: Transaction, names: Sequence[str]) -> None:
    """Deletes these configurations."""
    transaction.db.executemany("DELETE FROM definition WHERE hash = ?", [(name,) for name in names])


def save_definition(transaction: Transaction, name: str, kind: str, body: bytes) -> None:
    """Saves a configuration under its hash. A longer copy replaces one that lacks files."""
    query = """INSERT INTO definition (hash, kind, body, at) VALUES (?, ?, ?, ?)
    ON CONFLICT (hash) DO UPDATE SET body = excluded.body WHERE length(excluded.body) > length(body)"""
    transaction.db.execute(query, (name, kind, body, transaction.now))


def replace_definition(transaction: Transaction, name: str, body: bytes) -> None:
    """Overwrites the configuration that is saved under this hash. That is needed when it now runs with other stored
    names.
    """
    delete_configs(transaction, [name])
    save_definition(transaction, name, "table", body)


def plan_hash(running: str, wanted: str, moved: Mapping[str, str], canary: str = "") -> str:
    """Returns the id of a planned change: a SHA-256 (hex) over the hashes of the running and the wanted configuration,
    the moves of deliveries from removed targets, and the digest of a canary's files.
    """
    digest = hashlib.sha256(f"esb plan 1\0{running}\0{wanted}\0".encode())
    for target, instead in sorted(moved.items()):
        digest.update(f"{target}\0{instead}\0".encode())
    digest.update(canary.encode())
    return digest.hexdigest()


class PlannedChange(Struct, frozen=True):
    """A change from one configuration to another, by their hashes ("" before the first), and where the deliveries of
    removed targets go. `name` is the hash that operators see, if it differs. A rollback went to `rollback_to`.
    An editor has changed only the `table`. `canary` is the digest of the files that a canary will start from."""

    before: str
    after: str
    moved: Mapping[str, str] = {}
    name: str = ""
    rollback_to: str = field(default="", name="origin")
    table: str = ""
    canary: str = ""

    @property
    def hash(self) -> str:
        return plan_hash(self.before, self.after, self.moved, self.canary)


class RecordedChange(Struct, frozen=True, kw_only=True):
    """A change of the configuration, as the journal of actions has recorded it.

    `what` is "start", "apply", "rollback", "reload", "promote", `TABLE_CHANGE`, `LOOKUP_CHANGE`, or "break-glass"
    for an apply without the signatures that it needed.
    """

    at: float
    actor: str
    what: str
    why: str
    plan: PlannedChange


MOVED_TARGETS = ("table", "moved")
_READ = """SELECT a.at, a.actor, a.what, a.why, d.body FROM plan_action a JOIN definition d ON d.hash = a.plan
WHERE a.what != 'approve' AND a.at <= ? ORDER BY a.id DESC LIMIT ?"""
_OF_TABLES = """SELECT a.object, d.body FROM plan_action a JOIN definition d ON d.hash = a.plan
WHERE a.what = ? AND a.object IN (SELECT value FROM json_each(?))"""


def read_history(db: sqlite3.Connection, limit: int = 100, until: float = inf) -> list[RecordedChange]:
    """Returns the changes of the configuration up to the time `until`, the newest first."""
    return [
        RecordedChange(at=at, actor=actor, what=what, why=why, plan=msgspec.msgpack.decode(body, type=PlannedChange))
        for at, actor, what, why, body in db.execute(_READ, (until, limit))
    ]


def read_changed_tables(db: sqlite3.Connection, objects: Sequence[str]) -> dict[str, str]:
    """Returns the name of the changed table for each of these objects of the journal that is an editor's change."""
    rows = db.execute(_OF_TABLES, (TABLE_CHANGE, msgspec.json.encode(objects).decode()))
    plans = {name: msgspec.msgpack.decode(body, type=PlannedChange) for name, body in rows}
    return {name: plan.table for name, plan in plans.items() if plan.table}


def read_moved_targets(db: sqlite3.Connection) -> Mapping[str, str]:
    """Returns for each removed target the target that gets its deliveries instead."""
    found = cursor_table.read(db, *MOVED_TARGETS)
    return {} if found is None else msgspec.msgpack.decode(found, type=dict[str, str])
