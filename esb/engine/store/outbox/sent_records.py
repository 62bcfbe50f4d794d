"""The request and the response of each delivery's last attempt. A record refers to the body of its delivery, so that
the bytes are stored once."""

from __future__ import annotations

from collections.abc import Sequence

from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.records import Settlement
from esb.engine.store.sqlite.bulk_insert import BulkInsert

_SAVE = BulkInsert("sent (delivery, route, delivered_at, body, record)")


def save_records(transaction: Transaction, outcomes: Sequence[Settlement]) -> None:
    """Saves the records of these outcomes. Each replaces the record of an earlier attempt."""
    now = transaction.now
    rows = [
        (row.row, row.route, now if item.state == "delivered" else None, row.body_id, item.sent)
        for item in outcomes
        if item.sent is not None
        for row in (item.delivery,)
    ]
    _SAVE.insert(transaction.db, rows)
