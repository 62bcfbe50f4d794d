"""Figures that need several checks: the attempts of the last minutes, and the exact time of a route's last message."""

from collections import deque
from collections.abc import Mapping
from datetime import datetime, tzinfo
from typing import Any

from msgspec import Struct

from esb.admin.api.merge_rules import gaps_of
from esb.admin.monitoring.bus_status import BusStatus
from esb.admin.monitoring.part_status import RouteStatus
from esb.config.policies.opening_hours import OpeningHours
from esb.engine.store.outbox.accounting import HOUR_S


class Attempts(Struct, frozen=True):
    """The attempts to deliver to one target."""

    failed: int = 0
    delivered: int = 0


class Trends:
    """Remembers the figures of recent checks: attempts, refused logins, and each route's last message. They are in the
    memory of the watching process, so they are empty after a start.
    """

    def __init__(self) -> None:
        self._started: float | None = None
        self._totals: dict[str, Attempts] = {}
        self._absent: list[str] = []
        self._steps: dict[str, deque[tuple[float, Attempts]]] = {}
        self._last: dict[str, tuple[int, float]] = {}
        self._exact: set[str] = set()
        self._refusals: dict[str, int] | None = None
        self._refusal_steps: deque[tuple[float, str, int]] = deque()

    def add(self, status: BusStatus, figures: Mapping[str, Any], now: float, keep_s: float) -> None:
        """Records one check. Totals jump when a member leaves or returns; such a step is not counted."""
        self._started = now if self._started is None else self._started
        failed = {item["name"]: item["count"] for item in figures["failed"]}
        totals = {item["name"]: Attempts(failed.get(item["name"], 0), item["delivered"]) for item in status["targets"]}
        absent = sorted(item["name"] for answer in (status, figures) for item in gaps_of(answer).get("absent") or ())
        self._steps = {name: self._steps.get(name, deque()) for name in totals}
        for name, steps in self._steps.items():
            total = totals[name]
            before = self._totals.get(name)
            if before is not None and before != total and absent == self._absent:
                step = Attempts(max(total.failed - before.failed, 0), max(total.delivered - before.delivered, 0))
                steps.append((now, step))
            while steps and steps[0][0] <= now - keep_s:
                steps.popleft()
        self._add_refusals(figures, now, keep_s, is_comparable=absent == self._absent)
        self._totals = totals
        self._absent = absent
        self._exact |= {route["name"] for route in status["routes"] if self._shows_message(route)}
        self._last = {route["name"]: self._find_last(route, now) for route in status["routes"]}

    def _add_refusals(self, figures: Mapping[str, Any], now: float, keep_s: float, *, is_comparable: bool) -> None:
        before = self._refusals
        self._refusals = {item["name"]: item["count"] for item in figures.get("refused_logins", ())}
        if before is not None and is_comparable:
            steps = ((now, name, total - before.get(name, 0)) for name, total in self._refusals.items())
            self._refusal_steps.extend(step for step in steps if step[2] > 0)
        while self._refusal_steps and self._refusal_steps[0][0] <= now - keep_s:
            self._refusal_steps.popleft()

    def refused_logins(self, route: str, seconds: float, now: float) -> int:
        """The logins that a route has refused in the last seconds."""
        return sum(count for at, name, count in self._refusal_steps if name == route and at > now - seconds)

    def _shows_message(self, route: RouteStatus) -> bool:
        before = self._last.get(route["name"])
        return bool(route.get("last")) or (before is not None and route["accepted"] > before[0])

    def _find_last(self, route: RouteStatus, now: float) -> tuple[int, float]:
        """Returns a route's count of accepted messages, and the estimated time of its last message.

        The store may know only the hour. The time then counts from the end of it, or from the check that saw the count
        change. A route without any message counts from the first check.
        """
        accepted, last = self._last.get(route["name"], (-1, 0.0))
        if accepted == route["accepted"]:
            return accepted, last
        return route["accepted"], max(last, latest_message_time(route, now) or 0.0) or now

    def attempts(self, target: str, seconds: float, now: float) -> Attempts:
        """The attempts of the last seconds."""
        steps = [step for at, step in self._steps.get(target, ()) if at > now - seconds]
        return Attempts(sum(step.failed for step in steps), sum(step.delivered for step in steps))

    def covers(self, seconds: float, now: float) -> bool:
        """Whether the first check is at least so many seconds ago."""
        return self._started is not None and now - self._started >= seconds

    def last_message(self, route: str) -> float:
        """The time since which the route has had no message."""
        return self._last[route][1]

    def has_exact_time(self, route: str) -> bool:
        """Whether `last_message` is the time of a message, and not only the latest time that one can have had."""
        return route in self._exact


def latest_message_time(route: RouteStatus, now: float) -> float | None:
    """The latest time at which a route of the status can have had its last message; None when it never had one."""
    spans = ((route.get("last"), 0), (route.get("last_hour"), HOUR_S))
    return max((min(datetime.fromisoformat(at).timestamp() + span, now) for at, span in spans if at), default=None)


def is_silent(last: float, now: float, limit: float, hours: OpeningHours | None, zone: tzinfo) -> bool:
    """Whether more than `limit` seconds of the open hours have passed since the last message."""
    if hours is None or now - last <= limit:
        return now - last > limit
    silent_s = 0.0
    while last < now and silent_s <= limit:
        until = min(hours.next_change(last, zone) or now, now)
        silent_s += until - last if hours.is_open(last, zone) else 0.0
        last = until
    return silent_s > limit
