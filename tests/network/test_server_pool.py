"""The uses of one server share clients and a limit, and none of them can starve the others."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from random import Random
from typing import Any

import pytest
from support.plugin_context import FakeServices, make_context
from support.waiting import be_slow, hang, until

from esb import ClientPool, Delivery, PoolServer, Unauthorized, Unavailable
from esb.network import client_pool, server_pool
from esb.network.pool_limits import PoolLimits
from esb.network.pool_shares import PoolFigures
from esb.network.server_pool import ServerPools
from esb.plugin.deadlines import DEADLINE, Deadlines
from esb.plugin.targets import NotAttempted


class Server:
    """A client is the number of its login. A login waits for `answers`, and then raises `error`."""

    def __init__(self, stack: AsyncExitStack) -> None:
        self.stack = stack
        self.services = FakeServices()
        self.limit = 20
        self.uses = self.logins = self.most = 0
        self.open: set[int] = set()
        self.error: Exception | None = None
        self.answers = asyncio.Event()
        self.answers.set()

    @asynccontextmanager
    async def connect(self) -> AsyncIterator[int]:
        number = self.logins = self.logins + 1
        self.open.add(number)
        self.most = max(self.most, len(self.open))
        try:
            await self.answers.wait()
            if self.error is not None:
                raise self.error
            yield number
            await asyncio.sleep(0)
        finally:
            self.open.remove(number)

    async def use(self, *, every: float | None = None, seconds: float = 30, **options: Any) -> ClientPool[int]:
        self.uses += 1
        context = make_context(self.services, f"target.t{self.uses}", every=every, timeout=seconds)
        server = PoolServer(options.pop("key", "erp"), "erp", self.limit, address="host")
        return await self.stack.enter_async_context(ClientPool(context, self.connect, server=server, **options))

    def hold(self, pool: ClientPool[int], **options: Any) -> asyncio.Task[None]:
        async def hold() -> None:
            async with pool.borrow(**options):
                await hang()

        task = asyncio.create_task(hold())
        self.stack.callback(task.cancel)
        return task

    async def reaches(self, *, in_use: int, waiting: int = 0) -> PoolFigures:
        figures = (await ServerPools.of(self.services)).pools["erp"].figures
        await until(lambda: (figures().in_use, figures().waiting) == (in_use, waiting))
        return figures()


@pytest.fixture
async def server() -> AsyncIterator[Server]:
    async with AsyncExitStack() as stack:
        server = Server(stack)
        yield server
    assert (server.open, server.services.open_connections) == (set(), 0)
    assert not (await ServerPools.of(server.services)).figures()


async def call(pool: ClientPool[int], *deliveries: Delivery, **options: Any) -> int:
    async with pool.borrow(*deliveries, **options) as loan:
        await asyncio.sleep(0)
        return loan.client


async def test_a_client_is_reset_only_when_it_passes_to_another_use(server: Server) -> None:
    resets: asyncio.Queue[int] = asyncio.Queue()
    first, second = [await server.use(reset=resets.put) for _ in range(2)]
    assert [await call(pool) for pool in (first, first, second, second)] == [1] * 4
    assert resets.qsize() == 1
    figures = await server.reaches(in_use=0)
    assert (figures.open, figures.uses) == (1, ("target.t1", "target.t2"))
    assert figures.last_success is not None


async def test_a_silent_client_discards_the_idle_ones(server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client_pool, "PING_AFTER_S", -1)
    pool = await server.use(ping=lambda client: hang(), seconds=0.03)
    async with pool.borrow(), pool.borrow():
        pass
    assert await call(pool) == 3
    await until(lambda: server.open == {3})


async def test_a_private_client_makes_room_and_a_reserved_one_needs_none(server: Server) -> None:
    server.limit = 1
    private, shared, reserved = [await server.use(sharing=kind) for kind in ("private", "shared", "reserved")]
    assert [await call(pool) for pool in (reserved, private, private, shared, reserved)] == [1, 2, 2, 3, 1]
    assert server.most == 2


async def test_a_wrong_password_is_sent_once_for_all_who_wait(server: Server) -> None:
    server.error = Unauthorized("no", code="D432")
    errors = await asyncio.gather(*[call(await server.use()) for _ in range(10)], return_exceptions=True)
    assert {(str(error), error.code) for error in errors if isinstance(error, Unauthorized)} == {("no", "D432")}
    assert (server.logins, len(set(errors))) == (1, 10)


async def test_after_a_refused_login_the_waiters_take_the_open_client(server: Server) -> None:
    pools = [await server.use() for _ in range(10)]
    private = await server.use(sharing="private")
    async with pools[0].borrow():
        server.error = Unauthorized("no")
        calls = asyncio.gather(*map(call, pools))
        await until(lambda: server.logins > 1 and server.open == {1})
    assert await calls == [1] * 10
    assert await asyncio.gather(*map(call, pools)) == [1] * 10
    assert server.logins == 1 + server_pool.MAX_LOGINS
    with pytest.raises(Unauthorized):
        await call(private)


async def test_a_login_that_hangs_fails_all_who_wait(server: Server) -> None:
    server.answers.clear()
    first = server.hold(await server.use())
    second = server.hold(await server.use(seconds=1e-9))
    await until(lambda: server.open)
    first.cancel()
    with pytest.raises(Unavailable, match="nothing was sent"):
        await second


async def test_the_logins_of_several_users_of_one_host_take_turns(server: Server) -> None:
    server.answers.clear()
    calls = asyncio.gather(*[call(await server.use(key=user)) for user in range(10)])
    await until(lambda: server.logins == server_pool.MAX_LOGINS)
    server.answers.set()
    assert len(set(await calls)) == 10


async def test_polls_at_the_same_moment_share_a_client_unless_it_hangs(server: Server) -> None:
    pools = [await server.use(every=5) for _ in range(60)]
    await asyncio.gather(*map(call, pools))
    assert server.logins == 1
    server.hold(pools[0])
    await server.reaches(in_use=1)
    assert await call(pools[1]) == 2


async def test_idle_polls_let_the_clients_of_a_burst_expire(server: Server) -> None:
    pools = [await server.use(every=5) for _ in range(60)]
    async with AsyncExitStack() as burst:
        for _ in range(10):
            await burst.enter_async_context((await server.use()).borrow())
    assert len(server.open) == 10
    used = set(await asyncio.gather(*map(call, pools)))
    assert len(used) <= 3


async def test_callers_at_a_locked_table_leave_room_in_a_small_pool(server: Server) -> None:
    server.limit = 4
    locked = await server.use(subject="prices")
    for _ in range(5):
        server.hold(locked, is_urgent=True)
    await server.reaches(in_use=2, waiting=3)
    server.hold(await server.use())
    await server.reaches(in_use=3, waiting=3)
    assert await call(await server.use(every=5))


async def test_busy_polls_do_not_take_turns_on_one_client(server: Server) -> None:
    async def read_pages(pool: ClientPool[int]) -> None:
        for _ in range(30):
            await call(pool)

    await asyncio.gather(*[read_pages(await server.use(every=5)) for _ in range(4)])
    assert server.logins > 1


@pytest.mark.parametrize(
    ("subject", "is_long", "in_use", "is_urgent"),
    [("orders", False, 15, False), (None, True, 10, False), (None, False, 18, True)],
    ids=["one locked table", "exports", "many locked tables"],
)
async def test_stuck_uses_leave_room(server: Server, subject: Any, is_long: bool, in_use: int, is_urgent: bool) -> None:
    for _ in range(30):
        server.hold(await server.use(subject=subject), is_long=is_long)
    await server.reaches(in_use=in_use, waiting=30 - in_use)
    assert await call(await server.use(), is_urgent=is_urgent)


async def test_many_locked_tables_leave_room_for_a_use_that_was_quick(server: Server) -> None:
    quick = await server.use()
    slow = [await server.use(seconds=1e-9) for _ in range(30)]
    for pool in slow:
        await call(pool)
    for pool in slow:
        server.hold(pool)
    await server.reaches(in_use=10, waiting=20)
    assert await call(quick)


async def test_a_limit_of_one_is_no_deadlock(server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server_pool, "SLOW_S", 0.01)
    server.limit = 1
    export, target = [await server.use() for _ in range(2)]
    async with export.borrow(is_long=True):
        await asyncio.create_task(call(target))
    async with export.borrow():
        await call(target)
    await until(lambda: len(server.open) == 1)


async def test_timeouts_stand_still_during_the_wait_and_go_on_afterwards(server: Server) -> None:
    server.limit = 1
    pool = await server.use()
    clients = []

    async def attempt() -> None:
        DEADLINE.set(Deadlines(0.1).start(task))
        async with asyncio.timeout(0.15) as timer, pool.borrow(timer=timer) as loan:
            clients.append(loan.client)
            await hang()

    async with pool.borrow():
        task = asyncio.create_task(attempt())
        await be_slow(0.2)
    await asyncio.wait([task])
    assert (clients, task.cancelled()) == ([1], True)


async def test_a_delivery_does_not_wait_beyond_its_expiry(server: Server) -> None:
    server.limit = 1
    server.hold(await server.use())
    await server.reaches(in_use=1)
    delivery = Delivery(id="1.x", message_id="1", route="r", target="x")
    delivery.exchange.expires = 1.0
    with pytest.raises(NotAttempted):
        await call(await server.use(), delivery)
    await server.reaches(in_use=1, waiting=0)


@pytest.mark.soak(ci_step=2)
@pytest.mark.parametrize("limit", [1, 2, 3, 8])
async def test_cancellations_at_any_moment_lose_no_slot_and_keep_the_limit(server: Server, limit: int) -> None:
    server.limit = limit
    random = Random(limit)
    kinds = ["shared", "shared", "private"] * 3
    pools = [await server.use(sharing=kind, reset=lambda client: asyncio.sleep(0)) for kind in kinds]
    tasks: list[asyncio.Task[int]] = []
    for _ in range(1500):
        tasks = [task for task in tasks if not task.done() or not (task.cancelled() or task.result())]
        if len(tasks) < 12:
            tasks.append(asyncio.create_task(call(random.choice(pools), is_long=random.random() < 0.2)))
        if random.random() < 0.3:
            random.choice(tasks).cancel()
        await asyncio.sleep(0)
    await asyncio.wait(tasks)
    await server.reaches(in_use=0)
    assert server.most <= limit


@pytest.mark.parametrize(("workers", "stated", "limit"), [(2, None, 10), (8, None, 4), (2, 7, 3), (4, 2, 1)])
async def test_workers_divide_the_limit(server: Server, workers: int, stated: int | None, limit: int) -> None:
    pools = await ServerPools.of(server.services)
    pools.limits = PoolLimits(workers)
    pools.set_sizes({} if stated is None else {"target.t1": stated})
    pool = await server.use()
    assert pool.server_limit() == limit


@pytest.mark.parametrize(("size", "stated", "in_use"), [(None, {}, 30), (None, {"target.t2": 8}, 6), (25, {}, 15)])
async def test_a_raised_concurrency_passes_only_the_default_limit(
    server: Server, size: int | None, stated: dict[str, int], in_use: int
) -> None:
    raised = await server.use(size=size)
    other = await server.use()
    pools = await ServerPools.of(server.services)
    pools.set_sizes(stated, with_raised_concurrency={"target.t1"})
    for _ in range(30):
        server.hold(raised)
    await server.reaches(in_use=in_use, waiting=30 - in_use)
    assert await call(other) == in_use + 1
