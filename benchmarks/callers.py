"""Times the responses that 16 callers get at once, through esb and from the backend itself.

Each caller sends its next request when it has the response. The two sides take turns, so that a change in the speed of
the machine affects both.
"""

import asyncio
import statistics
import time
from collections.abc import Awaitable, Callable, Sequence

CALLERS = 16
WARM_UP_S = 0.5

Call = Callable[[int], Awaitable[object]]
"""Sends one request as the caller with this number. Raises an error when the response is wrong."""


async def response_times(call: Call, seconds: float, callers: int = CALLERS) -> list[float]:
    """The seconds that each response took."""
    times: list[float] = []
    ends = time.perf_counter() + seconds

    async def keep_calling(caller: int) -> None:
        while (started := time.perf_counter()) < ends:
            await call(caller)
            times.append(time.perf_counter() - started)

    await asyncio.gather(*map(keep_calling, range(callers)))
    return times


def median_and_p99(times: Sequence[float]) -> tuple[float, float]:
    return statistics.median(times), statistics.quantiles(times, n=100, method="inclusive")[98]


async def compare(through_esb: Call, direct: Call, seconds: float = 2.0, rounds: int = 3) -> None:
    """Prints the median and the 99th percentile of both sides, and their ratios. Each round takes `seconds` a side."""
    sides: dict[str, tuple[Call, list[float]]] = {"esb": (through_esb, []), "direct": (direct, [])}
    for call, _ in sides.values():
        await response_times(call, WARM_UP_S)
    for _ in range(rounds):
        for call, times in sides.values():
            times += await response_times(call, seconds)
    figures = []
    for name, (_, times) in sides.items():
        median, p99 = median_and_p99(times)
        figures.append((median, p99))
        print(f"{name:7} median {median * 1000:7.2f} ms   p99 {p99 * 1000:7.2f} ms   {len(times)} responses")
    (median, p99), (direct_median, direct_p99) = figures
    print(f"ratio   median {median / direct_median:7.1f}      p99 {p99 / direct_p99:7.1f}      {CALLERS} callers")
