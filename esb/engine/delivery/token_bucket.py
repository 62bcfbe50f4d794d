"""The rate limit of one process."""

from esb.clock import Clock


class TokenBucket:
    """Limits the deliveries to `rate` per second on average; None is no limit.

    Up to `burst` may start at once, by default those of one second.
    """

    def __init__(self, rate: float | None, burst: int | None, clock: Clock) -> None:
        self._rate = rate
        self._burst = float(burst or max(1.0, self._rate or 1.0))
        self._tokens = self._burst
        self._clock = clock
        self._refilled_at = clock.now()

    async def acquire(self) -> None:
        """Returns when one more delivery may start."""
        if self._rate is None:
            return
        while True:
            now = self._clock.now()
            self._tokens = min(self._burst, self._tokens + (now - self._refilled_at) * self._rate)
            self._refilled_at = now
            if self._tokens >= 1.0:
                self._tokens -= 1.0
                return
            await self._clock.sleep((1.0 - self._tokens) / self._rate)
