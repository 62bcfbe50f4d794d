"""The fair shares of a connection pool, so that none of its sources, targets and lookups starves the others."""

import asyncio
import math
import time
from collections.abc import Callable, Collection, Hashable
from typing import Any, Final, Literal

from msgspec import Struct, field

from esb.network.pooled_client import PooledClient
from esb.plugin.context import Context

SLOW_S: Final = 5.0
"""A loan that lasts longer is slow."""
JOIN_S: Final = 1.0
"""Requests join a lent connection only for so long. Steady work would otherwise never return it to the pool."""

Verdict = Literal["sound", "spent", "dead"]


class PoolClient(Struct, eq=False, kw_only=True):
    """A source, target or lookup that borrows from a pool, with its settings and its recent loans.

    `ClientPool` explains the settings. `is_slow` and `returned_at` describe its last loan. `claims_of_poll` counts the
    claims since its last pause. The pool sets `is_reserved`.
    """

    context: Context
    is_alive: Callable[[Any], bool]
    size: float
    idle_timeout: float
    is_private: bool
    is_always_reserved: bool
    subject: Hashable
    group: Hashable = None
    is_reserved: bool = False
    loans: int = 0
    is_slow: bool = False
    returned_at: float = 0.0
    claims_of_poll: int = 0


class Slot(Struct, eq=False):
    """A place for one connection (`client`) in a pool. The client is None before the login.

    `use` is the source, target or lookup that had it last, until `idle_since`. `sharers` are the requests of that use
    which have it together, and further ones may join them until `joinable_until`. `verdict` is the worst that a
    borrower has found.
    """

    use: PoolClient
    client: PooledClient | None = None
    idle_since: float = 0.0
    opened_at: float = field(default_factory=time.monotonic)
    sharers: tuple[SlotRequest, ...] = ()
    joinable_until: float = 0.0
    verdict: Verdict = "sound"

    def load(self) -> float:
        return sum(claim.share for claim in self.sharers)

    def has_room_for(self, claim: SlotRequest) -> bool:
        """Whether a request fits beside the present borrowers."""
        return bool(self.sharers) and self.use is claim.use and self.load() + claim.share <= 1

    def is_joinable(self, now: float) -> bool:
        return self.verdict == "sound" and now < self.joinable_until

    def is_open_to(self, use: PoolClient) -> bool:
        return self.use is use or not (use.is_private or self.use.is_private)

    def is_usable(self) -> bool:
        try:
            return self.client is not None and self.client.is_open and self.use.is_alive(self.client.opened.result())
        except Exception:  # the plugin's code; it may run in the delivery of another use
            self.use.context.logger("network").exception("%s: is_alive has failed", self.use.context.name)
            return False


class SlotRequest(Struct, eq=False, kw_only=True):
    """A request (claim) of a source, target or lookup to borrow a connection from a pool.

    `since` is the start of the wait, and later of the loan. `share` is the part of a connection that it needs.
    """

    use: PoolClient
    is_urgent: bool
    is_long: bool
    share: float = 1.0
    granted: asyncio.Future[Slot]
    task: asyncio.Task[Any] | None = field(default_factory=asyncio.current_task)
    since: float = field(default_factory=time.monotonic)


class PoolFigures(Struct, frozen=True, kw_only=True):
    """The statistics of a connection pool in this process.

    `last_success` is in seconds since the epoch.
    """

    title: str
    limit: int
    open: int
    in_use: int
    waiting: int
    last_success: float | None
    uses: tuple[str, ...]
    waiting_uses: tuple[str, ...]
    full_uses: frozenset[str]
    """The waiting uses that have as many clients as their own size allows."""
    sharing_uses: frozenset[str]
    """The uses that have several calls on one client."""


class Shares:
    """Decides from the lent connections of a pool whether a request may take another one without starving others.

    Long loans get half of the limit, and so do slow borrowers. The last quarter is for subjects, such as tables, that
    have no loan, and the last tenth for waiting callers. So a locked table leaves room for other work.
    """

    def __init__(self, loans: Collection[SlotRequest], limit: int, *, extra: int) -> None:
        self._limit = limit
        self._tasks = {loan.task for loan in loans}
        self._counted = [loan for loan in loans if not loan.use.is_reserved]
        self._subjects = {loan.use.subject for loan in self._counted if not loan.is_long}
        self._free = limit + extra - len(self._counted)

    def exempts(self, claim: SlotRequest) -> bool:
        """Whether a request may exceed the pool's limit, because its task has a connection and might wait for
        itself.
        """
        return claim.task in self._tasks

    def allows(self, claim: SlotRequest) -> bool:
        limit = self._limit
        if self._free <= self._count_kept_from(claim):
            return False
        half = max(limit // 2, 1)
        if claim.is_long:
            return sum(loan.is_long for loan in self._counted) < half
        if claim.use.is_slow and not claim.is_urgent:
            return sum(loan.use.is_slow and not loan.is_long for loan in self._counted) < half
        return True

    def _count_kept_from(self, claim: SlotRequest) -> int:
        """Returns how many connections this request must leave free for urgent requests and for other subjects.

        A subject is what the borrower works on, such as a table. Urgent requests that hold half of the pool get no
        further room.
        """
        limit = self._limit
        for_callers = math.ceil(limit / 10) if limit > 2 else 0
        if claim.use.subject in self._subjects:
            return max(math.ceil(limit / 4), for_callers + 1)
        if claim.is_urgent or sum(loan.is_urgent for loan in self._counted) >= limit / 2:
            return 0
        return for_callers


def rank(claim: SlotRequest, now: float) -> tuple[bool, int]:
    """Returns the sort key of a waiting request for a pooled connection.

    Urgent and overdue requests come first, then those of borrowers with fewer connections. A request that has waited
    long ranks as an urgent one, because steady callers would otherwise starve it.
    """
    is_overdue = now - claim.since > (claim.use.context.timeout if claim.use.is_slow else SLOW_S)
    return not (claim.is_urgent or is_overdue), claim.use.loans
