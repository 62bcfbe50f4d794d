"""Counts what a store remembers under the name of a route or a target, such as positions, keys and pauses.

Each of these is a "kind of memory". Each table belongs to a kind, or is in `NO_MEMORY`. A test compares both with the
schema. This module never writes.
"""

import sqlite3
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Final, NamedTuple

from esb.engine.store.encryption.key_names import SOURCE_ID_SCOPE, open_tail
from esb.engine.store.encryption.sealing import cipher_of, read_stored
from esb.engine.store.encryption.statements import opened
from esb.engine.store.hold_terms import can_store_holds, read_held_routes
from esb.engine.store.sqlite.cursor_table import SOURCES_OF_ROUTE
from esb.message.part_names import PartKind

Count = Callable[[sqlite3.Connection, str, float], Mapping[str, int]]
"""Counts the memory under a stored name at a time, by its user: a source, a step, a scope of keys, a line or a hold.
The user is "" where it is the whole route or target."""


class MemoryKind(NamedTuple):
    """One kind of state that a store keeps for a route or target: its name in messages, its tables, and how to count
    it.
    """

    singular: str
    plural: str
    tables: tuple[str, ...]
    counts: Mapping[PartKind, Count]


COUNTED_DELIVERIES: Final = 1_000_000
"""The newest deliveries that are searched for values."""

_SOURCE_IDS: Final = f"""SELECT 'route.' || :name, count(*) FROM ledger WHERE scope = '{SOURCE_ID_SCOPE}'
AND key >= 'route.' || :name || ':' AND key < 'route.' || :name || '<' AND +expires > :now
UNION ALL SELECT substr(key, 1, instr(replace(key, ';', ':'), ':') - 1), count(*) FROM ledger
WHERE scope = '{SOURCE_ID_SCOPE}' AND key >= 'route.' || :name || '.' AND key < 'route.' || :name || '/'
AND +expires > :now GROUP BY 1"""
"""The IDs of the first source, and of the others. A key is `SOURCE:ID` or `SOURCE;ROW`."""
_GROUPS: Final = "SELECT step, count(*) FROM state WHERE route = :name AND version > 0 GROUP BY 1"
"""The parts of a split message have version 0. They are joined under any configuration."""
_TURNS: Final = """SELECT line, count(DISTINCT key) FROM turn
WHERE line >= :name AND line < :name || '!' GROUP BY 1"""
_LINES: Final = "SELECT '', count(DISTINCT order_key) FROM delivery WHERE target = :name AND line IS NOT NULL"
_HELD_MESSAGES: Final = "SELECT '', sum(n) FROM held_group WHERE route = :name AND target = ''"
_HELD_DELIVERIES: Final = "SELECT '', sum(n) FROM held_group WHERE target = :name"
_NEWEST_VALUES: Final = f"""SELECT '', count(*) FROM (SELECT key FROM newest_value WHERE target = :name
UNION SELECT order_key FROM delivery WHERE id > (SELECT max(id) - {COUNTED_DELIVERIES} FROM delivery)
AND +target = :name AND +state = 'delivered' AND {opened("order_key")} GLOB '=*')"""
"""Most values are in no index, but only in the deliveries whose order key names a record."""
_PAUSES: Final = """SELECT '', count(*) FROM pause JOIN pause_facts f USING (scope, name)
WHERE scope = '{}' AND name = :name AND (until IS NULL OR until > :now) AND f.cause <> 'left-behind'"""
_WAITING: Final = "SELECT '', rows FROM waiting WHERE target = :name"


def _select(query: str, db: sqlite3.Connection, name: str, now: float) -> dict[str, int]:
    return {user: count for user, count in db.execute(query, {"name": name, "now": now}) if count}


def _by_query(query: str) -> Count:
    return partial(_select, query)


def list_key_scopes(db: sqlite3.Connection, table: str = "ledger") -> Iterator[str]:
    """The scopes of idempotency keys as they are stored. DISTINCT would read every key."""
    scope = "once:"
    while True:
        [(scope,)] = read_stored(db, f"SELECT min(scope) FROM {table} WHERE scope > ? AND scope < 'once;'", (scope,))
        if scope is None:
            return
        yield scope


def _count_keys(db: sqlite3.Connection, route: str, now: float) -> Counter[str]:
    """Counts the unexpired idempotency keys of a route and of its parts. A node can have one key in both `ledger` and
    `keyring`, so the greater count is taken.
    """
    return _count_keys_in("ledger", db, route, now) | _count_keys_in("keyring", db, route, now)


def _count_keys_in(table: str, db: sqlite3.Connection, route: str, now: float) -> Counter[str]:
    counts = Counter[str]()
    for scope in list_key_scopes(db, table):
        user = open_tail(cipher_of(db), scope).split(":")[1]
        if user in (route, f"{route}/part"):
            [(count,)] = read_stored(db, f"SELECT count(*) FROM {table} WHERE scope = ? AND +expires > ?", (scope, now))
            counts[user] += count
    return counts


def _count_holds(db: sqlite3.Connection, route: str, now: float) -> dict[str, int]:
    """Returns the legal holds on a route, each with the count 1.

    A hold on a route does not cover the messages that arrive under another name.
    """
    holds = read_held_routes(db) if can_store_holds(db) else {}
    return {name: 1 for name, held in holds.items() if held == route}


MEMORY_KINDS: Final[Mapping[str, MemoryKind]] = {
    "positions": MemoryKind(
        "position", "positions", ("cursor", "subscription"), {"route": _by_query(SOURCES_OF_ROUTE)}
    ),
    "source IDs": MemoryKind("source ID", "source IDs", ("ledger",), {"route": _by_query(_SOURCE_IDS)}),
    "keys": MemoryKind("once key", "once keys", ("ledger", "keyring"), {"route": _count_keys}),
    "groups": MemoryKind("open group", "open groups", ("state", "item"), {"route": _by_query(_GROUPS)}),
    "order": MemoryKind(
        "order key", "order keys", ("turn", "delivery"), {"route": _by_query(_TURNS), "target": _by_query(_LINES)}
    ),
    "held items": MemoryKind(
        "held item",
        "held items",
        ("held", "held_group", "held_mark"),
        {"route": _by_query(_HELD_MESSAGES), "target": _by_query(_HELD_DELIVERIES)},
    ),
    "newest values": MemoryKind(
        "newest value", "newest values", ("newest_value", "indexed_delivery"), {"target": _by_query(_NEWEST_VALUES)}
    ),
    "pauses": MemoryKind(
        "pause",
        "pauses",
        ("pause",),
        {"route": _by_query(_PAUSES.format("route")), "target": _by_query(_PAUSES.format("target"))},
    ),
    "waiting": MemoryKind(
        "waiting delivery", "waiting deliveries", ("waiting", "retrying"), {"target": _by_query(_WAITING)}
    ),
    "legal holds": MemoryKind("legal hold", "legal holds", ("legal_hold",), {"route": _count_holds}),
}
SHARED_MEMORY: Final = frozenset({"positions", "pauses", "legal holds"})
"""The kinds of memory that all workers know."""

NO_MEMORY: Final[Mapping[str, tuple[str, ...]]] = {
    "it belongs to a message or a delivery, and stays with that": (
        "message", "body", "keyed", "attempt", "answer", "awaited", "receipt", "sent", "file_name", "inherited_age",
        "hashed_uid", "recent_uid", "on_hold", "notice_message", "heard", "crash", "joined",
    ),
    "it has a name of its own": ("counter", "counted", "event", "draft", "table_change", "erasure"),
    "it only reports the past": (
        "account", "account_sum", "caller_day", "comparison", "notice", "row_use",
    ),
    "a new route or target learns it again": ("folder_mount", "partner", "partner_name"),
    "it belongs to the whole store": (
        "node", "definition", "timer", "action", "action_head", "action_gap", "store_key", "conversion", "uid_sweep",
    ),
}  # fmt: skip
"""The other tables, by the reason why a change leaves nothing of them behind."""


def count_memory(db: sqlite3.Connection, kind: PartKind, stored: str, now: float) -> dict[str, int]:
    """Counts each kind of state (`MEMORY_KINDS`) that a route or a target has in this store, and leaves out the kinds
    that it lacks.
    """
    sums = {name: sum(count_by_user(db, name, kind, stored, now).values()) for name in MEMORY_KINDS}
    return {name: count for name, count in sums.items() if count}


def count_by_user(db: sqlite3.Connection, memory: str, kind: PartKind, stored: str, now: float) -> Mapping[str, int]:
    """Counts one kind of state (`MEMORY_KINDS`) of a route or target, by the source, step, key scope, line or hold that
    owns it. The owner is "" where it is the whole route or target.
    """
    count = MEMORY_KINDS[memory].counts.get(kind)
    return {} if count is None else count(db, stored, now)


def read_subscribed(db: sqlite3.Connection) -> dict[str, str]:
    """The topic of each subscription with a position, also of a removed one. Its name need not be that of a route."""
    return dict(db.execute("SELECT name, pattern FROM subscription"))
