"""A corrected row or message inherits the requests of the message that it corrects.

They become its requests from before a release, so the rules of a release decide about each (`final_answers.py`).
"""

import sqlite3
from typing import Final

from esb.engine.store.encryption.key_names import stored_name
from esb.engine.store.outbox.idempotency.ledger import save_key
from esb.engine.store.outbox.idempotency.source_ids import SOURCE_ID_LIFETIME_S
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.records import Original
from esb.engine.store.sqlite.selects import select_value
from esb.engine.store.staged.final_answers import (
    HAS_FAILED,
    EarlierRequest,
    add_earlier_requests,
    read_inherited,
)

_PRUNED_SCOPE: Final = "pruned writes"
"""The scope of the failed parts whose writes are no longer stored. A key knows a part by its uid, a file by its row."""
_WITH_REQUESTS: Final = f"""SELECT id, uid FROM message m WHERE id IN (SELECT value FROM json_each(?))
AND made = 'part' AND {HAS_FAILED} AND EXISTS (SELECT 1 FROM answer WHERE message = m.id)"""


def inherit_requests(db: sqlite3.Connection, row: int, original: Original) -> bool:
    """Gives a message the requests of its original. Returns whether there were any."""
    found = read_inherited(db, original.row)
    # The original of a conflict may make further writes before an operator releases the conflict.
    add_earlier_requests(db, row, [*found, EarlierRequest(sent_by=original.row)] if original.is_conflict else found)
    return bool(found)


def has_written(db: sqlite3.Connection, row: int) -> bool:
    """Whether a message that has failed may have changed another system."""
    return any(item.done or item.unsure or item.called for item in read_inherited(db, row))


def has_pruned_writes(db: sqlite3.Connection, part: int | str) -> bool:
    """Whether the part with this row or uid has made writes that can no longer be inherited."""
    query = "SELECT 1 FROM ledger WHERE scope = ? AND key = ?"
    return select_value(db, query, stored_name(db, (_PRUNED_SCOPE, str(part)))) is not None


def save_pruned_writes(transaction: Transaction, rows: str | bytes) -> None:
    """Remembers which failed parts have changed another system, before the evidence of that is pruned.

    The evidence is the answers of these rows (a JSON array).
    """
    for row, uid in transaction.db.execute(_WITH_REQUESTS, (rows,)).fetchall():
        if has_written(transaction.db, row):
            mark_pruned_writes(transaction, str(row), uid)
            mark_pruned_writes(transaction, uid, uid)


def mark_pruned_writes(transaction: Transaction, name: str, uid: str) -> None:
    """Records that the failed part `uid` has made writes to other systems whose records are pruned, so that its
    correction cannot inherit them. `name` is its row or its uid.
    """
    save_key(transaction, (_PRUNED_SCOPE, name), b"", uid, SOURCE_ID_LIFETIME_S)
