"""Gives subscribers' messages and late messages their true age, and holds back their deliveries if they are outdated.

A subscriber's message is as old as the message that has published its event, and shares that message's release. A
message that its source has read late is as old as its `as_of`.
"""

import sqlite3
import sys
from bisect import bisect_left
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import cache, partial
from typing import Final

from esb.engine.store.outbox.ages import Age, LateArrival, age_reader, inherit_age, save_age
from esb.engine.store.outbox.newer_values import NewerValues
from esb.engine.store.outbox.other_stores import OtherStore, find_age, list_other_stores, read_time
from esb.engine.store.outbox.rows import PendingWrite, unpack_values
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.records import Acceptance, NewMessage, StoredDelivery
from esb.engine.store.sqlite.selects import select_value
from esb.engine.store.sqlite.uid_index import find_row
from esb.engine.store.staged import inherited
from esb.errors import StoreError
from esb.message.delivery_marks import RELEASED_KEY

_UNSENT: Final = """WITH RECURSIVE family (id) AS (SELECT ?
UNION SELECT m.id FROM message m JOIN family ON m.parent = family.id)
SELECT 1 FROM family JOIN message m USING (id) LEFT JOIN delivery d ON d.message = m.id
WHERE m.state <> 'done' OR d.state <> 'delivered' LIMIT 1"""
_NEXT_SOURCE: Final = f"""SELECT {inherited.SOURCE} FROM message m LEFT JOIN inherited_age a USING (uid)
WHERE id > ? AND +route = ? AND +made = 'source' AND a.uid IS NULL ORDER BY id LIMIT 1"""


def has_passed_guard(db: sqlite3.Connection, uids: Sequence[str]) -> bool:
    """Whether a subscriber has delivered a topic's event before: one of these messages of the event is stored, and
    everything that was made of it is delivered.
    """
    rows = [find_row(db, uid) for uid in uids]
    return any(row is not None and not select_value(db, _UNSENT, (row,)) for row in rows)


def guard_accepted(
    transaction: Transaction, pending_writes: Sequence[PendingWrite], new_guard: Callable[[], NewerValues]
) -> None:
    """Saves the true place in the order of arrival (the age) of the subscribers' messages and late messages that were
    just inserted. Holds back their deliveries if these would overwrite newer values.
    """
    older = {it: it.acceptance for it in pending_writes if it.acceptance and _may_be_older(it.acceptance)}
    if not older:
        return
    guard = new_guard()
    if not guard.targets:
        return
    list_others = cache(partial(list_other_stores, transaction.db, guard.records.config))
    for pending_write, acceptance in older.items():
        message = acceptance.message
        if acceptance.as_of is None:
            _save_event_age(transaction, message, list_others)
        else:
            _save_late_age(transaction, message.uid, acceptance.as_of)
        if RELEASED_KEY in message.source:
            transaction.add_repaired(pending_write)
    if transaction.repaired:
        guard.targets = guard.exact_targets
        due = guard.hold_outdated(transaction, [row for pending_write in pending_writes for row in pending_write.rows])
        transaction.after_commit.append(
            lambda: _replace_due(pending_writes, {delivery.row: delivery for delivery in due})
        )


def _may_be_older(acceptance: Acceptance) -> bool:
    source = acceptance.message.source
    return acceptance.as_of is not None or ("event" in source and "topic" in source)  # HL7 has an `event` too


def _save_late_age(transaction: Transaction, uid: str, as_of: float) -> None:
    """Saves an age for a late message that makes it older than all messages which have come in since `as_of`."""
    row = find_row(transaction.db, uid)
    by_time = find_age(transaction.db, as_of)
    if row is not None:
        last_earlier = row - 1 if by_time is None else min(by_time[0], row - 1)
        save_age(transaction, uid, LateArrival(round(as_of * 1e6), row).age_after(last_earlier))


def _save_event_age(
    transaction: Transaction, message: NewMessage, list_others: Callable[[], Sequence[OtherStore]]
) -> None:
    uid = message.source["event"]
    event = find_row(transaction.db, uid) if isinstance(uid, str) else None
    if event is not None:
        inherit_age(transaction, message.uid, event)
    elif RELEASED_KEY in message.source:
        _inherit_from_others(transaction, message, list_others())


def _inherit_from_others(transaction: Transaction, message: NewMessage, stores: Sequence[OtherStore]) -> None:
    """Gives a subscriber's message the place in the order of arrival (the age) of its event, which another worker has
    published.
    """
    age = None
    for store in stores:
        with suppress(StoreError), store.reading() as other:  # the guard reports a store that cannot be read
            age = age or _translate_age(transaction.db, other, message)
    if age is not None:
        save_age(transaction, message.uid, age)


def _translate_age(db: sqlite3.Connection, other: sqlite3.Connection, message: NewMessage) -> Age | None:
    """Converts an event's place in the order of arrival (its age) from another worker's store to this one. It comes
    after the earlier events, which may have lagged.
    """
    age = _read_event_age(other, message.source)
    by_time = None if age is None else find_age(db, read_time(other, age[0]))
    if age is None or by_time is None:
        return None

    def is_behind_earlier_events(row: int) -> bool:
        source = unpack_values(select_value(db, _NEXT_SOURCE, (row, message.route)))
        following = _read_event_age(other, source)
        return following is None or following >= age

    rows = range(find_row(db, message.uid) or 0)
    last_earlier = bisect_left(rows, True, lo=by_time[0], key=is_behind_earlier_events)
    return last_earlier, sys.maxsize, sys.maxsize, *age


def _read_event_age(db: sqlite3.Connection, source: Mapping[str, object]) -> Age | None:
    uid = source.get("event")
    row = find_row(db, uid) if isinstance(uid, str) else None
    return None if row is None else age_reader(db)(row)


def _replace_due(pending_writes: Sequence[PendingWrite], due: dict[int, StoredDelivery]) -> None:
    """Updates the deliveries that the pending writes pass to their lanes, after outdated ones were held back: only
    those in `due` remain. The last pending write gets those that a held one had blocked.
    """
    for pending_write in pending_writes:
        pending_write.rows[:] = [due.pop(delivery.row) for delivery in pending_write.rows if delivery.row in due]
    pending_writes[-1].rows.extend(due.values())
