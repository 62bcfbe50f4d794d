"""Bounds the two records that outlive messages: the accounting is merged, and old actions are deleted."""

import sqlite3
from collections.abc import Sequence

from esb.engine.store.journal_chain import read_records
from esb.engine.store.journal_gaps import MIN_AGE_S, remove_records
from esb.engine.store.outbox.accounting import hour_of
from esb.engine.store.outbox.transaction import Transaction

HOURLY_HOURS = 100 * 24
"""Hours after which the accounting is kept by day."""
HISTORY_S = MIN_AGE_S
"""Seconds after which the accounting keeps only sums, and actions may be deleted."""
MIN_RETAINED_ACTIONS = 10_000
"""The newest actions stay, whatever their age."""
ACTIONS_STEP_S = 30 * 86400.0
"""Actions leave in steps of this time, or of a tenth of the newest, because each removal adds an action."""
CHUNK_ACCOUNTS = 20
"""The number of routes or targets in one transaction."""
CHUNK_ACTIONS = 2000
"""The number of actions in one transaction."""

_OWN = "book = :book AND name = :name"
_IS_SUMMED = f"""hour < :summed_before AND hour / 24 < (SELECT max(hour) FROM account WHERE {_OWN}) / 24 AND NOT EXISTS
(SELECT 1 FROM message WHERE accepted_at >= hour / 24 * 86400 AND accepted_at < (hour / 24 + 1) * 86400)"""
"""Entries that go into the hour 0. The last day stays for the time of the last message, and a day with a message stays
for the recount since a date."""
_MERGED_HOUR = f"iif({_IS_SUMMED}, 0, hour - hour % 24)"
_TO_MERGE = f"FROM account WHERE {_OWN} AND hour > 0 AND hour < :daily_before AND hour <> {_MERGED_HOUR}"
_MERGE = f"""INSERT INTO account SELECT book, name, {_MERGED_HOUR}, entry, sum(n) {_TO_MERGE} GROUP BY 3, 4
ON CONFLICT DO UPDATE SET n = n + excluded.n"""

_IS_OLD = """rowid < min(
    (SELECT (max(rowid) + 1 - ?1) / max(1, ?1 / 10) * max(1, ?1 / 10) FROM action),
    coalesce((SELECT rowid FROM action WHERE at >= ?2 ORDER BY rowid LIMIT 1), 1 << 62)
) AND plan = ''"""


def read_accounts(db: sqlite3.Connection) -> list[tuple[str, str]]:
    """Returns the book and the name of each account, such as a route in the book of messages."""
    return db.execute("SELECT DISTINCT book, name FROM account_total").fetchall()


def merge_accounting(transaction: Transaction, accounts: Sequence[tuple[str, str]]) -> None:
    """Merges old entries by day, and very old ones into one. The sums stay."""
    now = transaction.now
    limits = {"daily_before": hour_of(now) - HOURLY_HOURS, "summed_before": hour_of(now - HISTORY_S) // 24 * 24}
    for book, name in accounts:
        given = {"book": book, "name": name, **limits}
        if transaction.db.execute(_MERGE, given).rowcount:
            transaction.db.execute(f"DELETE {_TO_MERGE}", given)


def delete_actions(transaction: Transaction, before: float) -> bool:
    """Deletes a chunk of the actions before this time; True when more may be left. Changes of the configuration and
    their signatures stay."""
    old = list(read_records(transaction.db, _IS_OLD, MIN_RETAINED_ACTIONS, before, limit=CHUNK_ACTIONS))
    if not old:
        return False
    removed = remove_records(transaction, old)
    return len(old) == CHUNK_ACTIONS and bool(removed)
