"""The curve of a target's backlog. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from msgspec import Struct

RANGES: Final = {"20m": ("20 minutes", 20), "1h": ("1 hour", 60), "6h": ("6 hours", 360), "24h": ("24 hours", 1440)}
"""The label and the minutes of each time range."""


class BacklogChart(Struct, frozen=True):
    """`points` lie in a square of 100, from `left` on. `levels` label the value axis from its top, `times` the time
    axis."""

    range: str
    points: str
    left: float
    peak: int
    levels: tuple[int, int, int]
    times: list[int]


def draw_backlog(minutes: Mapping[str, int], started: float, waiting: int, now: float, wanted: str) -> BacklogChart:
    """The curve from the start of the bus, or of the range, to the present number."""
    name = wanted if wanted in RANGES else "1h"
    span, last = RANGES[name][1], int(now // 60)
    known = range(min(max(last - span, int(started // 60)), last - 1), last)
    values = {minute: minutes.get(str(minute), 0) for minute in known} | {last: waiting}
    peak = max(values.values())
    top = next(step * 10**power for power in range(19) for step in (2, 4, 6, 10) if step * 10**power >= peak)
    points = [(round(100 - 100 * (last - at) / span, 2), round(100 - 100 * n / top, 1)) for at, n in values.items()]
    times = [60 * minute for minute in range(last - span, last + 1, span // 4)]
    return BacklogChart(name, " ".join(f"{x},{y}" for x, y in points), points[0][0], peak, (top, top // 2, 0), times)
