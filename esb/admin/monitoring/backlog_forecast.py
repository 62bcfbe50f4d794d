"""Estimates when a backlog will be empty, by its measured rate, the limit and the window of its target. Pure."""

from collections.abc import Sequence
from datetime import tzinfo
from operator import itemgetter
from typing import Annotated, Final, TypedDict

from msgspec import Struct

lazy from esb.config.policies.opening_hours import OpeningHours

MIN_WATCHED_S: Final = 10.0
"""A younger backlog is not said to stay: its samples may be from before its peak."""
MAX_BREAKS: Final = 14
"""The times of a closed window that an estimate knows."""


class PaceJson(TypedDict):
    """How a backlog moves at the time `at`; all times are in seconds since 1970. `shrinkage_per_s` is net of new
    deliveries, and was measured for `watched_s`. `limit_per_s` is 0 without a limit. `breaks` has the beginning and the
    end of the next times in which nothing is sent. `obstacle` says why no end can be known."""

    at: Annotated[float, max]
    shrinkage_per_s: float
    watched_s: Annotated[float, max]
    limit_per_s: Annotated[float, max]
    breaks: Annotated[list[list[float]], itemgetter(0)]
    obstacle: str


class Forecast(Struct, frozen=True):
    """The estimated end of a backlog.

    `seconds` until the backlog is empty, None when that is unknown. With `is_earliest` it may take longer.
    """

    seconds: int | None
    basis: str
    is_earliest: bool = False


def list_breaks(window: OpeningHours | None, start: float, now: float, zone: tzinfo) -> list[list[float]]:
    """Returns the next periods in which nothing is sent: the pause until `start`, and the times in which the window is
    closed.
    """
    breaks = [[now, start]] if start > now else []
    at: float | None = max(start, now)
    while window is not None and at is not None and len(breaks) < MAX_BREAKS:
        if (opens := window.closed_until(at, zone)) is not None:
            breaks.append([at, opens])
        at = window.next_change(opens or at, zone)
    return breaks


def forecast_end(waiting: int, pace: PaceJson) -> Forecast:
    """Estimates when a backlog of `waiting` deliveries will be empty. Both arguments are sums over all workers and
    nodes.
    """
    now = pace["at"]
    measured = pace["shrinkage_per_s"]
    limit = pace["limit_per_s"]
    breaks = pace["breaks"]
    if pace["obstacle"]:
        return Forecast(None, pace["obstacle"])
    is_halted = bool(breaks) and breaks[0][0] <= now
    if measured > 0 and not is_halted:
        rate = min(measured, limit or measured)
        is_earliest = False
        basis = f"{_per_minute(rate)} fewer a minute"
    elif not is_halted and pace["watched_s"] >= max(MIN_WATCHED_S, 2 / limit if limit else 0):
        hint = f"; the limit is {_per_minute(limit)} a minute" if limit else ""
        return Forecast(None, f"the backlog does not shrink{hint}")
    elif limit:
        rate = limit
        is_earliest = True
        basis = f"by the limit of {_per_minute(limit)} a minute"
    elif is_halted:
        return Forecast(_whole_seconds(_pass_breaks(now, 0, breaks) - now), "nothing is sent before then", True)
    else:
        return Forecast(None, "its rate is not measured yet")
    end = _pass_breaks(now, waiting / rate, breaks)
    if breaks and breaks[0][0] < end:
        basis += ", and the time in which nothing is sent"
    is_beyond = len(breaks) >= MAX_BREAKS and end > breaks[-1][1]
    return Forecast(_whole_seconds(end - now), basis, is_earliest or is_beyond)


def _pass_breaks(now: float, work_s: float, breaks: Sequence[Sequence[float]]) -> float:
    """Returns the time at which `work_s` seconds of work end, if the work rests during the breaks."""
    end = now + work_s
    for begins, ends in breaks:
        if begins <= end:
            end += ends - begins
    return end


def _whole_seconds(seconds: float) -> int:
    return max(1, round(seconds))


def _per_minute(per_s: float) -> str:
    return f"{per_s * 60:,.0f}" if per_s * 60 >= 10 else f"{per_s * 60:.2g}"
