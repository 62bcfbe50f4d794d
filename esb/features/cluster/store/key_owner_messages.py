"""Messages that another node has accepted, for steps whose state this node owns."""

from __future__ import annotations

from collections.abc import Mapping

from esb.engine.store.outbox.rows import Draft, add_messages, pack
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.records import NewMessage
from esb.plugin.remote_steps import Answer

_ANSWER = "INSERT INTO answer (message, step, target, about, data) VALUES (?, ?, ?, ?, ?)"
_KNOWN = "SELECT b.sha256 FROM message m LEFT JOIN body b ON b.id = m.body WHERE m.uid = ?"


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
