"""The only clock of esb: wall time at the start plus monotonic time, so that a jump of the wall clock changes no due
time."""

import asyncio
import heapq
import time
from contextlib import suppress
from typing import Any, Protocol


class Clock(Protocol):
    """Reads the time and waits."""

    def now(self) -> float:
        """Seconds since the epoch, UTC; never runs backwards while the process lives."""
        ...

    async def sleep(self, seconds: float) -> None:
        """Returns after that many seconds of this clock; at once (after other tasks ran) for 0 or less."""
        ...


MAX_SLEEP_S = 60.0
"""Longest single sleep. The event loop's clock stops while the machine is suspended; with this limit a sleeper wakes at
most this much too late."""


class SystemClock:
    """The real clock, which does not follow changes of the wall clock.

    It reads the wall clock once. Then it counts the time since boot, which includes the time that the machine was
    suspended.
    """

    def __init__(self) -> None:
        # A wait for a core between the two readings would make the clock late for good.
        self._start = max(time.time() - time.clock_gettime(time.CLOCK_BOOTTIME) for _ in range(3))

    def now(self) -> float:
        return self._start + time.clock_gettime(time.CLOCK_BOOTTIME)

    async def sleep(self, seconds: float) -> None:
        until = self.now() + seconds
        while (remaining := until - self.now()) > MAX_SLEEP_S:  # noqa: ASYNC110 (no event reports that the machine was suspended)
            await asyncio.sleep(MAX_SLEEP_S)
        await asyncio.sleep(max(remaining, 0))

    @property
    def wall_clock_offset_s(self) -> float:
        """Seconds that the wall clock is ahead of this clock, because it was set since the start."""
        return time.time() - self.now()


class VirtualClock:
    """A clock that stands still until a test advances it: a day of retries takes milliseconds."""

    def __init__(self, start: float = 1_750_000_000.0) -> None:
        self._now = start
        self._sleepers: list[tuple[float, int, asyncio.Future[None]]] = []
        self._count = 0

    def now(self) -> float:
        return self._now

    async def sleep(self, seconds: float) -> None:
        if seconds <= 0:
            await asyncio.sleep(0)
            return
        self._count += 1
        future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        heapq.heappush(self._sleepers, (self._now + seconds, self._count, future))
        await future

    def next_due(self) -> float | None:
        """The time at which the next sleeper wakes; None when there is no sleeper."""
        while self._sleepers and self._sleepers[0][2].done():
            heapq.heappop(self._sleepers)
        return self._sleepers[0][0] if self._sleepers else None

    def due_times(self) -> list[float]:
        """The time at which each sleeper wakes."""
        return [due for due, _, future in self._sleepers if not future.done()]

    def advance(self, seconds: float) -> None:
        """Advances the time and wakes the sleepers that are due. They run when the caller next awaits."""
        self._now += seconds
        while self._sleepers and self._sleepers[0][0] <= self._now:
            _, _, future = heapq.heappop(self._sleepers)
            if not future.done():
                future.set_result(None)


async def sleep_or_event(clock: Clock, seconds: float, event: asyncio.Event) -> None:
    """Returns after that time, or earlier when the event is set."""
    timer = asyncio.ensure_future(clock.sleep(seconds))
    waiter = asyncio.ensure_future(event.wait())
    try:
        await asyncio.wait({timer, waiter}, return_when=asyncio.FIRST_COMPLETED)
    finally:
        timer.cancel()
        waiter.cancel()


async def wait_for_event(event: asyncio.Event, seconds: float | None) -> bool:
    """Waits for an event for at most `seconds` of real time, and returns whether it was set. None waits without a
    limit.
    """
    with suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            return await event.wait()
    return False


async def cancel_and_wait(*tasks: asyncio.Future[Any]) -> None:
    """Cancels the tasks and waits for their end. Their errors are dropped."""
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
