"""Counts the calls of each caller by day (UTC), source, and version of the contract: in memory, until the maintenance
saves them in the table `caller_day`."""

import sqlite3
from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

from msgspec import Struct

from esb.clock import Clock
from esb.engine.store.encryption.statements import any_form, opened
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.store import Store
from esb.features.caller_limits import counts as caller_days

CountCall = Callable[[str, str, bool], None]
"""Counts a call by its caller and its version, as accepted or as refused."""

RETAINED_DAYS: Final = 100
MAX_ROWS_A_DAY: Final = 1000
"""Rows of one source. Further callers are counted together."""
OTHER_CALLERS: Final = "(others)"
MAX_CALLER_CHARS: Final = 200

_KEY = "day = :day AND source = :source"
_ADD = f"""INSERT INTO caller_day VALUES (:day, :source, iif(
    EXISTS (SELECT 1 FROM caller_day WHERE {_KEY} AND caller IN {any_form(":caller")} AND version = :version)
    OR (SELECT count(*) FROM caller_day WHERE {_KEY}) < {MAX_ROWS_A_DAY}, :caller, '{OTHER_CALLERS}'
), :version, :accepted, :refused, :last) ON CONFLICT DO UPDATE SET accepted = accepted + excluded.accepted,
refused = refused + excluded.refused, last = max(last, excluded.last)"""
_READ = f"""SELECT source, version, {opened("caller")}, sum(accepted), sum(refused), max(last) FROM caller_day
WHERE day >= :since / 86400 AND last >= :since GROUP BY 1, 2, 3"""


class CallerCounts:
    """Counts the accepted and refused calls of each caller in memory, and saves them to the store.

    A killed process loses the counts since the last `save`, but no message.
    """

    def __init__(self, store: Store, clock: Clock) -> None:
        self._store = store
        self._now = clock.now
        self._pending: dict[str, dict[tuple[str, str], Calls]] = {}
        self._pruned_day = 0

    def count(self, source: str, caller: str, version: str, is_accepted: bool) -> None:
        calls = self._find(source, caller, version)
        calls.last = self._now()
        if is_accepted:
            calls.accepted += 1
        else:
            calls.refused += 1

    def _find(self, source: str, caller: str, version: str) -> Calls:
        known = self._pending.get(source) or self._pending.setdefault(source, {})
        if (calls := known.get((caller, version))) is not None:
            return calls
        name = caller[:MAX_CALLER_CHARS].encode(errors="replace").decode()
        is_full = len(known) >= MAX_ROWS_A_DAY and (name, version) not in known
        return known.setdefault((OTHER_CALLERS if is_full else name, version), Calls())

    async def save(self) -> None:
        """Writes the counts, and deletes old ones. Raises StoreError and keeps the counts for the next call."""
        pending, self._pending = self._pending, {}
        try:
            if pending:
                await self._store.write(partial(caller_days.add_calls, calls=pending))
        except BaseException:
            for source, known in pending.items():
                for (caller, version), calls in known.items():
                    self._find(source, caller, version).add(calls)
            raise
        if (day := int(self._now() // 86_400)) != self._pruned_day:
            if await self._store.query(caller_days.has_old_days, day):
                await self._store.write(partial(caller_days.delete_old_days, today=day))
            self._pruned_day = day


class Calls(Struct):
    """The calls of one caller, and the time of the last one."""

    accepted: int = 0
    refused: int = 0
    last: float = 0.0

    def add(self, other: Calls) -> None:
        self.accepted += other.accepted
        self.refused += other.refused
        self.last = max(self.last, other.last)


def add_calls(transaction: Transaction, calls: Mapping[str, Mapping[tuple[str, str], Calls]]) -> None:
    """Adds calls, given by source and then by caller and version, to the day of the last one."""
    rows = [
        {
            "day": int(item.last // 86_400),
            "source": source,
            "caller": caller,
            "version": version,
            "accepted": item.accepted,
            "refused": item.refused,
            "last": item.last,
        }
        for source, known in calls.items()
        for (caller, version), item in known.items()
    ]
    transaction.db.executemany(_ADD, rows)


def read_calls(db: sqlite3.Connection, since: int) -> dict[tuple[str, str, str], Calls]:
    """The calls by source, version and caller, of the days on which the caller has called since then."""
    return {
        (source, version, caller): Calls(*calls)
        for source, version, caller, *calls in db.execute(_READ, {"since": since})
    }


def has_old_days(db: sqlite3.Connection, today: int) -> bool:
    return db.execute("SELECT 1 FROM caller_day WHERE day < ?", (today - RETAINED_DAYS,)).fetchone() is not None


def delete_old_days(transaction: Transaction, today: int) -> None:
    transaction.db.execute("DELETE FROM caller_day WHERE day < ?", (today - RETAINED_DAYS,))
