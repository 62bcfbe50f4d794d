"""Deletes source message ids that their source cannot repeat any more.

Every id is saved for 90 days. A source may declare a shorter lifetime, which passes only in the hours in which the
source stores new messages. A bus that is stopped, or a source that is paused or cut off before it could acknowledge,
therefore keeps its ids. The hours are read from the ids themselves, so that nothing is recorded for a message.
"""

from __future__ import annotations

import sqlite3
from collections import Counter
from collections.abc import AsyncIterator, Mapping
from functools import partial
from math import ceil

from esb.engine.store.outbox.accounting import HOUR_S, hour_of
from esb.engine.store.outbox.idempotency import SOURCE_ID_LIFETIME_S, SOURCE_ID_SCOPE
from esb.engine.store.outbox.transaction import RunTransaction, Transaction
from esb.engine.store.reader import Readers
from esb.engine.store.sqlite.selects import select_rows

MIN_RETAINED_IDS = 10_000
"""The newest ids of each source stay. Behind a full backlog a source may take days to store one batch, and
acknowledges none of it before."""
PAGE_IDS = 2000
"""Ids that one query or one transaction passes over."""

_IN_PAGE = f"FROM ledger WHERE scope = '{SOURCE_ID_SCOPE}' AND key >= ? AND key < ?"
_NEXT_PAGE = f"SELECT key {_IN_PAGE} ORDER BY key LIMIT 1 OFFSET ?"
_HOURS = f"SELECT CAST((expires - {SOURCE_ID_LIFETIME_S}) / {HOUR_S} AS INTEGER) hour, count(*) n {_IN_PAGE} GROUP BY 1"

Page = tuple[str, str]
"""A range of keys: the first one, and the first one behind it."""


def first_retained_hour(ids_by_hour: Mapping[int, int], lifetime_s: float, now: float) -> int | None:
    """The hour before which the ids of a source are deleted; None when all stay.

    Two more hours are kept than the lifetime has, because the first and the last may have only one id. Hours in the
    future prove nothing: the clock was set back, or `once_for` gave the ids a longer life."""
    hours = sorted((hour for hour in ids_by_hour if hour <= hour_of(now)), reverse=True)
    retained_ids = 0
    for retained_hours, hour in enumerate(hours):
        if retained_hours >= ceil(lifetime_s / HOUR_S) + 2 and retained_ids >= MIN_RETAINED_IDS:
            return hour + 1
        retained_ids += ids_by_hour[hour]
    return None


async def delete_outlived(
    readers: Readers, write: RunTransaction, lifetimes: Mapping[str, float], now: float
) -> AsyncIterator[None]:
    """Deletes the ids that have outlived the lifetime of their source. Yields after each page, so that the caller can
    go on in a later run."""
    for source, lifetime_s in lifetimes.items():
        pages: list[Page] = []
        ids_by_hour: Counter[int] = Counter()
        begin, end = f"{source}:", f"{source};"
        while begin != end:
            following, counts = await readers.read(_count_page, begin, end)
            ids_by_hour.update(counts)
            pages.append((begin, following))
            begin = following
            yield
        if (hour := first_retained_hour(ids_by_hour, lifetime_s, now)) is not None:
            for page in pages:
                await write(partial(_delete_before, page=page, hour=hour))
                yield


def _count_page(db: sqlite3.Connection, begin: str, end: str) -> tuple[str, dict[int, int]]:
    """The key behind the page that begins here, and the number of the page's ids by the hour of their commit."""
    (following,) = db.execute(_NEXT_PAGE, (begin, end, PAGE_IDS)).fetchone() or (end,)
    return following, dict(select_rows(db, "hour, n", _HOURS, (begin, following)))


def _delete_before(transaction: Transaction, page: Page, hour: int) -> None:
    # The plus keeps SQLite from the index by expiry, which has the ids of all sources.
    transaction.db.execute(f"DELETE {_IN_PAGE} AND +expires < ?", (*page, hour * HOUR_S + SOURCE_ID_LIFETIME_S))
