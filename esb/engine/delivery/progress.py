"""Decides whether a target makes no progress although none of its attempts fails.

A timeout ends most attempts. But it stands still during a wait for a connection, and a database gets it anew for each
transaction.
"""

from typing import Final

STALL_TIMEOUTS: Final = 3
MIN_STALL_S: Final = 10.0
"""A short `timeout` says how fast the target responds, not how soon a shared connection is free."""


class Progress:
    """Counts the running calls of one adapter. Times are those of the event loop, like the timeouts."""

    def __init__(self, timeout_s: float) -> None:
        self._timeout_s = timeout_s
        self._running = 0
        self._since = 0.0
        """The end of the last call, or the begin of the first one after a time without calls."""

    def begin(self, now: float) -> None:
        if not self._running:
            self._since = now
        self._running += 1

    def end(self, now: float) -> None:
        self._running -= 1
        self._since = now

    def find_stall(self, now: float, *, stepped_at: float, waiting_calls: int) -> str:
        """Returns why the target makes no progress, or "" if it does, or has nothing to do.

        `stepped_at` is the adapter's last progress within a call. `waiting_calls` wait for a connection.
        """
        limit_s = max(STALL_TIMEOUTS * self._timeout_s, MIN_STALL_S)
        if not self._running or now - max(self._since, stepped_at) < limit_s:
            return ""
        cause = "it does not finish its work in time, as with a locked row"
        if waiting_calls >= self._running:
            cause = "all connections to its server are in use, or the server has blocked them"
        return f"no attempt has ended for over {limit_s:g}s: {cause}"
