"""Holds a target back after a failure that all its deliveries would have, such as a 429 with Retry-After.

Nothing is sent until the time is over. Unlike a pause, this needs no operator, is not stored, and counts towards the
age of a delivery. A target whose server comes from the message is held back for that server only.
"""

import asyncio
from collections.abc import Callable, Mapping
from typing import Final

from msgspec import Struct

from esb.clock import Clock, sleep_or_event
from esb.config.policies.retry import DeliveryHistory, Failure, RetryPolicy, throttled_wait
from esb.engine.store.records import StoredDelivery

ALL_SERVERS: Final = ""
SINGLE_REFUSALS_LIMIT: Final = 10
"""A refused retry, or a refusal with a time of zero, may concern only its delivery, and would stop the others again and
again. It holds the target back only when so many different deliveries have had one, without a success between them."""
MAX_CALLER_WAIT_S: Final = 2.0
"""A request that may fail is not kept waiting for a target that is held back for longer."""


class Period(Struct, frozen=True):
    """The time for which a server is held back, and the code of the failure. `number` counts such periods in a row."""

    since: float
    until: float
    code: str
    number: int = 1


class HoldBack:
    """Remembers until when the servers of one target get no deliveries.

    `server_of` returns the server that the values of a delivery have chosen, or ALL_SERVERS. `share` gets the server,
    the seconds and the code of each new period, for the other workers and nodes.
    """

    def __init__(
        self, clock: Clock, server_of: Callable[[Mapping[str, str]], str], share: Callable[[str, float, str], None]
    ) -> None:
        self.periods: dict[str, Period] = {}
        """The last period of each server. One that is over stays until the next success."""
        self._clock = clock
        self.server_of = server_of
        self._share = share
        self._single_refusals: set[str] = set()
        self._released = asyncio.Event()

    def current(self, server: str = ALL_SERVERS) -> Period | None:
        """Returns the period that holds a server back at this moment. A clock that was set back ends it."""
        period = self.periods.get(server)
        return period if period is not None and period.since <= self._clock.now() < period.until else None

    def current_for(self, delivery: StoredDelivery) -> Period | None:
        """Returns the period that holds back the server which this delivery has chosen."""
        return self.current(self.server_of(delivery.values))

    @property
    def is_active(self) -> bool:
        """Whether the whole target is held back."""
        return bool(self.periods) and self.current() is not None

    def lasts_beyond(self, time: float) -> bool:
        """Whether the whole target is held back, and will still be at this time."""
        period = self.current()
        return period is not None and period.until > time

    def record_failure(self, delivery: StoredDelivery, id: str, failure: Failure, policy: RetryPolicy) -> None:
        """Holds the target back if the failure of the delivery or batch `id` concerns the other deliveries too."""
        if failure.outage_s is not None:
            self.begin(ALL_SERVERS, failure.outage_s, failure.code)
            return
        if failure.kind != "throttled" or not failure.is_about_caller:
            return
        may_be_single = delivery.attempts > 0 or failure.after == 0
        if may_be_single and len(self._single_refusals) < SINGLE_REFUSALS_LIMIT:
            self._single_refusals.add(id)
            if len(self._single_refusals) < SINGLE_REFUSALS_LIMIT:
                return
        server = self.server_of(delivery.values)
        number = self._number_of_period(server)
        seconds = throttled_wait(policy, failure, DeliveryHistory(id=id, attempts=number, age=0.0))
        self.begin(server, seconds, failure.code, number=number)

    def _number_of_period(self, server: str) -> int:
        """Returns the number of the period that a refusal belongs to. Requests that were under way begin no new one."""
        last = self.periods.get(server)
        if last is None:
            return 1
        return last.number if self.current(server) is not None else last.number + 1

    def begin(self, server: str, seconds: float, code: str, *, number: int = 1) -> None:
        """Holds a server back, here and at the other workers and nodes."""
        is_new = not self._covers(server, seconds - 1.0)  # the requests that were under way get about the same time
        self.extend(server, seconds, code, number=number)
        if is_new:
            self._share(server, seconds, code)

    def _covers(self, server: str, seconds: float) -> bool:
        """Whether a server is held back for at least these seconds."""
        period = self.current(server)
        return period is not None and period.until >= self._clock.now() + seconds

    def extend(self, server: str, seconds: float, code: str, *, number: int = 1) -> None:
        """Holds a server back for these seconds, unless it is held back for longer."""
        if not self._covers(server, seconds):
            now = self._clock.now()
            self.periods[server] = Period(since=now, until=now + seconds, code=code, number=number)

    def record_success(self) -> None:
        """Forgets the periods that are over. The others go on, because the request was under way before them."""
        if self.periods or self._single_refusals:
            self.periods = {server: period for server, period in self.periods.items() if self.current(server)}
            self._single_refusals.clear()

    def release(self) -> None:
        """Ends all periods at once."""
        self.periods = {}
        self._released.set()
        self._released = asyncio.Event()

    async def wait(self) -> None:
        """Returns when the whole target is not held back."""
        while (period := self.current()) is not None:
            await sleep_or_event(self._clock, period.until - self._clock.now(), self._released)
