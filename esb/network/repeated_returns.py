"""Counts how often the ends of a consumer's connections have returned the same items to a broker that counts too."""

from typing import Final

from esb.clock import Clock

REPORTED_RETURNS: Final = 2
"""A single return is normal after a lost connection."""
RISKY_RETURNS: Final = 10
"""The lowest default of a broker's delivery limit. Fewer lost connections in a row are an ordinary outage."""
PAUSE_FACTOR: Final = 3
"""Each further failed read lengthens the pause before the next connection by this factor."""
MAX_PAUSE_S: Final = 4 * 3600.0
MAX_COUNTED_RETURNS: Final = 30
"""The pause has reached its maximum long before."""
NOTICE_LIFETIME_S: Final = 86_400.0
"""Items that do not come again are a problem for this long."""


class RepeatedReturns:
    """Counts how often items have gone back to the broker since one was last stored, and keeps a warning of that.

    A broker deletes an item at its delivery limit without a word, and the next connection then works. So the notice
    does not end with a good connection, but only when the returned items are stored, or after a day.

    A connection ends either at a failed read, which is esb's own doing, or is lost. Only failed reads lengthen the
    pause, because a broker or network that has come back must be used at once.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self.count = 0
        self._notice = ""
        self._missing_until = 0.0
        self._notice_ends_at = 0.0
        self._failed_reads = 0
        self._failed_reads_in_row = 0
        self._failed_read_at = 0.0

    @property
    def notice(self) -> str:
        return self._notice if self.notice_left_s else ""

    @property
    def notice_left_s(self) -> float:
        return max(0.0, self._notice_ends_at - self._clock.now()) if self._notice else 0.0

    def pause_s(self, first_s: float) -> float:
        """Returns the least seconds to wait before reconnecting, which grow with each failed read in a row.

        The pause gives a person time to act before the broker's delivery limit is reached.
        """
        if self._failed_reads_in_row <= REPORTED_RETURNS:
            return 0.0
        growth: int = PAUSE_FACTOR ** (min(self._failed_reads_in_row, MAX_COUNTED_RETURNS) - 1)
        return min(first_s * growth, MAX_PAUSE_S)

    def note_failed_read(self, reason: str) -> None:
        """Counts a connection that has ended at an unreadable item, and begins the notice if that repeats.

        Stored items do not end this notice: a queue may send the unreadable item behind others each time.
        """
        now = self._clock.now()
        earlier = self._failed_reads if now - self._failed_read_at < NOTICE_LIFETIME_S else 0
        self._failed_reads = earlier + 1
        self._failed_reads_in_row += 1
        self._failed_read_at = now
        self.count += 1
        if self._failed_reads >= REPORTED_RETURNS:
            self._begin_notice(self._failed_reads, reason)
            self._missing_until = self._notice_ends_at

    def note_lost_connection(self, reason: str) -> None:
        """Counts a connection that was lost with unstored items, and begins the notice after many in a row."""
        self.count += 1
        if self.count >= RISKY_RETURNS:
            self._begin_notice(self.count, reason)

    def note_stored(self, *, has_returned: bool) -> None:
        """Resets the count of returns to the broker, because items are stored.

        The warning ends too, unless the broker may have deleted items. With `has_returned` the stored items are the
        counted ones, so it has not deleted those.
        """
        if self.count >= RISKY_RETURNS and not has_returned:
            self._missing_until = self._notice_ends_at
        self._notice_ends_at = self._missing_until
        self.reset_count()

    def reset_count(self) -> None:
        self.count = 0
        self._failed_reads_in_row = 0

    def _begin_notice(self, count: int, reason: str) -> None:
        self._notice_ends_at = self._clock.now() + NOTICE_LIFETIME_S
        self._notice = describe_returns(count, reason)


def describe_returns(count: int, reason: str) -> str:
    return (
        f"D554 messages have returned to the broker {count} times, because the connection ended ({reason}). "
        "At its delivery limit the broker deletes them. If they do not arrive, look in its dead letter queue"
    )
