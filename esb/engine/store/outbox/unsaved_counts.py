"""The accounting of messages that were delivered without being saved."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence

from esb.engine.store.outbox import repairs
from esb.engine.store.outbox.accounting import ORIGIN_ENTRIES, PRUNED_PREFIX, hour_of
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.records import NewMessage
from esb.engine.store.sqlite import cursor_table

UNSAVED_BOOK = "not kept"
"""Beside the accounting: their deliveries by route and target."""
LAST_REQUEST = "last request of "
"""With the name of a route: the owner of the time of its last request in memory."""

EndedRequest = tuple[str, int, str, tuple[tuple[str, str], ...]]
"""The route, hour and state of a request in memory, with the target and state of each delivery."""


def count_requests(
    transaction: Transaction, ended: Mapping[EndedRequest, int], last_times: Mapping[str, float]
) -> None:
    """Accounts for requests in memory as if they had been stored and pruned. `last_times` are by route."""
    for (route, hour, state, deliveries), count in ended.items():
        _add_pruned(transaction, ("messages", route, hour), ORIGIN_ENTRIES["source"], state, count)
        cursor_table.save(transaction.db, LAST_REQUEST + route, "", repr(last_times[route]).encode())
        for target, end in deliveries:
            _add_pruned(transaction, ("deliveries", target, hour), "planned", end, count)
            transaction.entries.add((UNSAVED_BOOK, route, hour, target), count)


def _add_pruned(transaction: Transaction, account: tuple[str, str, int], origin: str, state: str, count: int) -> None:
    for entry in (origin, state, PRUNED_PREFIX + state):
        transaction.entries.add((*account, entry), count)


def count_unsaved(transaction: Transaction, messages: Sequence[NewMessage]) -> None:
    """Accounts for delivered messages without rows as if they had been stored and pruned. They are of one route, and
    were accepted together."""
    entries, route, at = transaction.entries, messages[0].route, messages[0].accepted_at
    _add_pruned(transaction, ("messages", route, hour_of(at)), ORIGIN_ENTRIES[messages[0].made], "done", len(messages))
    for target, count in Counter([item.target for new in messages for item in new.deliveries]).items():
        _add_pruned(transaction, ("deliveries", target, hour_of(at)), "planned", "delivered", count)
        entries.add((UNSAVED_BOOK, route, hour_of(at), target), count)
    traces = [new.trace for new in messages]
    if repairs.has_repairs(traces):
        for trace in traces:
            repairs.count_repairs(entries, route, at, trace)
