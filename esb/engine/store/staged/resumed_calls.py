"""A released message that calls a route again: its earlier message there goes on where it has failed."""

import sqlite3
from typing import Final, NamedTuple

from esb.engine.store.outbox import transitions
from esb.engine.store.outbox.facts import IS_TO_RECIPIENT
from esb.engine.store.outbox.rows import pack, unpack_values
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.records import NewMessage, StoredDelivery
from esb.engine.store.sqlite.selects import select_value
from esb.engine.store.staged import inherited
from esb.engine.store.staged.continuation import plan_again
from esb.engine.store.staged.edited_bodies import correct_message
from esb.engine.store.staged.final_answers import SENDER_STEP, WriteChoice
from esb.engine.store.staged.passed_work import has_joined_group, is_spent
from esb.message.delivery_marks import release_marks, without_release
from esb.plugin.remote_steps import ROUTE_PREFIX

_CALLED: Final = f"""SELECT state, EXISTS (SELECT 1 FROM answer WHERE message = m.id AND step = {SENDER_STEP})
FROM message m WHERE id = ? AND part = ? AND body IS NOT NULL"""
_AWAITED: Final = f"""SELECT d.id FROM message c JOIN delivery d ON d.message = c.parent AND d.nr = c.part
AND d.target = '{ROUTE_PREFIX}' || c.route WHERE c.id = ? AND c.parent <> ? AND d.ended_at IS NULL"""
_MOVE: Final = """UPDATE message SET part = :nr, parent = :caller,
root = (SELECT coalesce(root, id) FROM message WHERE id = :caller) WHERE id = :row"""
"""A reply goes to the parent, and the caller may be a correction of the message that has made the call."""
_REFUSED: Final = f"""SELECT id FROM delivery WHERE message = ?
AND {IS_TO_RECIPIENT} AND ((state IN ('dead', 'expired') AND NOT maybe_sent AND NOT crashes)
OR (state = 'delivered' AND target = ?))"""


class ResumedCall(NamedTuple):
    """An earlier call of a route that a released message resumes instead of calling again.

    `row` is that of the message in the called route, and `nr` the number of the request that it had to answer.
    `not_found_at` is set if its reply was the "not found" of that target.
    """

    row: int
    nr: int
    is_changed: bool
    choice: WriteChoice | None
    not_found_at: str | None


def resume_call(
    transaction: Transaction, caller: int, call: ResumedCall, new: NewMessage
) -> list[StoredDelivery] | None:
    """Resumes the stored message of an earlier call, so that it answers the caller instead of the `new` message.

    Returns the deliveries that its refused ones had blocked. Returns None if it is gone, answers another request, or
    cannot start anew.
    """
    db = transaction.db
    if (found := db.execute(_CALLED, (call.row, call.nr)).fetchone()) is None:
        return None
    state, has_replied = found
    starts_anew = call.choice is not None and call.choice.name == "from-start"
    if starts_anew and not has_replied and is_spent(db, call.row):
        return None
    for (request,) in db.execute(_AWAITED, (call.row, caller)).fetchall():  # else that caller would wait for ever
        transitions.end_call(transaction, request, "dropped", "a correction of this message has taken the call over")
    db.execute(_MOVE, {"nr": new.part, "caller": caller, "row": call.row})
    if state == "open" or (has_replied and call.not_found_at is None) or has_joined_group(db, call.row):
        transaction.reply_notices.append((call.row, None, ""))
        return []
    if call.is_changed:
        correct_message(transaction, call.row, new.body)
    refused = db.execute(_REFUSED, (call.row, call.not_found_at)).fetchall()
    promoted = [
        due for (row,) in refused for due in transitions.end_delivery(transaction, row, "superseded", recounts=False)
    ]
    _pass_release_on(db, call.row, new)
    plan_again(transaction, call.row, call.choice)
    return promoted


def _pass_release_on(db: sqlite3.Connection, row: int, new: NewMessage) -> None:
    """Makes the stored message in a called route check for newer values at its targets exactly if its caller does.

    It copies the source fields that mark a release from the new call to that message.
    """
    stored = unpack_values(select_value(db, f"SELECT {inherited.SOURCE} FROM message m WHERE id = ?", (row,)))
    source = without_release(stored) | release_marks(new.source)
    inherited.copy_to_parts(db, row, "source")
    db.execute("UPDATE message SET source = ? WHERE id = ?", (pack(source), row))
