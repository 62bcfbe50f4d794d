"""Applies idempotency keys to the messages that one route hands to another."""

from collections.abc import Mapping, Sequence

from esb.engine.store.outbox.idempotency.ledger import find_entry, key_scope, save_key, stored_spelling
from esb.engine.store.outbox.idempotency.pending_edits import (
    DUPLICATE_STATES,
    ID_CELL,
    UID_CELL,
    end_message,
    find_message,
    remove_message,
    set_uid,
)
from esb.engine.store.outbox.rows import HandoverKey, PendingWrite
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.records import Original
from esb.engine.store.sqlite import uid_index
from esb.message.ids import derived_uid


def register_handovers(transaction: Transaction, pending_writes: Sequence[PendingWrite]) -> Mapping[int, str]:
    """Deduplicates by idempotency key the new messages that one route passes to another.

    A known one is not made again, or is kept as the route says; one with another body needs attention; new ones get
    their keys written. The reason is noted at the message that would have made it. Returns these reasons, by row, for
    messages that are in no pending write.
    """
    notes: dict[int, str] = {}
    for pending_write in pending_writes:
        for handover in pending_write.handover_keys or ():
            _register_handover(transaction, pending_write, handover, notes)
    return notes


def _register_handover(
    transaction: Transaction, pending_write: PendingWrite, handover: HandoverKey, notes: dict[int, str]
) -> None:
    """Saves the idempotency key of a message that is handed to another route. If the key is known, removes that message
    or ends it as a duplicate or conflict instead.
    """
    position = find_message(pending_write, UID_CELL, handover.uid)
    if position is None:
        return  # it was removed with the message that would have handed it on
    scope = key_scope(handover.route, handover.caller)
    name = (scope, stored_spelling(transaction, scope, handover.key, handover.payload))
    entry = find_entry(transaction, name)
    is_duplicate = entry is not None and entry.sha256 == handover.payload
    if is_duplicate and handover.duplicate == "answer":
        reason = f"duplicate: route {handover.route} has the key {handover.key.text!r:.80} already"
        remove_message(transaction, pending_write, position, reason=reason, notes=notes)
        return
    row = pending_write.messages[position][ID_CELL]
    uid = handover.uid
    if entry is not None or uid_index.find_row(transaction.db, uid) is not None:
        uid = derived_uid(uid, "again", transaction.node, str(row))
        set_uid(pending_write, position, uid)
    if entry is None:
        save_key(transaction, name, payload=handover.payload, uid=uid, lifetime_s=handover.lifetime_s)
        return
    first_use = f"message {entry.message} had the key {handover.key.text!r:.80} first"
    if is_duplicate:
        state = DUPLICATE_STATES[handover.duplicate]
        end_message(
            transaction, pending_write, position, state=state, reason=f"duplicate: {first_use}", cause="duplicate"
        )
    else:
        reason = f"conflict with another body: {first_use}"
        end_message(transaction, pending_write, position, state="quarantined", reason=reason, cause="conflict")
        pending_write.originals += ((row, Original(entry.row, is_conflict=True)),)
