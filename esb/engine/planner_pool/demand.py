"""Decides from the processor time of costly plans and batches whether a bus needs its pool."""

import math
from collections.abc import Iterable
from typing import Final

from esb.engine.routing.placement import COSTLY_S

ALONE_IN_A_ROW: Final = 8
"""After so many costly messages that have met no other one, the pool would only make their sender wait longer."""

START_CORES: Final = 0.5
KEEP_CORES: Final = 0.4
"""The load for which processes start, and the load that keeps them. The gap keeps a steady load on one side."""

START_SURPLUS_S: Final = 1.0
"""A load lasts when its plans have taken so much more processor time than `START_CORES` gives them."""

RESTART_SURPLUS_S: Final = 4.0
RECENT_S: Final = 600.0
"""After a recent load the next one must last longer, so that short bursts do not start processes again and again."""

MAX_SURPLUS_S: Final = 6.0
"""A lasting load begins with this surplus, and has ended when none is left."""

ALL_CORES: Final = 0.2
ALL_SURPLUS_S: Final = 0.2
"""All processes are needed when their costly plans have taken so much more processor time than `ALL_CORES` gives."""


def weigh_plans(times_s: Iterable[float]) -> float:
    """Returns the load of plans with these processor times.

    A cheap plan counts twice. The event loop needs as long again for its message, and so is full before such plans take
    half a core.
    """
    return sum([used_s if used_s > COSTLY_S else 2 * used_s for used_s in times_s])


class CostlyLoad:
    """Tracks the time that the pool's processes spend on costly plans, of all routes.

    With cheap plans, half of the processes keep up with the event loop, and more would only take its core. A few slow
    plans, such as the first ones of a process, do not count.
    """

    def __init__(self) -> None:
        self._surplus_s = 0.0
        self._counted_at = 0.0

    @property
    def needs_all(self) -> bool:
        """Whether the load at the last answer can keep all processes busy."""
        return self._surplus_s >= ALL_SURPLUS_S

    def add(self, times_s: Iterable[float], now: float) -> None:
        """Counts the processor times of the plans of one answer."""
        left_s = max(self._surplus_s - ALL_CORES * (now - self._counted_at), 0.0)
        self._surplus_s = min(left_s + sum([used_s for used_s in times_s if used_s > COSTLY_S]), 2 * ALL_SURPLUS_S)
        self._counted_at = now


class PoolDemand:
    """Tracks the processor time of costly plans in all routes of a bus, to decide whether the pool's processes are
    needed. It reads no clock: `now` is in seconds of a monotonic one.
    """

    def __init__(self) -> None:
        self._has_started = False
        self._in_flight = 0
        self._alone_in_a_row = ALONE_IN_A_ROW
        self._surplus_s = 0.0
        self._counted_at = 0.0
        self._loaded_at = -math.inf

    @property
    def is_crowded(self) -> bool:
        """Whether messages wait for each other, so that a second core would help."""
        return self._alone_in_a_row < ALONE_IN_A_ROW

    def is_lasting(self, now: float) -> bool:
        """Whether the load has been high for long enough to run the pool's processes, and still is."""
        return self._has_started and self._surplus_at(now) > 0

    def enter(self, count: int, now: float) -> None:
        """Records that `count` CPU-heavy messages begin their route's steps, and decides whether the load has lasted
        long enough for the process pool. Call `leave` when they have ended.
        """
        self._in_flight += count
        self._alone_in_a_row = 0 if self._in_flight > 1 else self._alone_in_a_row + 1
        self.add_work(0.0, now)
        if self.is_lasting(now):
            self._loaded_at = now
        elif self._surplus_s >= START_SURPLUS_S:
            self._consider_start(now)
        else:
            self._has_started = False

    def leave(self, count: int) -> None:
        self._in_flight -= count

    def add_work(self, used_s: float, now: float) -> None:
        """Counts the processor time of costly plans that have just ended, in the bus or in the pool."""
        surplus_s = self._surplus_at(now)
        if self.is_crowded:
            surplus_s += used_s
        self._surplus_s = min(max(surplus_s, 0.0), MAX_SURPLUS_S)
        self._counted_at = now

    def _surplus_at(self, now: float) -> float:
        cores = KEEP_CORES if self._has_started else START_CORES
        return self._surplus_s - cores * (now - self._counted_at)

    def _consider_start(self, now: float) -> None:
        if now - self._loaded_at > RECENT_S or self._surplus_s >= RESTART_SURPLUS_S:
            self._has_started = True
            self._surplus_s = MAX_SURPLUS_S
        self._loaded_at = now
