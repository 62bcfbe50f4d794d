"""Slows down guessing: each refused login delays the later answers to the same client."""

from __future__ import annotations

from collections.abc import Hashable
from typing import Final

from esb.clock import Clock

REFUSAL_DELAY_S: Final = 0.5
MAX_WAIT_S: Final = 5.0
"""A client whose refusals have added up to this wait is refused at once."""
_PRUNE_INTERVAL_S: Final = 1.0
_RESOLUTION_S: Final = 0.001


class Slowdown:
    """The waits add up, so that guessing in parallel is no faster. A client is forgotten when its wait is over."""

    def __init__(self, clock: Clock, delay_s: float) -> None:
        self._clock = clock
        self._delay_s = delay_s
        self._answer_at: dict[Hashable, float] = {}
        self._pruned_at = 0.0

    def wait_of(self, client: Hashable) -> float:
        """The seconds for which the earlier refusals of a client delay its next answer."""
        wait = self._answer_at.get(client, 0.0) - self._clock.now()
        return wait if wait > _RESOLUTION_S else 0.0

    def charge(self, client: Hashable) -> None:
        """Adds the delay of one refusal."""
        now = self._clock.now()
        if now - self._pruned_at >= _PRUNE_INTERVAL_S:
            self._answer_at, self._pruned_at = {key: at for key, at in self._answer_at.items() if at > now}, now
        self._answer_at[client] = max(self._answer_at.get(client, now), now) + self._delay_s

    def refund(self, client: Hashable) -> None:
        """Takes back a charge for an attempt that has turned out to be right."""
        if client in self._answer_at:
            self._answer_at[client] -= self._delay_s
