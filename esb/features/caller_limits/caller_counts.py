"""Counts who calls which source with which version, in memory, until the maintenance saves the counts."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from esb.clock import Clock
from esb.engine.store.store import Store
from esb.features.caller_limits import caller_days
from esb.features.caller_limits.caller_days import MAX_CALLER_CHARS, MAX_ROWS_A_DAY, OTHER_CALLERS, Calls

CountCall = Callable[[str, str, bool], None]
"""Counts a call by its caller and its version, as accepted or as refused."""


class CallerCounts:
    """A killed process loses the counts since the last `save`, but no message."""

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
