"""Counts single rows where a split with `size` puts many rows into one message (a part). The accounting counts such a
part only once.
"""

from __future__ import annotations

from esb.engine.store.outbox.accounting import hour_of
from esb.engine.store.outbox.rows import marking_damage, read_params
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.records import StoredDelivery
from esb.message.csv.joined_rows import (
    JOINED_DELIVERIES,
    JOINED_ENTRY,
    JOINED_MESSAGES,
    ROWS_BOOK,
    DeliveryRows,
    count_joined,
)

_PARAMS = "SELECT params FROM delivery WHERE message = ? AND round = 0 AND params IS NOT NULL"


def count_made(transaction: Transaction, route: str, created: float, rows: int) -> None:
    """Adds to the count of a route's rows that were joined into parts. A negative number counts rows that have left a
    part.
    """
    transaction.entries.add((ROWS_BOOK, route, hour_of(created), JOINED_ENTRY), rows)
    transaction.entries.add((JOINED_MESSAGES, route, hour_of(created), "accepted"), rows)


def count_copied(transaction: Transaction, route: str, created: float, rows: int, state: str) -> None:
    """Subtracts rows of a part that get messages of their own, so that they are not counted twice. `state` is that of
    their part.
    """
    count_made(transaction, route, created, -rows)
    if state == "done":  # else they leave a delivery of the part, which `count_ended` sees
        transaction.entries.add((JOINED_MESSAGES, route, hour_of(created), state), -rows)


def count_delivered(transaction: Transaction, delivery: StoredDelivery) -> None:
    """Counts the rows that a target has taken with a delivery."""
    rows = count_joined(delivery.values) - len(delivery.left_rows or ())
    transaction.entries.add((JOINED_DELIVERIES, delivery.target, hour_of(delivery.accepted_at), delivery.route), rows)


def count_ended(transaction: Transaction, message: int, route: str, created: float, state: str, sign: int = 1) -> None:
    """Adds the rows of an ended multi-row part to the row counts of its end state, except the one that the accounting
    counts as the message. The `sign` -1 takes them out of that state again.
    """
    stored = marking_damage(transaction.db.execute(_PARAMS, (message,)))
    of_deliveries = (DeliveryRows.of(read_params(params).values) for (params,) in stored)
    sent = [joined for joined in of_deliveries if joined is not None]
    if sent:
        taken_out = sum(len(joined.left) for joined in sent)
        rows = len(sent[0].index_steps) - 1 - taken_out  # the accounting has counted one row as the message
        transaction.entries.add((JOINED_MESSAGES, route, hour_of(created), state), sign * rows)
