"""Ends a delivery that is no longer needed, or whose failure another item stands for."""

from __future__ import annotations

from typing import Final

from esb.engine.store.outbox import ordering
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.records import DeliveryState, StoredDelivery

_READ: Final = """SELECT d.target, d.size, d.state, d.line, d.order_key, m.accepted_at
FROM delivery d JOIN message m ON m.id = d.message WHERE d.id = ?"""
_END: Final = "UPDATE delivery SET state = ?, due = NULL, fingerprint = NULL, ended_at = ? WHERE id = ?"


def supersede_delivery(transaction: Transaction, row: int, after: DeliveryState = "superseded") -> list[StoredDelivery]:
    """Gives it the state `after`. Returns the deliveries that it had blocked."""
    target, size, state, line, key, accepted_at = transaction.db.execute(_READ, (row,)).fetchone()
    transaction.db.execute(_END, (after, transaction.now, row))
    transaction.entries.change_state(target, accepted_at, size, state, after)
    return [] if line is None else [*ordering.leave_line(transaction, row, target, key)]
