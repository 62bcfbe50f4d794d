"""The idempotency key of a released message, claimed in the transaction of its new plan (R3).

A message may be held before it has a key, and an edit may give it another one. `part_keys.py` has the keys of parts.
"""

from typing import Final

from msgspec.structs import replace

from esb.engine.store.encryption.key_names import stored_name
from esb.engine.store.outbox.handed_over import KEY_PENDING
from esb.engine.store.outbox.idempotency.body_comparison import is_same_json, stored_body
from esb.engine.store.outbox.idempotency.ledger import find_entry, key_scope, save_key, stored_spelling
from esb.engine.store.outbox.idempotency.pending_edits import DUPLICATE_STATES
from esb.engine.store.outbox.rows import HAS_RECIPIENTS, marking_damage
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.records import Original
from esb.engine.store.sqlite.selects import select_value
from esb.engine.store.sqlite.uid_index import find_row
from esb.engine.store.staged.part_keys import HELD_SCOPE, UNSENT_STATES, mark_held
from esb.engine.store.staged.stages import KeyClaim, KeyHolder, OpenMessage, StageProgress
from esb.message.causes import derive_facts

_HAS_PASSED_KEY: Final = f"""SELECT 1 FROM message m WHERE id = ?
AND (parts > 0 OR {HAS_RECIPIENTS} OR (made = 'route' AND parent IS NULL))"""
"""Some of the message is sent. Or it was forwarded to the node of its group, and has the key under its former id."""
_HAS_NO_EFFECT: Final = f"""SELECT 1 FROM message m WHERE id = ? AND state IN {UNSENT_STATES} AND parts = 0
AND body IS NOT NULL AND NOT EXISTS (SELECT 1 FROM delivery WHERE message = m.id)
AND NOT EXISTS (SELECT 1 FROM message WHERE parent = m.id AND made <> 'tap')"""
_HELD_FOR: Final = "SELECT uid, state, cause, reason FROM message WHERE id = ? AND made <> 'part'"
_OWNING_NODE: Final = "SELECT node FROM keyring WHERE scope = ? AND key = ? AND expires > ?"


def allow_held_repeat(transaction: Transaction, row: int) -> None:
    """Records that a message held as a duplicate or a conflict is released on purpose, so that its key does not hold it
    again. Up to 0.6 a conflict had only its reason.
    """
    for uid, state, cause, reason in marking_damage(transaction.db.execute(_HELD_FOR, (row,))).fetchall():
        if (cause or derive_facts("message", state, reason).cause) in ("duplicate", "conflict"):
            mark_held(transaction, uid, state)


def may_repeat(transaction: Transaction, message: OpenMessage) -> bool:
    """Whether a released message is exempt from the duplicate check, and goes on even if its key is taken."""
    is_allowed = find_entry(transaction, (HELD_SCOPE, message.uid)) is not None
    return is_allowed or bool(select_value(transaction.db, _HAS_PASSED_KEY, (message.row,)))


def claim_key(transaction: Transaction, claim: KeyClaim) -> KeyHolder | None:
    """Gives an idempotency key to a released message, and returns None. If another message keeps the key, it returns
    that one instead.

    A message that has ended without any effect loses its key. A claim can be repeated after a crash.
    """
    db = transaction.db
    key = claim.read_key()
    assert key is not None
    scope = key_scope(claim.route, claim.caller)
    name = (scope, stored_spelling(transaction, scope, key, claim.body.sha256))
    found = find_entry(transaction, name)
    if found is not None and (found.message == claim.uid or claim.may_repeat):
        return None
    if found is None or select_value(db, _HAS_NO_EFFECT, (found.row,)):
        save_key(transaction, name, claim.body.sha256, claim.uid, claim.lifetime_s)
        return None
    is_same = found.sha256 == claim.body.sha256 or is_same_json(
        db, stored_body(db, found.message), claim.body, by_value=claim.ignores_spelling
    )
    return KeyHolder(found.message, found.state, is_same)


def apply_claim(transaction: Transaction, progress: StageProgress, claim: KeyClaim) -> StageProgress:
    """Claims the idempotency key of a released message, and returns its progress: its plan, its end as a repeat, or the
    wait for the other nodes.
    """
    claim = replace(claim, may_repeat=may_repeat(transaction, progress.message))
    unplanned = StageProgress(message=progress.message, keys=progress.keys, trace=progress.trace)
    if holder := progress.key_holder or claim_key(transaction, claim):
        return _end_repeat(transaction, unplanned, claim, holder)
    if progress.shares_keys and not (claim.may_repeat or _is_owned_by_node(transaction, claim)):
        return replace(unplanned, stage=KEY_PENDING, config_hash=progress.config_hash)
    return progress


def _is_owned_by_node(transaction: Transaction, claim: KeyClaim) -> bool:
    name = stored_name(transaction.db, (key_scope(claim.route, claim.caller), claim.key), "keyring")
    return bool(select_value(transaction.db, _OWNING_NODE, (*name, transaction.now)) == transaction.node)


def _end_repeat(transaction: Transaction, progress: StageProgress, claim: KeyClaim, holder: KeyHolder) -> StageProgress:
    if holder.has_same_body:
        is_last_copy = holder.state in ("dropped", "expired")
        state = "unmatched" if is_last_copy else DUPLICATE_STATES.get(claim.duplicate, "dropped")
        return replace(progress, state=state, reason=f"duplicate of message {holder.uid}", cause="duplicate")
    if (first := find_row(transaction.db, holder.uid)) is not None:
        transaction.originals.append((progress.message.row, Original(first, is_conflict=True)))
    reason = f"conflict: message {holder.uid} has the same once key with another body. A release sends this one too"
    return replace(progress, state="quarantined", reason=reason, cause="conflict")
