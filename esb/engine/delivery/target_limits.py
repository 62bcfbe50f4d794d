"""The rate and the concurrency that a lane may use: of this process alone, or shared with other workers."""

from typing import Protocol

from esb.clock import Clock
from esb.config.specs.targets import TargetSpec
from esb.engine.delivery.token_bucket import TokenBucket


class Slots(Protocol):
    """Limits the deliveries to one target that run at the same time."""

    processes: int
    """The number of processes that share the slots."""

    async def acquire(self) -> int:
        """Waits for a slot and returns it. Pass it to `release` afterwards."""
        ...

    def release(self, slot: int, /) -> None:
        """Frees the slot of a delivery that has ended."""
        ...


class RateLimit(Protocol):
    """Limits the deliveries to one target in a time."""

    async def acquire(self) -> None:
        """Returns when one more delivery may start."""
        ...


class TargetLimits(Protocol):
    """The limits of all targets. The workers of one machine share them."""

    def slots(self, spec: TargetSpec, /) -> Slots:
        """The slots of a target, by its `concurrency`."""
        ...

    def token_bucket(self, spec: TargetSpec, /) -> RateLimit:
        """The rate limit of a target, by its `limit` and `burst`."""
        ...


class UnlimitedSlots:
    """The `Slots` of a bus in one process, which always have a free slot.

    The number of workers of a lane limits its deliveries already.
    """

    processes = 1

    async def acquire(self) -> int:
        """Returns at once."""
        return 0

    def release(self, slot: int, /) -> None:
        """Does nothing."""


class LocalLimits:
    """The limits of a bus that runs in one process: nothing is shared."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock

    def slots(self, spec: TargetSpec, /) -> UnlimitedSlots:
        """Returns slots without a limit, because a lane has only as many workers as its target's `concurrency`."""
        return UnlimitedSlots()

    def token_bucket(self, spec: TargetSpec, /) -> TokenBucket:
        """A token bucket of this process."""
        rate = None if spec.limit is None else spec.limit.per_second
        return TokenBucket(rate=rate, burst=spec.burst, clock=self._clock)
