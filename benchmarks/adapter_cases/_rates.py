"""The rate of a sender that waits for each answer."""

import time
from collections.abc import Awaitable, Callable


async def rate(count: int, send: Callable[[], Awaitable[object]]) -> float:
    """Calls a second. A first call, which may have to connect, is not counted."""
    await send()
    begun = time.perf_counter()
    for _ in range(count):
        await send()
    return count / (time.perf_counter() - begun)
