"""Everything that was made of one probe message, and its removal."""

from __future__ import annotations

import sqlite3

from msgspec import Struct

from esb.admin.store.dead_letters import ActionResult, discard_deliveries, discard_messages
from esb.engine.store.journal_chain import OperatorAction
from esb.engine.store.journeys import DeliveryRow, list_deliveries
from esb.engine.store.outbox.rows import HELD_STATES
from esb.engine.store.outbox.transaction import Transaction, read_deliveries
from esb.engine.store.records import StoredDelivery

_FAMILY = """WITH RECURSIVE family (id) AS (SELECT id FROM message WHERE uid = ?
UNION ALL SELECT m.id FROM message m JOIN family f ON m.parent = f.id)
SELECT m.id, m.state, m.stage FROM family f CROSS JOIN message m ON m.id = f.id ORDER BY m.id"""


class ProbeFamily(Struct, frozen=True, kw_only=True):
    """A message with its parts and hand-overs. `rows` and `deliveries` are their deliveries, for display and as they
    were sent. `held` are the messages that need attention; `staged`: one is still to be planned."""

    staged: bool
    held: tuple[int, ...]
    rows: tuple[DeliveryRow, ...]
    deliveries: tuple[StoredDelivery, ...]

    @property
    def is_finished(self) -> bool:
        """Whether every delivery has ended or needs attention."""
        return not self.staged and all(row.state not in ("due", "forwarded") for row in self.rows)


def read_family(db: sqlite3.Connection, uid: str) -> ProbeFamily:
    """Everything that was made of a message so far."""
    messages = db.execute(_FAMILY, (uid,)).fetchall()
    rows = [row for number, *_ in messages for row in list_deliveries(db, message=number, with_attempts=True)]
    return ProbeFamily(
        staged=any(stage for _, _, stage in messages),
        held=tuple(number for number, state, _ in messages if state in HELD_STATES),
        rows=tuple(rows),
        deliveries=tuple(read_deliveries(db, [row.row for row in rows])),
    )


def discard_family(transaction: Transaction, found: ProbeFamily, act: OperatorAction) -> ActionResult:
    """Discards the dead letters of a probe, so that they raise no alert."""
    stuck = [row.row for row in found.rows if row.state in ("dead", "parked")]
    return discard_deliveries(transaction, stuck, act) + discard_messages(transaction, found.held, act)
