"""The accounting of messages that were delivered without being saved."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from esb.engine.store.outbox import repairs
from esb.engine.store.outbox.accounting import ORIGIN_ENTRIES, PRUNED_PREFIX, hour_of
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.records import NewMessage

UNSAVED_BOOK = "not kept"
"""Beside the accounting: their deliveries by route and target."""


def count_unsaved(transaction: Transaction, messages: Sequence[NewMessage]) -> None:
    """Accounts for delivered messages without rows as if they had been stored and pruned. They are of one route, and
    were accepted together."""
    entries, route, at = transaction.entries, messages[0].route, messages[0].accepted_at
    for entry in (ORIGIN_ENTRIES[messages[0].made], "done", f"{PRUNED_PREFIX}done"):
        entries.add_message(route, at, entry, len(messages))
    for target, count in Counter([item.target for new in messages for item in new.deliveries]).items():
        for entry in ("planned", "delivered", f"{PRUNED_PREFIX}delivered"):
            entries.add_delivery(target, at, entry, count)
        entries.add((UNSAVED_BOOK, route, hour_of(at), target), count)
    traces = [new.trace for new in messages]
    if repairs.has_repairs(traces):
        for trace in traces:
            repairs.count_repairs(entries, route, at, trace)
