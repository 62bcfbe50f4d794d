"""Measures the time that counts against `step_timeout`: code computes, or blocks its thread. A pause of the whole
process does not count, nor the time in which other threads have the processor."""

from __future__ import annotations

import time
from typing import NamedTuple

IDLE_SHARE = 0.05
"""A process that uses less of a processor is idle: the measured code waits by its own choice."""
MIN_SHARE = 0.1
"""The share of the elapsed time that always counts, so that code which polls is stopped in a busy process too."""


class Times(NamedTuple):
    """Seconds on the clock, and the processor time of one thread and of the process."""

    wall: float
    thread: float
    process: float


def counted_seconds(passed: Times, interval_s: float, limit_s: float) -> float:
    """The seconds between two samples that count against the limit. The samples were meant to be `interval_s` apart.
    One sample never uses up the limit: a virtual machine may report its pause as processor time."""
    wall = min(passed.wall, 1.5 * interval_s)
    is_waiting = not passed.thread or passed.process < IDLE_SHARE * wall
    return min(wall if is_waiting else max(passed.thread, MIN_SHARE * wall), limit_s / 2)


class TimeMeter:
    """The counted seconds of one call (`used_s`). Another thread takes the samples, so that the call pays nothing."""

    __slots__ = ("_last", "used_s")

    def __init__(self) -> None:
        self.used_s = 0.0
        self._last: Times | None = None

    def sample(self, thread: int, interval_s: float, limit_s: float) -> float:
        """Adds the time since the last sample of this living thread. Returns the sum."""
        now = Times(time.monotonic(), time.clock_gettime(time.pthread_getcpuclockid(thread)), time.process_time())
        if self._last is not None:
            passed = Times(*(new - old for new, old in zip(now, self._last, strict=True)))
            self.used_s += counted_seconds(passed, interval_s, limit_s)
        self._last = now
        return self.used_s
