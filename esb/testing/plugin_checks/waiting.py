"""Time limits that stretch on an overloaded machine: they count turns of the event loop, not the clock."""

import asyncio
from collections.abc import Callable
from typing import Final

from esb.clock import SystemClock

TICK_S: Final = 0.01
QUIET_S: Final = 0.25
"""Time in which something must not happen."""
END_S: Final = 5.0
"""Time for ending after a cancellation."""
WORK_S: Final = 30.0
"""Time for work that must succeed."""


class SkippingLoop(asyncio.SelectorEventLoop):
    """The loop of a check, which can skip time so that it need not wait for the time limits of a component."""

    skipped_s = 0.0

    def time(self) -> float:
        return super().time() + self.skipped_s


class SkippingClock(SystemClock):
    """A clock that jumps ahead whenever `SkippingLoop` skips time."""

    def now(self) -> float:
        return super().now() + SkippingLoop.skipped_s


async def skip_until(condition: Callable[[], object], seconds: int) -> None:
    """Fast-forwards the event loop's clock second by second, until the condition is true or `seconds` are skipped.
    Threads keep the real time.
    """
    for _ in range(seconds):
        if await wait_until(condition, TICK_S):
            return
        SkippingLoop.skipped_s += 1


async def wait_until(condition: Callable[[], object], seconds: float) -> bool:
    """Whether the condition becomes true in time."""
    for _ in range(round(seconds / TICK_S)):
        if condition():
            return True
        await asyncio.sleep(TICK_S)
    return bool(condition())
