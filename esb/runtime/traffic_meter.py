"""Counts the messages and attempts of the last half hour, in memory."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import Final, Literal

from esb.clock import Clock
from esb.metrics import Counters
from esb.store.outbox.accounting import Entry

SLOT_S: Final = 1
KEPT_MINUTES: Final = 30

Event = tuple[Literal["accepted", "delivered", "failed"], str, str]
"""What happened, on which route, at which target ("" for an accepted message)."""


class TrafficMeter:
    """Forwards every event to other counters. `failing_since` has the first failure of each target after its last
    success."""

    def __init__(self, counters: Counters, clock: Clock) -> None:
        self._counters = counters
        self._now = clock.now
        self._slots: dict[int, Counter[Event]] = {}
        self._minutes: dict[int, Counter[Event]] = {}
        self._current: Counter[Event] = Counter()
        self._slot = 0
        self.failing_since: dict[str, float] = {}
        self.duplicate, self.refused = counters.duplicate, counters.refused
        self.ended, self.stalled = counters.ended, counters.stalled

    def accepted(self, route: str, seconds: float, /) -> None:
        self._open_slot()["accepted", route, ""] += 1
        self._counters.accepted(route, seconds)

    def delivered(self, route: str, target: str, seconds: float, waited: float, /) -> None:
        self._open_slot()["delivered", route, target] += 1
        self.failing_since.pop(target, None)
        self._counters.delivered(route, target, seconds, waited)

    def failed(self, route: str, target: str, kind: str, /) -> None:
        self._open_slot()["failed", route, target] += 1
        self.failing_since.setdefault(target, self._now())
        self._counters.failed(route, target, kind)

    def count_made(self, entries: Mapping[Entry, int]) -> None:
        """Counts the messages of a commit that no source has handed over: parts, and those of other routes."""
        for (_, route, _, entry), count in entries.items():
            if entry.startswith("made ") and count > 0:
                self._open_slot()["accepted", route, ""] += count

    def last_minute(self) -> Counter[Event]:
        """The events of the last 60 seconds, to within one slot."""
        total = self._open_slot().copy()
        for counts in self._slots.values():
            total.update(counts)
        return total

    def by_minute(self) -> Mapping[int, Mapping[Event, int]]:
        """The events of each minute that has any, by its number since 1970. The present minute is not complete."""
        current, minute = self._open_slot(), self._slot * SLOT_S // 60
        return {**self._minutes, minute: self._minutes.get(minute, Counter()) + current}

    def _open_slot(self) -> Counter[Event]:
        slot = int(self._now()) // SLOT_S
        if slot != self._slot:
            self._close_slot(slot)
        return self._current

    def _close_slot(self, next_slot: int) -> None:
        self._slots[self._slot] = self._current
        self._minutes.setdefault(self._slot * SLOT_S // 60, Counter()).update(self._current)
        self._slot, self._current = next_slot, Counter()
        first_slot, first_minute = next_slot - 60 // SLOT_S, next_slot * SLOT_S // 60 - KEPT_MINUTES
        self._slots = {slot: counts for slot, counts in self._slots.items() if slot > first_slot}
        self._minutes = {minute: counts for minute, counts in self._minutes.items() if minute >= first_minute}
