"""Stores the state of a cluster node's shared work: deliveries forwarded to the broker, messages that wait for a
decision on their idempotency key, and the list of nodes.

A bus that runs alone afterwards takes all of that work back.
"""

import json
import sqlite3
from collections.abc import Mapping

from esb.engine.store.outbox.idempotency.ledger import IS_KEY
from esb.engine.store.outbox.rows import DELIVERY_CELLS, MAYBE_SENT_NOTE, RELEASED_NOTE, PendingWrite
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.parts.registry import count_rows_of
from esb.engine.store.sqlite import cursor_table

_MEMBERS = ("group", "roster")
_RECLAIM = """UPDATE delivery SET state = 'due', due = ?, holder = NULL, maybe_sent = 1, note = ? WHERE id IN
(SELECT id FROM delivery WHERE state = 'forwarded' AND target = ? AND holder = coalesce(?, holder) LIMIT ?)"""

KEY_PENDING = "key"
"""The stage of a message while the group is asked for its idempotency key."""
KEY_OWNED = "plan"
"""The stage of a message whose key belongs to this node, so that it can be planned."""
KEY_TAKEN_OVER = "taken over"
"""The state in the ledger of a key that a lost node had. That node may have sent the deliveries of its message."""
_TAKEN_OVER = f"""SELECT DISTINCT m.id FROM message m CROSS JOIN message k ON k.id IN (m.id, m.parent, m.root)
CROSS JOIN ledger l ON l.message = k.uid AND {IS_KEY} AND l.state = '{KEY_TAKEN_OVER}'
WHERE m.id IN (SELECT value FROM json_each(?))"""
MAX_FRAME_BYTES = 1 << 20
"""Approximate size of all bodies of one frame. A delivery with a larger body is not sent to the broker but stays at its
node."""


def save_members(transaction: Transaction, data: bytes) -> None:
    """Saves the encoded list of the nodes in the group, in place of the earlier one."""
    cursor_table.save(transaction.db, *_MEMBERS, data)


def delete_members(transaction: Transaction) -> None:
    """Deletes the list of the group's nodes, because the bus runs without a group."""
    cursor_table.delete(transaction.db, *_MEMBERS)


def read_members(db: sqlite3.Connection) -> bytes | None:
    """Returns the encoded list of the nodes in the group, or None if there is none."""
    return cursor_table.read(db, *_MEMBERS)


def is_queue_name(holder: str | None) -> bool:
    """Whether the `holder` stored with a delivery names a queue of the broker, or is not set. Then this node has
    delivered it. Any other holder is the node that did.
    """
    return holder is None or "." in holder


def reclaim(transaction: Transaction, target: str, holder: str | None, limit: int, *, agreed: bool) -> int:
    """Makes forwarded deliveries of this target due again, with the same ids, and returns how many.

    `holder` limits this to one queue. With `agreed` a person has confirmed it.
    """
    note = RELEASED_NOTE if agreed else MAYBE_SENT_NOTE
    return transaction.db.execute(_RECLAIM, (transaction.now, note, target, holder, limit)).rowcount


def mark_taken_over(transaction: Transaction, pending_writes: Mapping[int, PendingWrite]) -> None:
    """Marks new deliveries as possibly sent, if the idempotency key of their message or its ancestor was taken over
    from a lost node, which may have sent them.

    `pending_writes` are inserted already, and given by the row of the message that made them.
    """
    db = transaction.db
    if db.execute("SELECT 1 FROM keyring LIMIT 1").fetchone() is None:
        return
    for (message,) in db.execute(_TAKEN_OVER, (json.dumps(list(pending_writes)),)).fetchall():
        marked = [(MAYBE_SENT_NOTE, DELIVERY_CELLS.read(cells).id) for cells in pending_writes[message].deliveries]
        db.executemany("UPDATE delivery SET maybe_sent = 1, note = ? WHERE id = ? AND state = 'due'", marked)
        for row in pending_writes[message].rows:
            row.maybe_sent = True
            row.maybe_received = True


def count_by_target(db: sqlite3.Connection) -> list[tuple[str, int]]:
    """Returns how many deliveries the broker has, by target."""
    query = f"SELECT target, {count_rows_of('d.message')} FROM delivery d WHERE state = 'forwarded' GROUP BY target"
    return db.execute(query).fetchall()


def list_queues(db: sqlite3.Connection) -> list[tuple[str, str]]:
    """Returns each target of forwarded deliveries with the queues that they are in."""
    return db.execute("SELECT DISTINCT target, holder FROM delivery WHERE state = 'forwarded'").fetchall()


def release_all(transaction: Transaction) -> int:
    """Lets all messages go on that wait for other nodes to decide on their idempotency key, and returns how many.
    Without a group no other node can own a key.
    """
    return transaction.db.execute(
        f"UPDATE message SET stage = '{KEY_OWNED}' WHERE stage <> '' AND stage = '{KEY_PENDING}'"
    ).rowcount


def delete_expired(transaction: Transaction, limit: int) -> int:
    """Deletes up to `limit` expired idempotency keys from the group's table `keyring`, and returns how many."""
    return transaction.db.execute(
        "DELETE FROM keyring WHERE (scope, key) IN (SELECT scope, key FROM keyring WHERE expires <= ? LIMIT ?)",
        (transaction.now, limit),
    ).rowcount
