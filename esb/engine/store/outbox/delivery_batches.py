"""Records which deliveries were sent to their target together.

A repeat must be the same batch, also after a crash between the target's response and the commit.
"""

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
    """Returns the due deliveries of a batch for this target, in order, and whether they are all that may still be sent.

    Sending only a part under the batch's id would lose the rest, because the target takes it for a repeat.
    """
    members = db.execute(_MEMBERS, (name, target)).fetchall()
    due_rows = [row for row, is_due in members if is_due]
    is_complete = len(due_rows) == len(members)
    return read_deliveries(db, due_rows), is_complete
