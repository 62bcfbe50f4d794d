"""Paces the deliveries that wait for an occupied target, and keeps their reason for the status."""

from typing import Final, NamedTuple

MIN_WAIT_S: Final = 1.0
MAX_WAIT_S: Final = 5.0
"""Short, because each delivery of a backlog waits in turn."""
SHOWN_FOR_S: Final = 3 * MAX_WAIT_S
"""A delivery that has not come back within this time has ended in another way, or waits for another reason."""


class Wait(NamedTuple):
    """The reason why one delivery waits for an occupied target, and the time at which the target last gave it.

    `is_overdue`: the delivery is older than the `max_age` of its retry policy.
    """

    reason: str
    seen_at: float
    is_overdue: bool


class Occupancy:
    """Tracks the deliveries that wait because their receiver has not yet taken an earlier message.

    `waits` has the deliveries for which the target of a lane has raised `Occupied`, by id, the latest last.
    """

    def __init__(self) -> None:
        self.seen_at = 0.0
        self.waits: dict[str, Wait] = {}

    def record(self, delivery_id: str, wait: Wait) -> None:
        self.seen_at = wait.seen_at
        self.end(delivery_id)
        self.waits[delivery_id] = wait
        first_id = next(iter(self.waits))
        if wait.seen_at - self.waits[first_id].seen_at >= SHOWN_FOR_S:
            self.end(first_id)

    def end(self, delivery_id: str) -> None:
        self.waits.pop(delivery_id, None)

    def wait_at(self, now: float) -> Wait | None:
        """Selects the waiting delivery whose reason the status shows: an overdue one if there is any, and the same one
        each time.
        """
        current = (wait for wait in list(self.waits.values()) if now - wait.seen_at < SHOWN_FOR_S)
        return max(current, key=lambda wait: (wait.is_overdue, wait.reason), default=None)


def wait_for_age(age_s: float) -> float:
    """The seconds until a delivery of this age tries its occupied target again."""
    return min(max(MIN_WAIT_S, age_s / 10), MAX_WAIT_S)
