"""Changes a draft that has a repeat or a conflict: ends that message, removes it, or gives it another uid."""

from __future__ import annotations

from collections.abc import Mapping

from esb.engine.store.outbox.rows import DELIVERY_CELLS, HELD_STATES, MESSAGE_CELLS, Draft, fingerprint
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.records import MessageState, Stored
from esb.engine.store.sqlite import body_table
from esb.message.causes import Cause

DUPLICATE_STATES: Mapping[str, MessageState] = {"drop": "dropped", "park": "unmatched"}
"""The state of a duplicate that is kept."""
ID_CELL, UID_CELL = MESSAGE_CELLS.positions("id", "uid")
_PARENT, _REASON, _BODY = MESSAGE_CELLS.positions("parent", "reason", "body")
_OF_MESSAGE, _DELIVERY_BODY = DELIVERY_CELLS.positions("message", "body")


def find_message(draft: Draft, column: int, value: object) -> int | None:
    """Returns the position in the draft of the first message that has this value in a column."""
    for position, cells in enumerate(draft.messages):
        if cells[column] == value:
            return position
    return None


def end_message(transaction: Transaction, draft: Draft, position: int, state: str, reason: str, cause: Cause) -> None:
    """Ends a message of the draft in this state, with its body and without its deliveries and hand-overs."""
    row = draft.messages[position][ID_CELL]
    _remove_children(transaction, draft, row, reason="", notes={})
    cells = MESSAGE_CELLS.replace(
        draft.messages[position],
        stage="",
        state=state,
        reason=reason,
        open=0,
        worst=0,
        cause=cause,
        fingerprint=fingerprint(reason) if state in HELD_STATES else None,
        closed_at=transaction.now,
    )
    draft.messages[position] = cells
    notices = []
    for message, answer, target in draft.reply_notices or ():
        notices.append((message, None if message == row else answer, target))
    draft.reply_notices = notices or None
    bodies = {delivery[_DELIVERY_BODY] for delivery in draft.deliveries if delivery[_OF_MESSAGE] == row}
    _remove_deliveries(transaction, draft, row, bodies - {cells[_BODY]})


def _remove_deliveries(transaction: Transaction, draft: Draft, message: int, bodies: set[int]) -> None:
    """Removes a message's deliveries, and these bodies, from the draft."""
    files = {row[body_table.FILE] for row in draft.bodies if row[body_table.ID] in bodies} - {None}
    transaction.removed_files += files
    draft.body_files = None if draft.body_files is None else [name for name in draft.body_files if name not in files]
    draft.bodies = [row for row in draft.bodies if row[body_table.ID] not in bodies]
    draft.deliveries = [row for row in draft.deliveries if row[_OF_MESSAGE] != message]
    draft.rows[:] = [row for row in draft.rows if row.message != message]


def remove_message(transaction: Transaction, draft: Draft, position: int, reason: str, notes: dict[int, str]) -> None:
    """Removes the rows of a message, and of the messages that it hands on, from the draft.

    Its parent gets the reason: in the draft, or else in `notes`.
    """
    cells = draft.messages.pop(position)
    removed = MESSAGE_CELLS.read(cells)
    bodies = {row[_DELIVERY_BODY] for row in draft.deliveries if row[_OF_MESSAGE] == removed.id}
    _remove_deliveries(transaction, draft, removed.id, {removed.body, *bodies})
    if draft.business_keys is not None:
        draft.business_keys = [(value, name, row) for value, name, row in draft.business_keys if row != removed.id]
    parent = find_message(draft, ID_CELL, removed.parent)
    if parent is None:
        notes[removed.parent] = reason
    elif not draft.messages[parent][_REASON]:
        draft.messages[parent] = MESSAGE_CELLS.replace(draft.messages[parent], reason=reason)
    _remove_children(transaction, draft, removed.id, reason=reason, notes=notes)


def _remove_children(transaction: Transaction, draft: Draft, parent: int, reason: str, notes: dict[int, str]) -> None:
    """Removes the messages that were made of the message in the row `parent` from the draft."""
    while True:
        position = find_message(draft, _PARENT, parent)
        if position is None:
            return
        remove_message(transaction, draft, position, reason=reason, notes=notes)


def change_uid(draft: Draft, uid: str) -> None:
    """Gives the draft's own message another uid."""
    set_uid(draft, position=0, uid=uid)
    if isinstance(draft.outcome, Stored):
        before = draft.outcome
        draft.outcome = Stored(uid=uid, state=before.state, message=before.message, deliveries=before.deliveries)


def set_uid(draft: Draft, position: int, uid: str) -> None:
    """Sets the uid of the message at this position in the draft, also in its due deliveries."""
    row = MESSAGE_CELLS.replace(draft.messages[position], uid=uid)
    draft.messages[position] = row
    for delivery in draft.rows:
        if delivery.message == row[ID_CELL]:
            delivery.uid = uid
