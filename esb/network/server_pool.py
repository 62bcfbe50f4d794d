"""The connection pool that all sources, targets and lookups of one server share.

It decides who gets a connection next, and when another one may be opened. A *use* is such a source, target or lookup, a
*client* is an open connection, and a *claim* is a request for one. A *slot* holds one client, or the right to open it.
"""

import asyncio
import math
import time
from collections import Counter
from collections.abc import Callable, Collection, Hashable, Mapping
from contextlib import nullcontext
from typing import Final

from esb.errors import Unauthorized, Unavailable
from esb.network.pool_limits import UNSHARED, PoolLimits, PoolServer
from esb.network.pool_shares import JOIN_S, SLOW_S, PoolClient, PoolFigures, Shares, Slot, SlotRequest, Verdict, rank
from esb.plugin.context import Services

MAX_LOGINS: Final = 3
"""Logins at a time to one address. OpenSSH begins to refuse at ten, and several workers may start together."""
NO_GROWTH_S: Final = 5.0
"""For this time after a refused login, a claim that an open client can serve waits for that client."""
POLL_PATIENCE_S: Final = 0.25
"""A poll opens a further client only when none has come back for so long. Many sources poll at the same moment."""
POLL_CLIENTS: Final = 3
"""Polls wait in the same way for more idle clients than these. They would keep all clients of a burst open."""
BUSY_CLAIMS: Final = 5
"""A poll with more claims has found work, and does not wait so."""


class ServerPools:
    """The shared connection pools of one bus, one for each server. They outlast a reload."""

    def __init__(self, workers: int = 1) -> None:
        self.pools: dict[Hashable, ServerPool] = {}
        self.logins: Counter[Hashable] = Counter()
        self.limits = PoolLimits(workers)

    def set_sizes(self, sizes: Mapping[str, int], *, with_raised_concurrency: Collection[str] = ()) -> None:
        """Applies the `pool_size` of each source, target and lookup, by its name, also to the pools that are open."""
        self.limits = PoolLimits(self.limits.workers, sizes, with_raised_concurrency)
        for pool in self.pools.values():
            pool.update_limit()

    @staticmethod
    async def of(services: Services) -> ServerPools:
        pools: ServerPools = await services.shared(ServerPools, lambda: nullcontext(ServerPools()))
        return pools

    def join(self, server: PoolServer, use: PoolClient) -> ServerPool:
        """Adds a source, target or lookup to the pool of its server, which is created if needed, and returns the
        pool.
        """
        if server.key not in self.pools:
            self.pools[server.key] = ServerPool(server, self)
        pool = self.pools[server.key]
        pool.add(use)
        return pool

    def figures(self) -> list[PoolFigures]:
        return [pool.figures() for pool in self.pools.values()]


class ServerPool:
    """Lends the connections to one server fairly to its sources, targets and lookups, within one limit.

    A connection counts against the limit while it is lent, idle or closing.
    """

    def __init__(self, server: PoolServer, pools: ServerPools) -> None:
        self._server = server
        self._pools = pools
        self._address = server.address or server.key
        self._limit = server.limit
        self._uses: list[PoolClient] = []
        self._claims: list[SlotRequest] = []
        self._lent: dict[Slot, SlotRequest] = {}
        self._idle: list[Slot] = []
        self._closing: set[Slot] = set()
        self._logins: set[Slot] = set()
        self._is_login_proven = False
        self._grows_at = 0.0
        self.last_success: float | None = None
        self._last_turn = 0.0
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = math.inf

    def add(self, use: PoolClient) -> None:
        self._uses.append(use)
        self.update_limit()

    async def remove(self, use: PoolClient) -> None:
        """Takes a source, target or lookup out of the pool.

        It fails its waiting requests, closes the connections that it had last, and waits for their end.
        """
        self._uses.remove(use)
        claims = [claim for claim in self._claims if claim.use is use]
        self._fail(claims, Unavailable("the connection was closed in the meantime"))
        self.close_idle(lambda slot: slot.use is use)
        lent = [slot for slot, claim in self._lent.items() if claim.use is use]
        closing = [slot for slot in self._closing if slot.use is use]
        clients = [slot.client for slot in lent + closing if slot.client is not None]
        for client in clients:
            client.close()
        self.update_limit()
        if not self._uses:
            del self._pools.pools[self._server.key]
            self._stop_timer()
        await asyncio.gather(*(client.task for client in clients), return_exceptions=True)

    def figures(self) -> PoolFigures:
        in_use = len(self._lent) - len(self._logins)
        return PoolFigures(
            title=self._server.title,
            limit=self._limit,
            open=in_use + len(self._idle),
            in_use=in_use,
            waiting=len(self._claims),
            last_success=self.last_success,
            uses=tuple(sorted({use.context.name for use in self._uses})),
            waiting_uses=tuple(sorted({claim.use.context.name for claim in self._claims})),
            full_uses=frozenset(claim.use.context.name for claim in self._claims if self._lacks_room(claim)),
            sharing_uses=frozenset(slot.use.context.name for slot in self._lent if len(slot.sharers) > 1),
        )

    def _lacks_room(self, claim: SlotRequest) -> bool:
        """Whether a request waits because its borrower has all its connections, and not only for their next turn."""
        return claim.use.loans >= claim.use.size and not any(slot.has_room_for(claim) for slot in self._lent)

    def claim(self, use: PoolClient, *, is_urgent: bool, is_long: bool, share: float = 1.0) -> SlotRequest:
        """Requests a connection from the pool for a source, target or lookup, and returns the pending request.

        Its future `granted` gives a slot. If that has no open connection, the caller opens one, and then calls
        `confirm_login` or `fail_login`.
        """
        granted = asyncio.get_running_loop().create_future()
        claim = SlotRequest(use=use, is_urgent=is_urgent, is_long=is_long, share=share, granted=granted)
        has_paused = claim.since - use.returned_at > min((use.context.every or 0) / 2, POLL_PATIENCE_S)
        use.claims_of_poll = 1 if has_paused else use.claims_of_poll + 1
        self._claims.append(claim)
        self._grant([claim])
        return claim

    def withdraw(self, claim: SlotRequest) -> None:
        """Cancels a request for a connection. If the connection was just granted, it returns to the pool."""
        if claim in self._claims:
            self._claims.remove(claim)
        elif not claim.granted.cancelled() and claim.granted.exception() is None:
            slot = claim.granted.result()
            if slot.sharers:
                self.give_back(slot, claim, "sound")
                return
            self._end_loan(slot)
            if slot.client is None:
                self._end_login(slot)
            else:
                self._keep(slot)

    def confirm_login(self, slot: Slot) -> None:
        self._is_login_proven = True
        self._last_turn = time.monotonic()
        self._end_login(slot)

    def fail_login(self, slot: Slot, error: BaseException) -> None:
        """Handles a failed attempt to open a connection: frees its place in the pool, and passes the error on to the
        requests that wait to connect.

        So one wrong password is sent only once. After a refused login, the requests that an open connection can serve
        go on waiting.
        """
        seconds = time.monotonic() - self._lent[slot].since
        self._is_login_proven = False
        self._end_loan(slot)
        self._close(slot)
        if isinstance(error, Unauthorized):
            self._grows_at = time.monotonic() + NO_GROWTH_S
        # While other clients work, the server may only be full.
        is_general = isinstance(error, Unauthorized) or self._lent.keys() <= self._logins
        if is_general and self._server is not UNSHARED:
            if isinstance(error, Unauthorized):
                self._fail([claim for claim in self._claims if not self.has_client_for(claim)], error)
            elif isinstance(error, Exception):
                self._fail(self._claims.copy(), error)
            else:
                late = [claim for claim in self._claims if seconds >= 0.9 * claim.use.context.timeout]
                self._fail(late, Unavailable(f"not connected within {seconds:.2g}s, so nothing was sent", code="D414"))
        self._end_login(slot)

    def has_client_for(self, claim: SlotRequest) -> bool:
        """Whether a request needs no login, because a connection that it may take is idle or will soon come back."""
        returning = [
            slot
            for slot, loan in self._lent.items()
            if slot not in self._logins and not loan.is_long and loan.task is not claim.task
        ]
        return any(slot.is_open_to(claim.use) for slot in self._idle + returning)

    async def make_room_at_server(self) -> bool:
        """Closes one idle connection, so that a server at its own connection limit may accept a new one.

        It takes the longest idle private connection of a borrower with a `group`, and waits for its end. Returns False
        if there is none. The server may allow fewer connections than the pool, and steady borrowers would never let
        theirs expire.
        """
        oldest = next((slot for slot in self._idle if slot.use.group is not None), None)
        if oldest is None or oldest.client is None:
            return False
        self.close_idle(lambda slot: slot is oldest)
        await asyncio.wait([oldest.client.task])
        return True

    def invite(self, slot: Slot, claim: SlotRequest) -> None:
        """Lets further requests of the same borrower join a connection that is ready for work."""
        slot.sharers = (claim,)
        slot.joinable_until = time.monotonic() + JOIN_S
        self._serve()

    def give_back(self, slot: Slot, claim: SlotRequest, verdict: Verdict) -> None:
        """Ends a loan. After its last borrower the connection returns to the pool, if all have found it sound."""
        if verdict != "sound" and slot.verdict != "dead":
            slot.verdict = verdict
        if slot.sharers:
            slot.sharers = tuple(other for other in slot.sharers if other is not claim)
        if slot.sharers:
            self._lent[slot] = slot.sharers[0]
            self._serve()
            return
        if slot.verdict != "sound":
            self.discard(slot, is_dead=slot.verdict == "dead")
            return
        slot.idle_since = self._last_turn = time.monotonic()
        self._end_loan(slot)
        self._keep(slot)

    def discard(self, slot: Slot, *, is_dead: bool) -> None:
        """Closes a borrowed connection instead of returning it to the pool.

        If it was found dead, the idle ones are closed too, and only one new connection is tried at a time until a login
        succeeds.
        """
        self._end_loan(slot)
        self._close(slot)
        if is_dead:
            self._is_login_proven = False
            self.close_idle(lambda slot: True)
        self._serve()

    def close_idle(self, is_due: Callable[[Slot], bool]) -> None:
        due = [slot for slot in self._idle if is_due(slot)]
        for slot in due:
            self._idle.remove(slot)
            self._close(slot)

    def update_limit(self) -> None:
        self._limit = self._pools.limits.limit_of(self._server, self._uses)
        for use in self._uses:
            use.is_reserved = self._pools.limits.is_outside_limit(use, self._uses)
        counted = [slot for slot in self._idle if not slot.use.is_reserved]
        surplus = counted[: max(self._count_open() - self._limit, 0)]
        self.close_idle(lambda slot: slot in surplus)
        self._serve()

    def _fail(self, claims: list[SlotRequest], error: Exception) -> None:
        for claim in claims:
            self._claims.remove(claim)
            if not claim.granted.done():
                claim.granted.set_exception(_copy_error(error))

    def _end_loan(self, slot: Slot) -> None:
        claim = self._lent.pop(slot)
        claim.use.loans -= 1
        claim.use.returned_at = time.monotonic()
        claim.use.is_slow = claim.use.returned_at - claim.since > min(SLOW_S, claim.use.context.timeout / 2)

    def _end_login(self, slot: Slot) -> None:
        self._logins.remove(slot)
        self._pools.logins[self._address] -= 1
        for pool in self._pools.pools.values():
            if self._pools.logins[self._address] >= MAX_LOGINS:
                break
            if pool is not self and pool._address == self._address:
                pool._serve()
        self._serve()

    def _keep(self, slot: Slot) -> None:
        """Keeps a returned connection for reuse. Closes it instead if the pool is over its limit, or its borrower has
        left the pool.
        """
        is_surplus = not slot.use.is_reserved and self._count_open() >= self._limit + self._count_extra()
        if is_surplus or slot.use not in self._uses:
            self._close(slot)
        else:
            self._idle.append(slot)
            self._wake_at(slot.idle_since + slot.use.idle_timeout)
        self._serve()

    def _close(self, slot: Slot) -> None:
        def on_closed(task: object) -> None:
            self._closing.remove(slot)
            self._serve()

        assert slot.client is not None
        self._closing.add(slot)
        slot.client.close()
        slot.client.task.add_done_callback(on_closed)

    def _serve(self) -> None:
        """Grants connections to the waiting requests: urgent ones first, then those whose borrowers have the fewest
        connections, then the oldest.
        """
        if not self._claims:
            return
        now = time.monotonic()
        self._grant(sorted(self._claims, key=lambda claim: rank(claim, now)))

    def _grant(self, claims: list[SlotRequest]) -> None:
        shares = None
        for claim in claims:
            if claim.granted.done():
                continue
            if claim.use.loans >= claim.use.size:
                slot = None
            elif claim.use.is_reserved:
                slot = self._find_slot(claim, is_exempt=True)
            else:
                shares = shares or Shares(self._lent.values(), self._limit, extra=self._count_extra())
                is_exempt = shares.exempts(claim)
                slot = self._find_slot(claim, is_exempt=is_exempt) if is_exempt or shares.allows(claim) else None
            if slot is not None:
                self._claims.remove(claim)
                self._lent[slot] = claim
                claim.use.loans += 1
                claim.since = time.monotonic()
                shares = None
                claim.granted.set_result(slot)
            elif claim.share < 1:
                self._join(claim)

    def _join(self, claim: SlotRequest) -> None:
        """Adds a request to the least loaded connection of its borrower that has room for it, if there is one."""
        now = time.monotonic()
        joinable = [slot for slot in self._lent if slot.has_room_for(claim) and slot.is_joinable(now)]
        slot = min(joinable, key=Slot.load, default=None)
        if slot is not None:
            self._claims.remove(claim)
            slot.sharers += (claim,)
            claim.since = now
            claim.granted.set_result(slot)

    def _find_slot(self, claim: SlotRequest, *, is_exempt: bool) -> Slot | None:
        """Finds a connection for a request: an idle one, or else an empty slot in which to open one. Returns None if
        the request must wait.

        With `is_exempt` the pool's limit does not apply.
        """
        if not self._idle and not self._may_log_in():
            return None
        is_poll = claim.use.context.every is not None
        if is_poll and not is_exempt and self._count_polling() >= POLL_CLIENTS and self._defer_poll(claim):
            return None
        slot = self._take_idle(claim.use) or self._take_from_group(claim.use)
        if slot is not None or not self._may_log_in():
            return slot
        if time.monotonic() < self._grows_at and self.has_client_for(claim):
            self._wake_at(self._grows_at)
            return None
        if not is_exempt and (self._defer_poll(claim) or not self._make_room()):
            return None
        slot = Slot(claim.use)
        self._logins.add(slot)
        self._pools.logins[self._address] += 1
        return slot

    def _count_extra(self) -> int:
        """Returns how many connections a pool of size 1 may open beyond its limit, to avoid a deadlock.

        It is 1 while a long operation, such as an export, has held the only connection for a while, and otherwise 0.
        That operation may wait for a target of the same pool.
        """
        if self._limit > 1:
            return 0
        for loan in self._lent.values():
            if loan.is_long and not loan.use.is_reserved:
                if time.monotonic() >= loan.since + SLOW_S:
                    return 1
                self._wake_at(loan.since + SLOW_S)
        return 0

    def _count_polling(self) -> int:
        return sum(loan.use.context.every is not None for loan in self._lent.values())

    def _count_open(self) -> int:
        return sum(not slot.use.is_reserved for slot in (*self._lent, *self._idle))

    def _take_idle(self, use: PoolClient) -> Slot | None:
        """Takes the most recently returned idle connection that this borrower may use, so that the others can expire.
        Closes dead ones that it meets.
        """
        for slot in self._idle[::-1]:
            if slot.is_open_to(use):
                self._idle.remove(slot)
                if slot.is_usable():
                    return slot
                self._close(slot)
        return None

    def _take_from_group(self, use: PoolClient) -> Slot | None:
        """Takes over an idle connection that is private to another borrower with the same `group`, the longest idle
        first.

        It does so only if the pool is full, and would otherwise have to close one.
        """
        if use.group is None or use.is_reserved or self._count_open() < self._limit:
            return None
        for slot in self._idle:
            if slot.use.group == use.group and not slot.use.is_reserved and slot.is_usable():
                self._idle.remove(slot)
                return slot
        return None

    def _may_log_in(self) -> bool:
        if self._server is UNSHARED:
            return True
        return self._pools.logins[self._address] < MAX_LOGINS and (self._is_login_proven or not self._logins)

    def _defer_poll(self, claim: SlotRequest) -> bool:
        """Lets a polling source wait for a lent connection that is likely to come back, in place of a new login.

        Returns whether it waits.
        """
        every = claim.use.context.every
        if every is None or claim.use.is_private or all(slot.use.is_private for slot in self._lent):
            return False
        if claim.use.claims_of_poll > BUSY_CLAIMS:
            return False
        if self._logins:
            return True
        until = min(max(claim.since, self._last_turn) + POLL_PATIENCE_S, claim.since + min(every, SLOW_S))
        if time.monotonic() >= until:
            return False
        self._wake_at(until)
        return True

    def _make_room(self) -> bool:
        """Returns whether the pool's limit allows another connection. If not, it begins to close the oldest idle one.

        A connection without an idle timeout goes last, because its borrower may rely on its session.
        """
        closing = sum(not slot.use.is_reserved for slot in self._closing)
        if self._count_open() + closing < self._limit + self._count_extra():
            return True
        if not closing:
            counted = [slot for slot in self._idle if not slot.use.is_reserved]
            oldest = min(counted, key=lambda slot: slot.use.idle_timeout == math.inf, default=None)
            self.close_idle(lambda slot: slot is oldest)
        return False

    def _wake_at(self, at: float) -> None:
        if at < self._timer_at:
            self._stop_timer()
            self._timer_at = at
            self._timer = asyncio.get_running_loop().call_later(max(at - time.monotonic(), 0.001), self._wake)

    def _stop_timer(self) -> None:
        self._timer_at = math.inf
        if self._timer is not None:
            self._timer.cancel()

    def _wake(self) -> None:
        self._stop_timer()
        now = time.monotonic()
        self.close_idle(lambda slot: slot.idle_since + slot.use.idle_timeout <= now)
        for slot in self._idle:
            self._wake_at(slot.idle_since + slot.use.idle_timeout)
        self._serve()


def _copy_error(error: Exception) -> Exception:
    """Copies an exception without its traceback, which tasks must not share.

    `copy.copy` fails for an error whose constructor has other arguments.
    """
    copy = type(error).__new__(type(error), *error.args)
    copy.args = error.args
    copy.__cause__ = error.__cause__
    vars(copy).update(vars(error))
    return copy
