"""The table `ledger`: reads, saves and deletes the keys by which repeated messages are recognised."""

import sqlite3
from collections.abc import Sequence
from itertools import batched
from typing import Any, Final

from esb.engine.store.encryption.key_names import SOURCE_ID_SCOPE, stored_name, stored_names
from esb.engine.store.encryption.sealing import read_stored
from esb.engine.store.outbox.home_records import read_key_nodes
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.sqlite.bulk_insert import MAX_STATEMENT_ROWS, BulkInsert, padded_values, values_clause
from esb.engine.store.sqlite.selects import Columns, select_value
from esb.engine.store.sqlite.uid_index import ROW_OF_UID, row_of
from esb.message.values.filled_key import FilledKey

SENDER_SCOPE: Final = "sent:"
IS_KEY = f"scope <> '{SOURCE_ID_SCOPE}'"
"""The condition of the ledger's index by uid, word for word: SQLite uses the index only then. Source message ids are
found by `message_row`."""

ENTRY = Columns("""l.sha256, l.message, coalesce(m.state, l.state) AS state, l.answer_body, l.expires,
coalesce(m.id, 0) AS row""")
FIND_ENTRY = f"""SELECT {ENTRY} FROM ledger l LEFT JOIN message m ON m.id = {row_of("l.message")}
WHERE l.scope = ? AND l.key = ?"""
_GROUP_KEY = "SELECT node, sha256, expires FROM keyring WHERE scope = ? AND key = ?"
_KNOWN_KEYS = "SELECT l.scope, l.key FROM {} CROSS JOIN ledger l ON l.scope = column1 AND l.key = column2"
_MAY_HAVE_ANY = f"SELECT 1 WHERE EXISTS (SELECT 1 FROM keyring) OR EXISTS ({_KNOWN_KEYS})"
SAVE_ENTRIES = BulkInsert(
    "ledger (scope, key, sha256, message, message_row, expires, state)",
    """ON CONFLICT (scope, key) DO UPDATE SET sha256 = excluded.sha256, message = excluded.message,
message_row = excluded.message_row, state = excluded.state, answer_body = NULL, expires = excluded.expires""",
)
_END_STATES = "UPDATE ledger SET state = m.state FROM message m WHERE m.id IN (SELECT value FROM json_each(?)) AND"
_END_OF_KEYS = f"{_END_STATES} ledger.message = m.uid AND {IS_KEY} AND ledger.state <> 'unsent'"
_END_OF_SOURCE_IDS = f"{_END_STATES} message_row = m.id AND ledger.state <> m.state"
_SAVE_REPLY = f"""UPDATE ledger SET answer_body = :value
WHERE (message = :key AND {IS_KEY}) OR message_row = {row_of(":key")}"""
_END = f"""SELECT m.state, m.reason, l.answer_body FROM message m LEFT JOIN ledger l ON l.message = m.uid AND {IS_KEY}
WHERE m.id = {ROW_OF_UID} AND m.state <> 'open'"""

ScopedKey = tuple[str, str]
"""The name of an entry in the ledger: its scope and its key."""
KeyRow = tuple[str, str, bytes | None, str, int | None, float, str]
"""The cells of an entry, in the order of `SAVE_ENTRIES`."""


def key_scope(route: str, caller: str) -> str:
    """Returns the scope of idempotency keys: route and caller, so that no caller reads another's reply."""
    return f"once:{route}:{caller}"


def sender_key_scope(route: str, caller: str) -> str:
    """Returns the namespace for the idempotency keys that a sender supplies, on a route that also computes its own."""
    return f"{SENDER_SCOPE}{route}:{caller}"


def find_key_nodes(db: sqlite3.Connection) -> Sequence[str]:
    """Returns the other nodes whose older idempotency keys `adopt_key` must copy: those from before each route had one
    owning node (a home). There are none once the keys of the group have expired.
    """
    return read_key_nodes(db) if select_value(db, "SELECT 1 FROM keyring LIMIT 1") else ()


def adopt_key(transaction: Transaction, name: ScopedKey, uid: str, nodes: Sequence[str]) -> None:
    """Copies into this node's ledger an idempotency key that one of these other nodes has accepted before the route had
    one owning node (a home). So the owner recognises its duplicates too.
    """
    db = transaction.db
    for node, payload, expires in db.execute(_GROUP_KEY, stored_name(db, name, "keyring")).fetchall():
        if node in nodes and find_entry(transaction, name) is None:
            SAVE_ENTRIES.insert(db, [(*stored_name(db, name), payload, uid, None, expires, "done")])


def find_entry(transaction: Transaction, name: ScopedKey) -> Any:
    """Looks up a deduplication key, and returns its entry with the state and the row of the first message that had it.

    None for a new or expired key.
    """
    entry = ENTRY.read(transaction.db.execute(FIND_ENTRY, stored_name(transaction.db, name)).fetchone())
    return None if entry is None or transaction.is_expired(entry.expires) else entry


def stored_payload(transaction: Transaction, name: ScopedKey) -> bytes | None:
    """Returns the SHA-256 of the body that was first accepted under an idempotency key, here or at another node.

    None for a new or expired key.
    """
    for table in ("ledger", "keyring"):
        query = f"SELECT sha256, expires FROM {table} WHERE scope = ? AND key = ?"
        for payload, expires in transaction.db.execute(query, stored_name(transaction.db, name, table)).fetchall():
            if not transaction.is_expired(expires):
                return bytes(payload or b"")
    return None


def stored_spelling(transaction: Transaction, scope: str, key: FilledKey, payload: bytes) -> str:
    """Returns the former spelling of an idempotency key if the store has that, and else its text.

    The number `1.10` gives the key `1.1`, but an earlier release may have stored `1.10`. A shared spelling can also be
    the key of another message, so it counts only if that had the same `payload`.
    """
    if key.former is None:
        return key.text
    stored = stored_payload(transaction, (scope, key.former))
    is_own = stored is not None and (stored == payload or not key.is_former_shared)
    return str(key.former) if is_own else key.text


def find_known_keys(transaction: Transaction, keys: Sequence[ScopedKey]) -> set[ScopedKey]:
    """Returns those of these deduplication keys that are already stored, expired ones included.

    Most are new, and need no query of their own.
    """
    return set(_select_with_keys(transaction.db, _KNOWN_KEYS, keys))


def may_have_any(transaction: Transaction, names: Sequence[ScopedKey]) -> bool:
    """Whether `stored_payload` may find one of these idempotency keys. It asks for many keys with one statement."""
    return bool(_select_with_keys(transaction.db, _MAY_HAVE_ANY, stored_names(transaction.db, names)))


def _select_with_keys(db: sqlite3.Connection, query: str, keys: Sequence[ScopedKey]) -> list[Any]:
    """Returns the rows of a query whose `{}` is the table of these keys, which have their stored form."""
    rows: list[Any] = []
    for chunk in batched(keys, MAX_STATEMENT_ROWS, strict=False):
        columns = list(zip(*chunk, strict=True))
        size, values = padded_values(columns)
        rows += read_stored(db, query.format(values_clause(2, size)), values)
    return rows


def save_key(transaction: Transaction, name: ScopedKey, payload: bytes, uid: str, lifetime_s: float) -> None:
    """Saves an idempotency key in the ledger for the message `uid`, with the hash of its payload."""
    name = stored_name(transaction.db, name)
    SAVE_ENTRIES.insert(transaction.db, [(*name, payload, uid, None, transaction.now + lifetime_s, "open")])


def save_reply(transaction: Transaction, uid: str, data: bytes) -> None:
    """Saves the reply of a message for duplicates of its key."""
    transaction.db.execute(_SAVE_REPLY, {"value": data, "key": uid})


def read_end(db: sqlite3.Connection, uid: str) -> Any:
    """Returns the state, the reason and the saved reply of a message that has ended, else None."""
    return db.execute(_END, (uid,)).fetchone()


def release_keys(transaction: Transaction, uid: str) -> None:
    """Forgets the idempotency keys of a request that had no effect, so that its repeat is a new message."""
    transaction.db.execute(f"DELETE FROM ledger WHERE message = ? AND {IS_KEY}", (uid,))


def save_end_states(transaction: Transaction, rows: bytes) -> None:
    """Copies the final states of messages into their ledger entries, before their rows (a JSON array) are pruned."""
    transaction.db.execute(_END_OF_KEYS, (rows,))
    transaction.db.execute(_END_OF_SOURCE_IDS, (rows,))


def delete_expired(transaction: Transaction, limit: int) -> int:
    """Deletes keys that have expired, `limit` at most."""
    deleted = transaction.db.execute(
        "DELETE FROM ledger WHERE (scope, key) IN (SELECT scope, key FROM ledger WHERE expires <= ? LIMIT ?)",
        (transaction.now, limit),
    )
    return deleted.rowcount
