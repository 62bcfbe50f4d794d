"""Runs the periodic jobs of a bus: pruning, figures, digests, and polling for rows that came without a notification."""

import logging
from collections.abc import Awaitable, Callable, Mapping

from esb.clock import Clock, SystemClock
from esb.errors import EsbError, describe
from esb.plugin.option_types import Duration

log = logging.getLogger("esb.runtime")

MAINTENANCE_INTERVAL_S = 5.0
MAX_CLOCK_OFFSET_S = 60.0
"""The machine's clock may differ this much without a message: no configuration names a time more exactly."""

Job = Callable[[], Awaitable[object]]


class Maintenance:
    """Runs every job once per interval. `errors` has the message of each job that failed last time."""

    def __init__(self, clock: Clock, jobs: Mapping[str, Job], wake: Callable[[], None]) -> None:
        self.interval_s = MAINTENANCE_INTERVAL_S
        self.errors: dict[str, str] = {}
        self._clock = clock
        self._jobs = list(jobs.items())
        self._wake = wake
        self.due_at = clock.now()
        self.is_idle = True

    def add(self, name: str, job: Job, *, before: str = "") -> None:
        """Adds a job before the named one, or as the last."""
        names = [known for known, _ in self._jobs]
        self._jobs.insert(names.index(before) if before else len(names), (name, job))

    async def run(self) -> None:
        """Runs all jobs after each interval, until it is cancelled."""
        while True:
            self.due_at = self._clock.now() + self.interval_s
            self.is_idle = True
            await self._clock.sleep(self.interval_s)
            self.is_idle = False
            await self.run_once()

    async def run_once(self) -> None:
        """Runs each job once, then wakes the idle lanes. A job that fails is logged, and the others still run."""
        for name, job in self._jobs:
            try:
                await job()
            except Exception as error:
                self._log_once(name, error)
            else:
                self.errors.pop(name, None)
        self._wake()

    def _log_once(self, name: str, error: Exception) -> None:
        """Records the error of a job for the status, and logs it unless the job had the same error last time."""
        text = describe(error)
        if self.errors.get(name) != text:
            log.warning("maintenance: %s: %s", name, text, exc_info=None if isinstance(error, EsbError) else error)
            self.errors[name] = text


async def check_clock(clock: Clock) -> None:
    """Raises EsbError when the machine's clock was changed since the start. The bus goes on by the time of its start,
    so that a person has to restart it."""
    if isinstance(clock, SystemClock) and abs(clock.wall_clock_offset_s) > MAX_CLOCK_OFFSET_S:
        way = "forward" if clock.wall_clock_offset_s > 0 else "back"
        message = f"the machine's clock was set {way} by {Duration(round(abs(clock.wall_clock_offset_s) / 60) * 60)}"
        effect = "Timers, windows and all other times still follow the previous clock"
        raise EsbError(f"{message}. {effect}. Restart esb to use the new time")
