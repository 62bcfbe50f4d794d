"""Decides about a message that equals an earlier one except for the time at which it was sent.

Its source leaves that time out of the idempotency key, so the message has a known key with other bytes. It may be a
second attempt of its sender, or a new message with equal content. Nothing tells these two apart.

If the route has its own `once`, that key must be known too. Other content under it stays a conflict.
"""

from typing import Final

from msgspec.structs import replace

from esb.engine.store.outbox.idempotency.ledger import find_entry, key_scope, release_keys, sender_key_scope
from esb.engine.store.outbox.idempotency.pending_edits import end_message, set_uid
from esb.engine.store.outbox.rows import MESSAGE_CELLS, PendingWrite
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.records import Stored
from esb.errors import Conflict
from esb.message.ids import derived_uid
from esb.message.values.filled_key import FilledKey

_REASON: Final = (
    "possible duplicate: it equals {first} except for the time in its header. "
    "If the sender repeats equal messages on purpose, write a once that has this time"
)


def admit_if_resent(transaction: Transaction, pending_write: PendingWrite) -> bool:
    """Turns the conflict of a resent message into a message of its own, which must be registered again. Returns whether
    it did.

    The message is held under the key of its exact bytes, by which its own repeat is recognised. If the earlier message
    has expired, this one takes its place, unless the route has its own `once`.
    """
    acceptance = pending_write.acceptance
    if acceptance is None or acceptance.exact_key is None or not isinstance(pending_write.outcome, Conflict):
        return False
    message = acceptance.message
    exact_key = acceptance.exact_key
    content_key = acceptance.content_key
    if content_key is None:
        key = "" if acceptance.key is None else acceptance.key.text
        first = find_entry(transaction, (key_scope(message.route, message.caller), key))
    else:
        first = find_entry(transaction, (sender_key_scope(message.route, message.caller), content_key))
        if first is None:
            return False
    uid = derived_uid(message.uid, "resent", exact_key, repr(message.accepted_at))
    set_uid(pending_write, position=0, uid=uid)
    acceptance = replace(acceptance, message=replace(message, uid=uid), elsewhere=None)
    cells = MESSAGE_CELLS.read(pending_write.messages[0])
    if first is not None and first.state == "expired" and content_key is None:
        release_keys(transaction, first.message)
        pending_write.acceptance = acceptance
        pending_write.outcome = Stored(uid=uid, state=cells.state, message=cells.id, deliveries=pending_write.rows)
        return True
    # After a change of the number of workers, another store may have the earlier message.
    earlier = None if first is None else Stored(uid=first.message, duplicate=True, state=first.state)
    reason = _REASON.format(first="an earlier message" if earlier is None else f"message {earlier.uid}")
    end_message(transaction, pending_write, position=0, state="quarantined", reason=reason, cause="returned")
    pending_write.acceptance = replace(acceptance, key=FilledKey(exact_key), content_key=None)
    pending_write.outcome = Stored(
        uid=uid, is_own_message=True, state="quarantined", message=cells.id, resembles=earlier
    )
    return True
