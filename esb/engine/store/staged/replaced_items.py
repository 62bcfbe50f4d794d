"""Ends a held message or delivery that a later one has replaced: with a newer value, or as its held repeat."""

from typing import Final, Literal

from esb.engine.store.earlier_messages import is_of_earlier_release
from esb.engine.store.outbox import transitions
from esb.engine.store.outbox.hold_history import add_note
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.sqlite.selects import select_value
from esb.engine.store.staged.awaited_parts import is_awaited
from esb.engine.store.staged.part_keys import IS_DONE_BY_REQUESTS

Replacement = Literal["overwritten", "repeated"]

_NOTES: Final = frozendict(
    overwritten="superseded by {}, which has delivered a newer value",
    repeated="superseded by {}, which is the same and is held in its place",
)
_OF_MESSAGE: Final = "SELECT id, reason FROM message WHERE id = ? AND edited IS NULL AND cause = ''"
"""A message with a cause, such as a conflict or an unknown order, waits for the decision of a person."""
_OF_DELIVERY: Final = """SELECT m.id, d.error FROM delivery d CROSS JOIN message m ON m.id = d.message
WHERE d.id = ? AND d.edited IS NULL AND m.edited IS NULL AND m.made <> 'call' AND d.cause <> 'outdated'"""


def end_replaced(transaction: Transaction, row: int, *, is_message: bool, cause: Replacement, newer: str) -> bool:
    """Ends a held item as superseded by the one with the id `newer`, and returns whether it has.

    An item stays if a person has edited it, if it is a repair that was held back, or if a caller or a group waits for
    it. An item of an earlier release ends only for its repeat, which a person can send in its place.

    It must be in no line. It keeps its reason, by which its row is recognised when the sender returns it.
    """
    db = transaction.db
    found = db.execute(_OF_MESSAGE if is_message else _OF_DELIVERY, (row,)).fetchone()
    if found is None or (is_message and is_awaited(db, row)):
        return False
    message, reason = found
    if cause == "overwritten" and is_of_earlier_release(db, message):
        return False
    if is_message:
        transitions.end_message(transaction, row, "superseded", reason, cause)
    else:
        transitions.end_delivery(transaction, row, "superseded", reason, cause)
        if select_value(db, IS_DONE_BY_REQUESTS, (message,)):
            transitions.end_message(transaction, message, "superseded", reason, cause)
    add_note(db, message, _NOTES[cause].format(newer))
    return True
