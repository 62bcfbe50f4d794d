"""Time limits that stretch on an overloaded machine: they count turns of the event loop, not the clock."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

TICK_S: Final = 0.01
QUIET_S: Final = 0.25
"""Time in which something must not happen."""
END_S: Final = 5.0
"""Time for ending after a cancellation."""
WORK_S: Final = 30.0
"""Time for work that must succeed."""


async def wait_until(condition: Callable[[], object], seconds: float) -> bool:
    """Whether the condition becomes true in time."""
    for _ in range(round(seconds / TICK_S)):
        if condition():
            return True
        await asyncio.sleep(TICK_S)
    return bool(condition())
