"""Idempotency keys of a group: which node owns a key, and which messages wait to learn whether theirs is new."""

import sqlite3
from collections.abc import Callable, Collection, Sequence

from msgspec import Struct
from msgspec.structs import replace

from esb.engine.store.encryption.key_names import open_tail, stored_name
from esb.engine.store.encryption.sealing import cipher_of
from esb.engine.store.outbox.facts import Stage
from esb.engine.store.outbox.handed_over import KEY_OWNED, KEY_PENDING, KEY_TAKEN_OVER
from esb.engine.store.outbox.idempotency.ledger import IS_KEY
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.sqlite.uid_index import row_of

# CROSS JOIN begins with the waiting messages: the ledger may have millions of keys.
_PENDING = f"""SELECT l.scope, l.key, l.sha256, l.expires, m.id FROM message m CROSS JOIN ledger l ON l.message = m.uid
AND {IS_KEY} AND l.scope >= 'once:' AND l.scope < 'once;'
WHERE m.stage <> '' AND m.stage = '{KEY_PENDING}' ORDER BY m.id, l.expires LIMIT ?"""
_READ_OWNER = "SELECT node, sha256, expires FROM keyring WHERE scope = ? AND key = ?"
_SAVE_OWNER = "INSERT OR REPLACE INTO keyring (scope, key, node, sha256, expires) VALUES (?, ?, ?, ?, ?)"
_WAITING = f"""SELECT m.id, l.sha256 FROM ledger l JOIN message m ON m.id = {row_of("l.message")}
WHERE l.scope = ? AND l.key = ? AND m.stage = '{KEY_PENDING}'"""
_TAKE_OVER = f"UPDATE ledger SET state = '{KEY_TAKEN_OVER}' WHERE scope = ? AND key = ?"
_EXPIRED = f"""stage <> '' AND stage = '{KEY_PENDING}' AND NOT EXISTS (SELECT 1 FROM ledger l
WHERE l.message = message.uid AND {IS_KEY}
AND l.scope >= 'once:' AND l.scope < 'once;')"""


class ClusterKey(Struct, frozen=True, array_like=True):
    """An idempotency key with the node that brings or owns it. `sha256` is the hash of the body it came with, `expires`
    in seconds since the epoch. `is_taken_over`: a node had it before, and has lost its message."""

    scope: str
    key: str
    node: str
    sha256: bytes
    expires: float
    is_taken_over: bool = False


IsLost = Callable[[ClusterKey], bool]


def read_pending(db: sqlite3.Connection, node: str, limit: int, excluded: Collection[int]) -> dict[int, ClusterKey]:
    """The keys of messages that wait for the group's decision, by the message's row. Of a message that has got
    another key at its release, the later one counts."""
    found = db.execute(_PENDING, (limit + len(excluded),)).fetchall()
    return {
        row: ClusterKey(open_tail(cipher_of(db), scope), key, node, sha256, expires)
        for scope, key, sha256, expires, row in found
        if row not in excluded
    }


def claim_keys(
    transaction: Transaction, keys: Sequence[ClusterKey], is_lost: IsLost = lambda key: False
) -> list[ClusterKey]:
    """Assigns each idempotency key to the node that used it first, and returns the keys with their owners.

    An owner keeps its key as long as the key lives and is not lost.
    """
    return [_claim_key(transaction, item, is_lost) for item in keys]


def _claim_key(transaction: Transaction, item: ClusterKey, is_lost: IsLost) -> ClusterKey:
    name = stored_name(transaction.db, (item.scope, item.key), "keyring")
    known = _read_owner(transaction, item, name)
    if known is not None and not is_lost(known):
        return known
    transaction.db.execute(_SAVE_OWNER, (*name, item.node, item.sha256, item.expires))
    return item if known is None else replace(item, is_taken_over=True)


def _read_owner(transaction: Transaction, item: ClusterKey, name: tuple[str, str]) -> ClusterKey | None:
    found = transaction.db.execute(_READ_OWNER, name).fetchone()
    known = None if found is None else ClusterKey(item.scope, item.key, *found)
    return known if known is not None and known.expires > transaction.now else None


def save_owners(transaction: Transaction, keys: Sequence[tuple[ClusterKey, str]], node: str, is_lost: IsLost) -> int:
    """Saves the owners of keys, each with the name of its node, so that any node can answer. Messages of this node that
    waited for them go on or become duplicates; returns how many.

    The node that has decided may be new, or older, or may not have heard of a loss. So a message also goes on when its
    key is lost as far as this node knows.
    """
    db = transaction.db
    count = 0
    for item, name in keys:
        key = item.scope, item.key
        in_keyring = stored_name(db, key, "keyring")
        in_ledger = stored_name(db, key)
        for row, sha256 in db.execute(_WAITING, in_ledger).fetchall():
            stage = str(Stage("taken" if sha256 == item.sha256 else "conflict", name))
            if item.node == node or is_lost(item):
                stage = KEY_OWNED
                before = _read_owner(transaction, item, in_keyring)
                if item.is_taken_over or is_lost(item) or (before is not None and is_lost(before)):
                    db.execute(_TAKE_OVER, in_ledger)
            db.execute("UPDATE message SET stage = ? WHERE id = ?", (stage, row))
            count += 1
        db.execute(_SAVE_OWNER, (*in_keyring, item.node, item.sha256, item.expires))
    return count


def has_expired(db: sqlite3.Connection) -> bool:
    """Whether a message waits for the group's duplicate check although its idempotency key is no longer its own. The
    key has expired here, or belongs to a later message.
    """
    return db.execute(f"SELECT 1 FROM message WHERE {_EXPIRED} LIMIT 1").fetchone() is not None


def release_expired(transaction: Transaction) -> int:
    """Releases the messages that wait for the group's duplicate check with an expired idempotency key. They can no
    longer be duplicates. Returns how many.
    """
    return transaction.db.execute(f"UPDATE message SET stage = '{KEY_OWNED}' WHERE {_EXPIRED}").rowcount
