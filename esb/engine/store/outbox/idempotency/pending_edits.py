"""Changes the rows of a duplicate or conflicting message before they are inserted: ends that message, removes it, or
gives it another uid.
"""

from collections.abc import Mapping

from esb.engine.store.outbox.rows import DELIVERY_CELLS, HELD_STATES, MESSAGE_CELLS, PendingWrite, fingerprint
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.records import MessageState, Stored
from esb.engine.store.sqlite import body_table
from esb.message.causes import Cause

DUPLICATE_STATES: Mapping[str, MessageState] = frozendict({"drop": "dropped", "park": "unmatched"})
"""The state of a duplicate that is kept."""
ID_CELL, UID_CELL = MESSAGE_CELLS.positions("id", "uid")
_PARENT, _REASON, _BODY = MESSAGE_CELLS.positions("parent", "reason", "body")
_OF_MESSAGE, _DELIVERY_BODY = DELIVERY_CELLS.positions("message", "body")


def find_message(pending_write: PendingWrite, column: int, value: object) -> int | None:
    """Returns the position in the pending write of the first message that has this value in a column."""
    for position, cells in enumerate(pending_write.messages):
        if cells[column] == value:
            return position
    return None


def end_message(
    transaction: Transaction, pending_write: PendingWrite, position: int, state: str, reason: str, cause: Cause
) -> None:
    """Ends a message of the pending write in this state, with its body and without its deliveries and hand-overs."""
    row = pending_write.messages[position][ID_CELL]
    _remove_children(transaction, pending_write, row, reason="", notes={})
    cells = MESSAGE_CELLS.replace(
        pending_write.messages[position],
        stage="",
        state=state,
        reason=reason,
        open=0,
        worst=0,
        cause=cause,
        fingerprint=fingerprint(reason) if state in HELD_STATES else None,
        closed_at=transaction.now,
    )
    pending_write.messages[position] = cells
    notices = []
    for message, answer, target in pending_write.reply_notices or ():
        notices.append((message, None if message == row else answer, target))
    pending_write.reply_notices = notices or None
    bodies = {delivery[_DELIVERY_BODY] for delivery in pending_write.deliveries if delivery[_OF_MESSAGE] == row}
    _remove_deliveries(transaction, pending_write, row, bodies - {cells[_BODY]})


def _remove_deliveries(transaction: Transaction, pending_write: PendingWrite, message: int, bodies: set[int]) -> None:
    """Removes a message's deliveries, and these bodies, from the pending write."""
    files = {row[body_table.FILE] for row in pending_write.bodies if row[body_table.ID] in bodies} - {None}
    transaction.removed_files += files
    pending_write.body_files = (
        None if pending_write.body_files is None else [name for name in pending_write.body_files if name not in files]
    )
    pending_write.bodies = [row for row in pending_write.bodies if row[body_table.ID] not in bodies]
    pending_write.deliveries = [row for row in pending_write.deliveries if row[_OF_MESSAGE] != message]
    pending_write.rows[:] = [row for row in pending_write.rows if row.message != message]


def remove_message(
    transaction: Transaction, pending_write: PendingWrite, position: int, reason: str, notes: dict[int, str]
) -> None:
    """Removes the rows of a message, and of the messages that it hands on, from the pending write.

    Its parent gets the reason: in the pending write, or else in `notes`.
    """
    cells = pending_write.messages.pop(position)
    removed = MESSAGE_CELLS.read(cells)
    bodies = {row[_DELIVERY_BODY] for row in pending_write.deliveries if row[_OF_MESSAGE] == removed.id}
    _remove_deliveries(transaction, pending_write, removed.id, {removed.body, *bodies})
    if pending_write.business_keys is not None:
        pending_write.business_keys = [
            (value, name, row) for value, name, row in pending_write.business_keys if row != removed.id
        ]
    parent = find_message(pending_write, ID_CELL, removed.parent)
    if parent is None:
        notes[removed.parent] = reason
    elif not pending_write.messages[parent][_REASON]:
        pending_write.messages[parent] = MESSAGE_CELLS.replace(pending_write.messages[parent], reason=reason)
    _remove_children(transaction, pending_write, removed.id, reason=reason, notes=notes)


def _remove_children(
    transaction: Transaction, pending_write: PendingWrite, parent: int, reason: str, notes: dict[int, str]
) -> None:
    """Removes the messages that were made of the message in the row `parent` from the pending write."""
    while True:
        position = find_message(pending_write, _PARENT, parent)
        if position is None:
            return
        remove_message(transaction, pending_write, position, reason=reason, notes=notes)


def change_uid(pending_write: PendingWrite, uid: str) -> None:
    """Gives the pending write's own message another uid."""
    set_uid(pending_write, position=0, uid=uid)
    if isinstance(pending_write.outcome, Stored):
        before = pending_write.outcome
        pending_write.outcome = Stored(
            uid=uid, state=before.state, message=before.message, deliveries=before.deliveries
        )


def set_uid(pending_write: PendingWrite, position: int, uid: str) -> None:
    """Sets the uid of the message at this position in the pending write, also in its due deliveries."""
    row = MESSAGE_CELLS.replace(pending_write.messages[position], uid=uid)
    pending_write.messages[position] = row
    for delivery in pending_write.rows:
        if delivery.message == row[ID_CELL]:
            delivery.uid = uid
