"""Counts the messages and attempts of the last half hour, in memory."""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import Final, Literal

lazy from esb.clock import Clock
lazy from esb.engine.metrics import Counters
lazy from esb.engine.store.outbox.accounting import Entry

HISTORY_MINUTES: Final = 30
RECENT_MINUTES: Final = 5

Event = tuple[Literal["accepted", "delivered", "failed"], str, str]
"""An event with its route and its target ("" for an accepted message)."""


class TrafficMeter:
    """Counts recent messages and attempts in memory, and forwards every event to the metric counters.

    `failing_since` has the first failure of each target after its last success, and `failed_attempts` its failures
    since the start. `succeeded` has the targets that took a delivery.
    """

    def __init__(self, counters: Counters, clock: Clock) -> None:
        self._counters = counters
        self._now = clock.now
        self._seconds: dict[int, Counter[Event]] = {}
        self._minutes: dict[int, Counter[Event]] = {}
        self._current: Counter[Event] = Counter()
        self._second = 0
        self._series: dict[str, dict[str, int]] = {}
        self.failing_since: dict[str, float] = {}
        self.succeeded: set[str] = set()
        self.failed_attempts: Counter[str] = Counter()
        self.duplicate = counters.duplicate
        self.refused = counters.refused
        self.ended = counters.ended
        self.stalled = counters.stalled

    def accepted(self, route: str, seconds: float, /) -> None:
        self._present()["accepted", route, ""] += 1
        self._counters.accepted(route, seconds)

    def delivered(self, route: str, target: str, seconds: float, waited: float, /) -> None:
        self._present()["delivered", route, target] += 1
        self.failing_since.pop(target, None)
        self.succeeded.add(target)
        self._counters.delivered(route, target, seconds, waited)

    def delivered_all(self, route: str, target: str, seconds: float, waited: Sequence[float], /) -> None:
        self._present()["delivered", route, target] += len(waited)
        self.failing_since.pop(target, None)
        self.succeeded.add(target)
        self._counters.delivered_all(route, target, seconds, waited)

    def failed(self, route: str, target: str, kind: str, is_retried: bool = True, /) -> None:
        self._present()["failed", route, target] += 1
        self.failed_attempts[target] += 1
        self.failing_since.setdefault(target, self._now())
        self._counters.failed(route, target, kind, is_retried)

    def count_made(self, entries: Mapping[Entry, int]) -> None:
        """Adds to the traffic figures the messages that the bus has created itself in one store transaction: split
        parts, and messages from other routes.
        """
        for (_, name, _, entry), count in entries.items():
            if entry.startswith("made ") and count > 0:
                self.add(("accepted", name, ""), count)

    def add(self, event: Event, count: int) -> None:
        self._present()[event] += count

    def last_minute(self) -> Counter[Event]:
        """The events of the last 60 seconds."""
        return _add_up([self._present(), *self._seconds.values()])

    def recent(self) -> Counter[Event]:
        """The events of the present minute and of `RECENT_MINUTES` before it."""
        return _add_up([self._present(), *self._minutes.values()])

    def series(self, component: str) -> dict[str, int]:
        """The messages that `route.NAME` has accepted or `target.NAME` has got in each complete minute, by the number
        of the minute since 1970. The component "" stands for all routes."""
        self._present()
        return dict(self._series.get(component, {}))

    def _present(self) -> Counter[Event]:
        second = int(self._now())
        if second != self._second:
            self._close_second(second)
        return self._current

    def _close_second(self, next_second: int) -> None:
        minute = self._second // 60
        self._seconds[self._second] = self._current
        self._seconds = {second: counts for second, counts in self._seconds.items() if second > next_second - 60}
        self._minutes.setdefault(minute, Counter()).update(self._current)
        self._second = next_second
        self._current = Counter()
        if next_second // 60 != minute:
            self._close_minute(minute, next_second // 60)

    def _close_minute(self, minute: int, next_minute: int) -> None:
        name = str(minute)
        first = next_minute - HISTORY_MINUTES
        for (event, route, target), count in self._minutes[minute].items():
            for component in {"accepted": (f"route.{route}", ""), "delivered": (f"target.{target}",)}.get(event, ()):
                series = self._series.setdefault(component, {})
                series[name] = series.get(name, 0) + count
        self._minutes = {at: counts for at, counts in self._minutes.items() if at >= next_minute - RECENT_MINUTES}
        for series in self._series.values():
            while series:
                oldest = next(iter(series))
                if int(oldest) >= first:
                    break
                del series[oldest]


def _add_up(counters: Iterable[Counter[Event]]) -> Counter[Event]:
    total: Counter[Event] = Counter()
    for counts in counters:
        total.update(counts)
    return total
