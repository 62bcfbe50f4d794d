"""Sends one message again: a delivered delivery, or a message that its route has dropped."""

from __future__ import annotations

import sqlite3
from collections.abc import Sequence

from esb.admin.store.replay import Output, resend_outputs
from esb.engine.staged.store.continuation import plan_again
from esb.engine.store.encryption.statements import opened
from esb.engine.store.journal_chain import OperatorAction, log_action
from esb.engine.store.outbox.transaction import Transaction
from esb.features.replay.records import is_unchanged

_DROPPED = f"""SELECT id, route, accepted_at FROM message m WHERE uid = ? AND state = 'dropped' AND body IS NOT NULL
AND made IN ('source', 'part', 'route') AND {opened("reason")} NOT LIKE '%duplicate%'
AND {opened("reason")} NOT LIKE 'discarded%'
AND NOT EXISTS (SELECT 1 FROM delivery WHERE message = m.id) AND NOT EXISTS (SELECT 1 FROM message WHERE parent = m.id)
"""


def find_dropped(db: sqlite3.Connection, uid: str) -> int | None:
    """The row of a message that its route has dropped, and of which nothing was made."""
    found = db.execute(_DROPPED, (uid,)).fetchone()
    return None if found is None else int(found[0])


def reopen_dropped(transaction: Transaction, uid: str, act: OperatorAction) -> list[str]:
    """Lets the running configuration plan such a message again. Returns its id, unless it has changed meanwhile."""
    found = transaction.db.execute(_DROPPED, (uid,)).fetchone()
    if found is None:
        return []
    row, route, accepted_at = found
    plan_again(transaction.db, row)
    transaction.entries.add_message(route, accepted_at, "dropped", -1)
    log_action(transaction, act, f"message {uid}")
    return [uid]


def repeat_delivery(transaction: Transaction, name: str, outputs: Sequence[Output], act: OperatorAction) -> list[str]:
    """Adds a round to a delivered delivery and returns its id, unless it has a later round."""
    if not is_unchanged(transaction.db, name, "delivered"):
        return []
    return list(resend_outputs(transaction, {name: outputs}, act).values())
