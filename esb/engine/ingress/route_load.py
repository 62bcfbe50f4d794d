"""Measures whether a source keeps its route so busy that a kill from outside may well meet a message in a step."""

from typing import Final

from esb.engine.store.sqlite.inflight_journal import MAX_CRASHES, InStep, mark_route

QUIET_SHARE: Final = 0.02
"""A quiet route spends less than this share of the time in its steps."""
BUSY_S: Final = 0.1
"""A route is busy when it has worked so much longer than that share allows."""
MESSAGE_S: Final = 0.005
"""Each message counts as so much more work, so that the beginning of a burst is recognised."""


class RouteLoad:
    """The recent work of a route, as a leaky bucket. The journal of work in progress records it with each message."""

    def __init__(self, route: str) -> None:
        self._quiet = InStep(mark_route(route), blamed_from=1, is_receiving=True)
        self._busy = self._quiet._replace(blamed_from=MAX_CRASHES)
        self._work_s = 0.0
        self._measured_at = 0.0

    def add_plan(self, seconds: float) -> None:
        """Counts the time that a message has spent in the steps."""
        self._work_s += seconds

    def describe_step(self, now: float) -> InStep:
        """Counts a message that begins its steps now, and returns its record for the journal. In a quiet route, one
        end is enough to blame it.
        """
        left_s = min(self._work_s, 2 * BUSY_S) - (now - self._measured_at) * QUIET_SHARE
        self._work_s = max(left_s, 0.0) + MESSAGE_S
        self._measured_at = now
        return self._busy if left_s > BUSY_S else self._quiet
