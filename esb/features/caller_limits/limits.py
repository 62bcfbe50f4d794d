"""`limit` and `quota` of one source: decides how many messages of a caller may pass, and says so in HTTP's words."""

import asyncio
import logging
import math
import time
from collections.abc import Callable
from datetime import datetime, timedelta, tzinfo
from functools import lru_cache
from ipaddress import IPv6Address, IPv6Network
from typing import Final

from esb.clock import Clock, SystemClock
from esb.config.specs.components import SourceSpec
from esb.errors import Busy, OverLimit
from esb.features.caller_limits.slots import Allowance, CallerSlots, SlotGrant
from esb.plugin.sources import Incoming

log = logging.getLogger("esb.sources")

LOCK_TRIES = 1000
"""The attempts to get the file from another worker."""
LOCK_SPINS = 10
"""The first attempts, which follow each other without a pause."""
LOCK_DELAY_S = 0.001
LOG_INTERVAL_S: Final = 60.0


def allowance_of(spec: SourceSpec) -> Allowance:
    """The limits of a source. Without `burst` a caller may send the count of `limit` at once."""
    rate, burst = (0.0, 0.0) if spec.limit is None else (spec.limit.per_second, spec.burst or max(1, spec.limit.count))
    return Allowance(rate, float(burst), 0 if spec.quota is None else int(spec.quota.count))


def caller_key(message: Incoming) -> str:
    """Returns the name under which a sender's messages are counted: its login, or else its address. Senders that have
    neither count as one.
    """
    if message.caller:
        return f"caller {message.caller}"
    peer = message.about.get("peer")
    return _address_key(peer) if isinstance(peer, str) and peer else "its sender"


@lru_cache(1024)
def _address_key(peer: str) -> str:
    """An address without its port. One machine can use any address of its /64 network of IPv6."""
    if peer.startswith("["):
        peer = peer[1:].partition("]")[0]
    elif peer.count(":") == 1:
        peer = peer.partition(":")[0]
    try:
        address = IPv6Address(peer)
    except ValueError:
        return f"address {peer}"
    return f"address {address.ipv4_mapped or IPv6Network((int(address), 64), strict=False)}"


class CallerLimits:
    """Applies the `limit` and the `quota` of the source `name` to each of its callers. A day begins at midnight in
    `zone`.
    """

    def __init__(self, name: str, spec: SourceSpec, slots: CallerSlots, clock: Clock, zone: tzinfo) -> None:
        self._name = name
        self._spec = spec
        self._slots = slots
        self._allowance = allowance_of(spec)
        # The clocks of two workers differ when the machine's clock was set between their starts.
        self._now: Callable[[], float] = time.time if isinstance(clock, SystemClock) else clock.now
        self._zone = zone
        self._day = 0
        self._day_begins = 0.0
        self._day_ends = 0.0
        self._logged_at = dict.fromkeys(("A630", "A631", "A633"), -math.inf)
        self._policy = ", ".join(spec.limit_policies)

    def _today(self, now: float) -> int:
        if not self._day_begins <= now < self._day_ends:
            midnight = datetime.fromtimestamp(now, self._zone).replace(hour=0, minute=0, second=0, microsecond=0)
            self._day = midnight.toordinal()
            self._day_begins = midnight.timestamp()
            self._day_ends = (midnight + timedelta(days=1)).timestamp()
        return self._day

    async def take(self, caller: str, count: int) -> SlotGrant:
        """Lets up to `count` messages pass. Raises Busy when another worker does not release the file."""
        for attempt in range(LOCK_TRIES):
            now = self._now()
            try:
                grant = self._slots.take(caller, count, now, self._today(now))
            except BlockingIOError:
                await asyncio.sleep(0 if attempt < LOCK_SPINS else LOCK_DELAY_S)
                continue
            if grant.is_shared:
                self._log("A633", "the source has too many callers to count each one. The newest ones share one limit")
            return grant
        raise Busy("the limits cannot be checked now: another worker holds them")

    async def give_back(self, caller: str, grant: SlotGrant, tokens: int, quota: int) -> None:
        """Refunds rate tokens and quota that a caller was granted and has not used.

        They stay taken when another worker does not release the shared file of the counts.
        """
        for _ in range(LOCK_TRIES):
            now = self._now()
            day = self._today(now)
            try:
                return self._slots.give_back(caller, tokens, quota if day == grant.day else 0, now, day)
            except BlockingIOError:
                await asyncio.sleep(LOCK_DELAY_S)
        return None

    def refusal(self, caller: str, grant: SlotGrant) -> OverLimit:
        """Returns the error for a message that is over the limit or the quota, with the time to wait. It is logged once
        a minute.
        """
        if self._allowance.quota and not grant.quota:
            seconds = max(self._day_ends - self._now(), self._seconds_to_token(grant))
            error = OverLimit(f"the quota of {self._spec.quota} is used up", code="A631", retry_after=seconds)
        else:
            error = OverLimit(f"the limit is {self._spec.limit}", retry_after=self._seconds_to_token(grant))
        self._log(error.code, f"{caller} must wait: {error}")
        return error

    def _seconds_to_token(self, grant: SlotGrant) -> float:
        return max(0.0, 1.0 - grant.tokens) / self._allowance.rate if self._allowance.rate else 0.0

    def _log(self, code: str, text: str) -> None:
        if abs(self._now() - self._logged_at[code]) >= LOG_INTERVAL_S:
            self._logged_at[code] = self._now()
            log.warning("%s: %s %s", self._name, code, text, extra={"component": self._name})

    def headers(self, grant: SlotGrant) -> dict[str, str]:
        """Returns the HTTP headers `RateLimit` and `RateLimit-Policy`, which tell a caller what it has left."""
        allowance = self._allowance
        state = ""
        if allowance.rate:
            left = int(grant.tokens + 1e-4)
            reset = math.ceil(((allowance.burst if left else 1.0) - grant.tokens) / allowance.rate)
            state = f'"rate";r={left};t={reset}'
        if allowance.quota:
            state = f'{state}{state and ", "}"day";r={grant.quota};t={math.ceil(self._day_ends - self._now())}'
        return {"RateLimit-Policy": self._policy, "RateLimit": state}
