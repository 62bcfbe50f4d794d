"""Ends a failed message in a called route when its caller is held for that failure, so that one failure makes one held
item.
"""

from __future__ import annotations

from typing import Final

from esb.engine.store.outbox import transitions
from esb.engine.store.outbox.facts import IS_TO_RECIPIENT, STEP_OF_REQUEST, Stage
from esb.engine.store.outbox.rows import HELD_STATES
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.records import StoredDelivery
from esb.engine.store.staged.part_keys import change_held
from esb.engine.store.staged.stages import StageProgress
from esb.plugin.remote_steps import ROUTE_PREFIX, UNDO_PREFIX

_FAILED: Final = f"""SELECT c.id, c.reason, d.error FROM message c JOIN delivery d
ON d.message = c.parent AND d.target = '{ROUTE_PREFIX}' || c.route AND d.nr = c.part
WHERE c.parent = ? AND c.made = 'call' AND d.{STEP_OF_REQUEST} = ? AND d.state <> 'delivered'
AND d.nr NOT IN (SELECT nr FROM answer WHERE message = c.parent AND nr IS NOT NULL AND target GLOB '{UNDO_PREFIX}*')"""
"""A failed undo is a failure of its own."""
_REFUSED: Final = f"""SELECT id, error FROM delivery
WHERE message = ? AND {IS_TO_RECIPIENT} AND state = 'dead' AND NOT maybe_sent AND NOT crashes"""


def supersede_failures(transaction: Transaction, progress: StageProgress) -> list[StoredDelivery]:
    """Ends the called messages and dead letters whose failure has become the reason of their held caller. Returns the
    deliveries that these had blocked.

    The texts are compared as a whole, and no word is read. A called message can fail in several places, and the caller
    shows only one of them: another failure must stay in the lists, or nobody would see it.
    """
    promoted: list[StoredDelivery] = []
    if not progress.has_failed or progress.state not in HELD_STATES:
        return promoted
    place = progress.message.row, int(Stage.parse(progress.message.stage).detail)
    for called, reason, call_error in transaction.db.execute(_FAILED, place).fetchall():
        if reason and call_error.endswith(reason):
            change_held(transaction, called, "superseded", reason)
        for row, error in transaction.db.execute(_REFUSED, (called,)).fetchall():
            if call_error.endswith(error):
                promoted += transitions.end_delivery(transaction, row, "superseded")
    return promoted
