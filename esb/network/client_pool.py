"""A pool for the clients of a library that an adapter uses. Each carries one call at a time, unless the calls
ask for a share of it, and is reused until one fails.

A *use* is a source, target or lookup that borrows from a pool.
"""

import asyncio
import math
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Hashable, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, ExitStack, asynccontextmanager
from typing import Final, Literal

from esb.errors import DeliveryError, MaybeSent, Rejected, Throttled, Unauthorized, Unavailable, describe
from esb.message.message import Delivery
from esb.network.pool_limits import UNSHARED, PoolServer
from esb.network.pool_shares import PoolClient, Slot, SlotRequest, Verdict
from esb.network.pooled_client import PooledClient
from esb.network.server_pool import ServerPools
from esb.plugin.context import Context
from esb.plugin.deadlines import POOL_WAITS, PoolWaits, pause_deadline, pause_timer
from esb.plugin.progress import expected_wait
from esb.plugin.targets import NotAttempted
from esb.plugin.unsent_attempts import note_client, waiting_unsent

IDLE_TIMEOUT_S: Final = 60.0
MAX_AGE_S: Final = 300.0
"""An older client is closed when it comes back. Its address may lead to another server by now."""
PING_AFTER_S: Final = 1.0
"""A client that was idle for longer is tried before it is used."""
CHECK_TIMEOUT_S: Final = 5.0
"""A client whose ping or reset takes longer is dead."""


class Loan[Client]:
    """A borrowed client. `is_new` is true after a login, and `is_same_use` if this use had the client last."""

    def __init__(self, client: Client, *, is_new: bool, is_same_use: bool, expires_at: float = math.inf) -> None:
        self.client = client
        self.is_new = is_new
        self.is_same_use = is_same_use
        self._expires_at = expires_at
        self._verdict: Verdict | None = None

    def is_too_old(self) -> bool:
        """Whether the client has reached its maximum age. It is then closed after the block."""
        return time.monotonic() >= self._expires_at

    def keep(self) -> None:
        """Marks the client as sound, so that it is used again even if the block raises."""
        self._verdict = "sound"

    def discard(self, *, is_dead: bool = False) -> None:
        """Marks the client to be closed after the block. With `is_dead` the idle clients are closed too."""
        self._verdict = "dead" if is_dead else "spent"


class ClientPool[Client]:
    """The connections of one source or target that uses a client library. When one fails, the idle ones are closed too,
    so a restart of the peer costs one retry. Open it with `async with`.

    `connect` opens one connection and logs in. `faults` are the library's errors for a failed connection, besides
    `OSError`. `is_alive` tests a client before it is used again, without a call to the peer; `ping` calls the peer
    after a second without use. `size` limits the clients; without it the target's `concurrency` does. A client is
    closed after `idle_timeout` seconds without use, and after a use when it is older than both that and five minutes.

    Pools with the same `server` share their clients and one limit. `reset` cleans a client that another use had last.
    If it or `ping` raises, the client is replaced. With `sharing = "private"` no client passes to or from another use;
    "reserved" ones are also outside the limit. Uses with one `subject`, such as a table, cannot take all clients."""

    def __init__(
        self,
        context: Context,
        connect: Callable[[], AbstractAsyncContextManager[Client]],
        *,
        faults: tuple[type[Exception], ...] = (),
        is_alive: Callable[[Client], bool] = lambda client: True,
        size: int | None = None,
        idle_timeout: float = IDLE_TIMEOUT_S,
        server: PoolServer | None = None,
        sharing: Literal["shared", "private", "reserved"] = "shared",
        subject: Hashable = None,
        reset: Callable[[Client], Awaitable[object]] | None = None,
        ping: Callable[[Client], Awaitable[object]] | None = None,
    ) -> None:
        self._context = context
        self._connect = connect
        self._faults: tuple[type[Exception], ...] = (OSError, *faults)
        # Plugins derive from this class, and may have members with such names.
        self.__server = server or UNSHARED
        self.__reset = reset
        self.__ping = ping
        self.__max_age = max(MAX_AGE_S, idle_timeout)
        self.__use = PoolClient(
            context=context,
            is_alive=is_alive,
            size=math.inf if size is None else size,
            idle_timeout=idle_timeout,
            is_private=sharing != "shared",
            is_always_reserved=sharing == "reserved" or server is None,
            subject=subject or context.name,
        )
        self.__pool = ServerPools().join(self.__server, self.__use)  # a pool that is never opened works alone

    async def __aenter__(self) -> ClientPool[Client]:
        pools = ServerPools() if self.__server is UNSHARED else await ServerPools.of(self._context.services)
        self.__pool = pools.join(self.__server, self.__use)
        return self

    async def __aexit__(self, *error: object) -> None:
        await self.__pool.remove(self.__use)

    def server_limit(self) -> int:
        """The limit of the shared pool in this process. A reload can change it."""
        return self.__pool.figures().limit

    def make_private(self, group: Hashable) -> None:
        """Stops sharing the clients of this source or target with others.

        Only in a full pool do they still pass between uses of an equal `group`, which spares a login.
        """
        self.__use.is_private = True
        self.__use.group = group

    @asynccontextmanager
    async def client(self, *deliveries: Delivery) -> AsyncIterator[Client]:
        """Lends a client for these deliveries alone, and turns faults of the connection into delivery errors.

        A fault is `Unavailable` while connecting, and `MaybeSent` in the block; so is the target's timeout. The client
        is used again after a return, `Rejected` and `Throttled`.
        """
        loan = None
        try:
            async with self.borrow(*deliveries) as loan:
                for delivery in deliveries:
                    delivery.exchange.is_unsent = False
                try:
                    yield loan.client
                except Rejected, Throttled:
                    loan.keep()
                    raise
                except BaseException:
                    loan.discard(is_dead=True)
                    raise
        except DeliveryError:
            raise
        except self._faults as error:
            if loan is None:
                raise Unavailable(f"no connection: {describe(error)}") from error
            raise MaybeSent(f"the peer gave no answer: {describe(error)}", code="D453") from error

    @asynccontextmanager
    async def borrow(
        self,
        *deliveries: Delivery,
        is_urgent: bool = False,
        is_long: bool = False,
        timer: asyncio.Timeout | None = None,
        share: float = 1.0,
    ) -> AsyncIterator[Loan[Client]]:
        """Lends a client, and changes no error. Unless the loan says otherwise, the client is used again after a
        return, dead after a fault, and closed after any other error. The deliveries are marked as unsent, and stay so.

        `is_urgent` means that a caller waits, as for a delivery that wants a response. `is_long` is for an export, and
        any block that waits for the bus. The target's timeout and `timer` stand still until a client is free.

        `share` is the part of a client that the block needs, if a client carries several calls. When this use can get
        no further client, its blocks share one, as far as their shares add up to 1."""
        for delivery in deliveries:
            delivery.exchange.is_unsent = True
            is_urgent = is_urgent or delivery.wants_response
        loan = None
        while loan is None:
            claim = self.__pool.claim(self.__use, is_urgent=is_urgent, is_long=is_long, share=share)
            slot = claim.granted.result() if claim.granted.done() else await self.__wait(claim, deliveries, timer)
            if slot.client is None:
                loan = await self.__log_in(slot, claim)
            elif slot.sharers:
                loan = Loan(slot.client.opened.result(), is_new=False, is_same_use=True)
            else:
                loan = await self.__take_over(slot, slot.client)
        try:
            if share < 1 and not slot.sharers:
                self.__pool.invite(slot, claim)
            note_client()
            yield loan
        except BaseException as error:
            if loan._verdict is None:
                # A timeout cancels the block. Only a ping could tell whether the idle clients were dropped too.
                may_be_dropped = isinstance(error, asyncio.CancelledError) and self.__ping is None
                loan.discard(is_dead=may_be_dropped or isinstance(error, self._faults))
            self.__give_back(slot, claim, loan, is_success=False)
            raise
        self.__give_back(slot, claim, loan, is_success=True)

    @asynccontextmanager
    async def queue_at(self, lock: AbstractAsyncContextManager[object]) -> AsyncIterator[None]:
        """Holds a lock that a target needs before it borrows. A crash during the wait leaves no unknown outcome."""
        async with AsyncExitStack() as held:
            with waiting_unsent():
                await held.enter_async_context(lock)
            yield

    async def __wait(self, claim: SlotRequest, deliveries: Sequence[Delivery], timer: asyncio.Timeout | None) -> Slot:
        """Waits until the claim gets a slot. In a shared pool the timeouts stand still meanwhile."""
        try:
            with ExitStack() as pauses:
                if self.__server is not UNSHARED:
                    waits = POOL_WAITS.get() or PoolWaits()
                    for pause in (waits.watch(claim.granted), expected_wait(), pause_deadline(), pause_timer(timer)):
                        pauses.enter_context(pause)
                    if deliveries:
                        pauses.enter_context(waiting_unsent())
                    await self.__wait_until_expiry(claim, deliveries)
                return await claim.granted
        except BaseException:
            self.__pool.withdraw(claim)
            raise

    async def __wait_until_expiry(self, claim: SlotRequest, deliveries: Sequence[Delivery]) -> None:
        """Waits for the claim until the first delivery expires, and then raises NotAttempted.

        A delivery must not be sent after its caller has left.
        """
        times = [item.exchange.expires for item in deliveries if item.exchange.expires is not None]
        if times:
            await asyncio.wait([claim.granted], timeout=min(times) - self._context.clock.now())
            if not claim.granted.done():
                raise NotAttempted(f"all connections to {self.__server.title} were in use, so nothing was sent")

    async def __log_in(self, slot: Slot, claim: SlotRequest) -> Loan[Client] | None:
        """Opens a new client in the slot, and returns its loan.

        Returns None, for another try, if the login has failed but an open client can do the work or has made room.
        """
        slot.client = PooledClient(self._connect, self._context)
        try:
            client = await slot.client.opened
        except BaseException as error:
            slot.client.task.cancel()
            self.__pool.fail_login(slot, error)
            if isinstance(error, Unauthorized) and self.__pool.has_client_for(claim):
                return None
            if type(error) is Unavailable and await self.__pool.make_room_at_server():
                return None
            raise
        self.__pool.confirm_login(slot)
        return Loan(client, is_new=True, is_same_use=False, expires_at=slot.opened_at + self.__max_age)

    async def __take_over(self, slot: Slot, pooled: PooledClient) -> Loan[Client] | None:
        """Pings and resets an idle client as needed, and returns its loan. Returns None if it had to be discarded."""
        loan: Loan[Client] = Loan(
            pooled.opened.result(),
            is_new=False,
            is_same_use=slot.use is self.__use,
            expires_at=slot.opened_at + self.__max_age,
        )
        checks = []
        if self.__ping is not None and time.monotonic() - slot.idle_since > PING_AFTER_S:
            checks.append(self.__ping)
        if not loan.is_same_use:
            slot.use = self.__use
            pooled.count_for(self._context)
            if self.__reset is not None:
                checks.append(self.__reset)
        try:
            for check in checks:
                async with asyncio.timeout(min(CHECK_TIMEOUT_S, self._context.timeout / 3)):
                    await check(loan.client)
        except BaseException as error:
            self.__pool.discard(slot, is_dead=isinstance(error, self._faults))
            if not isinstance(error, Exception):
                raise
            self._context.logger("network").debug("%s: a client is replaced: %s", self._context.name, describe(error))
            return None
        return loan

    def __give_back(self, slot: Slot, claim: SlotRequest, loan: Loan[Client], *, is_success: bool) -> None:
        if is_success and loan._verdict != "dead":
            self.__pool.last_success = self._context.clock.now()
        verdict: Verdict = loan._verdict or "sound"
        if verdict == "sound" and loan.is_too_old():
            verdict = "spent"
        self.__pool.give_back(slot, claim, verdict)
