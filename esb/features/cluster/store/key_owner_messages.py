"""Messages that another node has accepted, for steps whose state this node owns."""

from __future__ import annotations

from collections.abc import Mapping

from esb.engine.staged.store.continuation import plan_again
from esb.engine.store.outbox import ordering
from esb.engine.store.outbox.rows import Draft, add_messages, pack
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.records import NewMessage
from esb.message.ids import derived_uid
from esb.plugin.remote_steps import Answer

_ANSWER = "INSERT INTO answer (message, step, target, about, data) VALUES (?, ?, ?, ?, ?)"


KEY_OWNER_PREFIX = "keys:"
"""Prefix of the target that leads to the owners of a route's keys."""

_WAITING = """SELECT d.id, d.message, d.size, d.line, d.order_key, m.accepted_at FROM delivery d JOIN message m
ON m.id = d.message WHERE d.target = ? AND d.state = 'due' ORDER BY d.id LIMIT ?"""
_SUPERSEDE = "UPDATE delivery SET state = 'superseded', due = NULL, ended_at = ? WHERE id = ?"
_KNOWN = "SELECT b.sha256 FROM message m LEFT JOIN body b ON b.id = m.body WHERE m.uid = ?"


def forwarded_id(delivery: str) -> str:
    """The id of a message at the node that owns its key, derived from the id of the delivery that brought it."""
    return derived_uid("owner", delivery)


def accept_message(transaction: Transaction, new: NewMessage, answers: Mapping[int, Mapping[str, Answer]]) -> bool:
    """Stores a message with the answers that its steps have had, unless it is here already. False when the stored one
    has another body."""
    stored = transaction.db.execute(_KNOWN, (new.uid,)).fetchone()
    if stored is not None:
        return stored[0] in (None, new.body.sha256)
    chunk = Draft(None, None)
    add_messages(chunk, [new], transaction.numbers, transaction.now)
    row = chunk.messages[0][0]
    transaction.insert([chunk])
    stored = [
        (row, step, target, item.about, pack(item))
        for step, step_answers in answers.items()
        for target, item in step_answers.items()
    ]
    transaction.db.executemany(_ANSWER, stored)
    return True


def replan_waiting(transaction: Transaction, target: str, limit: int) -> int:
    """Plans messages anew that were on their way to a removed step; returns how many, `limit` at most."""
    found = transaction.db.execute(_WAITING, (target, limit)).fetchall()
    for row, message, size, line, key, accepted_at in found:
        transaction.db.execute(_SUPERSEDE, (transaction.now, row))
        transaction.entries.change_state(target, accepted_at, size, "due", "superseded")
        if line is not None:
            ordering.leave_line(transaction, row, target, key)
        plan_again(transaction.db, message)
    return len(found)
