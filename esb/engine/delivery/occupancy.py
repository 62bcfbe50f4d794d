"""Paces the deliveries that wait for an occupied target, and keeps their reason for the status."""

from __future__ import annotations

from typing import Final

MIN_WAIT_S: Final = 1.0
MAX_WAIT_S: Final = 5.0
"""Short, because each delivery of a backlog waits in turn."""
SHOWN_FOR_S: Final = 3 * MAX_WAIT_S
"""A delivery that has not come back within this time has ended in another way, or waits for another reason."""


class Occupancy:
    """The last time at which the target of a lane raised `Occupied`."""

    def __init__(self) -> None:
        self.seen_at = 0.0
        self.delivery_id = ""
        self._reason = ""

    def record(self, delivery_id: str, reason: str, now: float) -> None:
        self.seen_at = now
        self.delivery_id = delivery_id
        self._reason = reason

    def end(self) -> None:
        self.delivery_id = ""

    def reason_at(self, now: float) -> str:
        """The reason for which deliveries wait; "" when none does."""
        return self._reason if self.delivery_id and now - self.seen_at < SHOWN_FOR_S else ""


def wait_for_age(age_s: float) -> float:
    """The seconds until a delivery of this age asks again."""
    return min(max(MIN_WAIT_S, age_s / 10), MAX_WAIT_S)
