"""Measures the time of a call that counts against `step_timeout`. `watchdog.py` enforces that limit."""

import time
from typing import NamedTuple

from esb.plugin.process_clock import ProcessClock

IDLE_SHARE = 0.05
"""A process that uses less of a processor is idle: the measured code waits by its own choice."""
MIN_SHARE = 0.1
"""The share of the elapsed time that always counts, so that code which polls is stopped in a busy process too."""


class Times(NamedTuple):
    """Seconds on the clock, and the processor time of one thread and of the process."""

    wall: float
    thread: float
    process: float


def read_times(thread: int) -> Times:
    """Returns the times of a thread, which must be alive."""
    return Times(time.monotonic(), time.clock_gettime(time.pthread_getcpuclockid(thread)), time.process_time())


def may_lack_processor(passed: Times) -> bool:
    """Whether the process has used so little processor time that a busy machine may have kept it waiting.

    Only then is it worth asking the `ProcessClock`.
    """
    return not passed.thread or passed.process < MIN_SHARE * passed.wall


def counted_seconds(passed: Times, interval_s: float, limit_s: float, share: float = 1.0) -> float:
    """Returns how many of the seconds between two readings of a call's clocks count against `step_timeout`.

    The samples were meant to be `interval_s` apart. One sample never uses up the limit: a virtual machine may report
    its pause as processor time. `share` is the part of the time in which the process has not waited for a processor.
    """
    wall = min(passed.wall * share, 1.5 * interval_s)
    is_waiting = not passed.thread or passed.process < IDLE_SHARE * wall
    return min(max(passed.thread, wall if is_waiting else MIN_SHARE * wall), limit_s / 2)


class TimeMeter:
    """Measures the time that counts against `step_timeout`: code computes, or blocks its thread. A pause of the whole
    process does not count, nor the time in which other threads or programs have the processor. `used_s` has the seconds
    of one call. Another thread takes the samples, so that the call pays nothing."""

    __slots__ = ("_last_sample", "used_s")

    def __init__(self) -> None:
        self.used_s = 0.0
        self._last_sample: Times | None = None

    def sample(self, now: Times, clock: ProcessClock, interval_s: float, limit_s: float) -> float:
        """Adds the seconds since the last sample that count against `step_timeout`, and returns their total."""
        if self._last_sample is not None:
            passed = Times(*(new - old for new, old in zip(now, self._last_sample, strict=True)))
            share = clock.share() if may_lack_processor(passed) else 1.0
            self.used_s += counted_seconds(passed, interval_s, limit_s, share)
        self._last_sample = now
        return self.used_s
