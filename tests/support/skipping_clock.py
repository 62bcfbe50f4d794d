"""A clock for tests of delays."""

import asyncio
import time


class SkippingClock:
    """Stands still until a test advances it. A sleep is recorded in `sleeps`, and returns at once."""

    def __init__(self) -> None:
        self.sleeps: list[float] = []
        self._now = float(int(time.time()))

    def now(self) -> float:
        return self._now

    def advance(self, seconds: float) -> None:
        self._now += seconds

    async def sleep(self, seconds: float) -> None:
        if seconds > 0:
            self.sleeps.append(seconds)
        await asyncio.sleep(0)
