"""The accounting of messages that were delivered without being saved."""

from collections import Counter
from collections.abc import Mapping, Sequence

from esb.engine.store.outbox import repairs
from esb.engine.store.outbox.accounting import KIND_ENTRIES, PRUNED_PREFIX, hour_of
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.records import NewMessage
from esb.engine.store.sqlite import cursor_table

UNSAVED_BOOK = "not kept"
"""The book that counts the deliveries of such messages by route and target, beside the accounting."""
LAST_REQUEST = "last request of "
"""With the name of a route appended: the name under which the time of its last unsaved request is saved."""

EndedRequest = tuple[str, int, str, tuple[tuple[str, str], ...]]
"""The route, hour and state of a request in memory, with the target and state of each delivery."""


def count_requests(
    transaction: Transaction, ended: Mapping[EndedRequest, int], last_times: Mapping[str, float]
) -> None:
    """Accounts for requests in memory as if they had been stored and pruned. `last_times` are by route."""
    for (route, hour, state, deliveries), count in ended.items():
        _add_pruned(transaction, ("messages", route, hour), arrival=KIND_ENTRIES["source"], state=state, count=count)
        cursor_table.save(transaction.db, LAST_REQUEST + route, "", repr(last_times[route]).encode())
        for target, end in deliveries:
            _add_pruned(transaction, ("deliveries", target, hour), arrival="planned", state=end, count=count)
            transaction.entries.add((UNSAVED_BOOK, route, hour, target), count)


def _add_pruned(transaction: Transaction, account: tuple[str, str, int], arrival: str, state: str, count: int) -> None:
    """Counts messages or deliveries as come in, ended and pruned. `account` has their book, name and hour."""
    for entry in (arrival, state, PRUNED_PREFIX + state):
        transaction.entries.add((*account, entry), count)


def count_unsaved(transaction: Transaction, messages: Sequence[NewMessage]) -> None:
    """Accounts for delivered messages without rows as if they had been stored and pruned.

    They are of one route, and were accepted together.
    """
    entries = transaction.entries
    route = messages[0].route
    accepted_at = messages[0].accepted_at
    hour = hour_of(accepted_at)
    arrival = KIND_ENTRIES[messages[0].made]
    _add_pruned(transaction, ("messages", route, hour), arrival=arrival, state="done", count=len(messages))
    targets = [delivery.target for message in messages for delivery in message.deliveries]
    for target, count in Counter(targets).items():
        _add_pruned(transaction, ("deliveries", target, hour), arrival="planned", state="delivered", count=count)
        entries.add((UNSAVED_BOOK, route, hour, target), count)
    traces = [message.trace for message in messages]
    if repairs.has_repairs(traces):
        for trace in traces:
            repairs.count_repairs(entries, route, accepted_at, trace)
