"""Which deliveries were sent to their target together. A repeat must be the same batch, also after a crash between the
target's response and the commit."""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Sequence

import msgspec

from esb.engine.store.outbox.transaction import Transaction, read_deliveries
from esb.engine.store.records import StoredDelivery

BATCH_NOTE = re.compile(r"\d{1,4} in batch [0-9a-f]{32}\.[^\s:]+")
"""The words in front of the response to a batch, in the note or the reason of a member. Masks cut the text there."""

_SAVE_BATCH = "UPDATE delivery SET batch = ? WHERE id IN (SELECT value FROM json_each(?))"
_MEMBERS = """SELECT id, state = 'due' FROM delivery WHERE batch = ? AND batch <> ''
AND state IN ('due', 'forwarded', 'parked', 'dead') AND target = ? ORDER BY id"""


def save_batches(transaction: Transaction, batches: Sequence[tuple[str, Sequence[int]]]) -> None:
    """Marks these rows as batches: they are always sent together from now on."""
    transaction.db.executemany(_SAVE_BATCH, [(name, msgspec.json.encode(rows).decode()) for name, rows in batches])


def read_batch(db: sqlite3.Connection, name: str, target: str) -> tuple[list[StoredDelivery], bool]:
    """The due deliveries of a batch for this target, in order, and whether they are all that may still be sent. Sending
    only a part under the batch's id would lose the rest, because the target takes it for a repeat."""
    found = db.execute(_MEMBERS, (name, target)).fetchall()
    return read_deliveries(db, [number for number, due in found if due]), all(due for _, due in found)
