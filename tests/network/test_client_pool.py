"""The clients of a library: used again while they work, and all replaced when one has failed."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from typing import Any

import pytest
from support.plugin_context import FakeServices, make_context
from support.waiting import hang, until

from esb import ClientPool, Delivery, MaybeSent, Rejected, Throttled, Unauthorized, Unavailable


class LibraryError(Exception):
    pass


class Library:
    """A client is its number. `error` is raised by the next attempts to connect."""

    def __init__(self) -> None:
        self.services = FakeServices()
        self.opened = 0
        self.open: set[int] = set()
        self.error: Exception | None = None

    @asynccontextmanager
    async def connect(self) -> AsyncIterator[int]:
        if self.error is not None:
            raise self.error
        number = self.opened = self.opened + 1
        self.open.add(number)
        try:
            yield number
        finally:
            self.open.remove(number)

    def pool(self, connect: Any = None, **options: Any) -> ClientPool[int]:
        return ClientPool(make_context(self.services), connect or self.connect, faults=(LibraryError,), **options)


def new_delivery() -> Delivery:
    return Delivery(id="1.x", message_id="1", route="r", target="x", created=0.0, content=b"", size=0)


async def use(pool: ClientPool[int], error: BaseException | None = None, *deliveries: Delivery) -> int:
    async with pool.client(*deliveries) as client:
        if error is not None:
            raise error
        return client


async def fill(pool: ClientPool[int], count: int) -> None:
    async with AsyncExitStack() as stack:
        for _ in range(count):
            await stack.enter_async_context(pool.client())


@pytest.mark.parametrize("error", [None, Rejected("no"), Throttled("later")])
async def test_a_client_is_used_again_after_an_answer(error: Exception | None) -> None:
    async with Library().pool() as pool:
        with suppress(Rejected, Throttled):
            await use(pool, error)
        assert await use(pool) == 1


@pytest.mark.parametrize(
    ("error", "raised"),
    [
        (LibraryError("gone"), MaybeSent),
        (ConnectionResetError(), MaybeSent),
        (Unavailable("gone"), Unavailable),
        (asyncio.CancelledError(), asyncio.CancelledError),
        (KeyError("a fault of the plugin"), KeyError),
    ],
)
async def test_one_failure_closes_the_idle_clients_too(error: BaseException, raised: type[BaseException]) -> None:
    library = Library()
    async with library.pool() as pool:
        await fill(pool, 4)
        assert library.services.open_connections == 4
        with pytest.raises(raised):
            await use(pool, error)
        assert await use(pool) == 5
        await until(lambda: library.open == {5})
        assert library.services.open_connections == 1
    assert (library.open, library.services.open_connections) == (set(), 0)


@pytest.mark.parametrize(
    ("error", "raised"), [(LibraryError(), Unavailable), (OSError(), Unavailable), (Unauthorized("no"), Unauthorized)]
)
async def test_a_failure_to_connect_has_sent_nothing(error: Exception, raised: type[Exception]) -> None:
    library, delivery = Library(), new_delivery()
    library.error = error
    async with library.pool() as pool:
        with pytest.raises(raised):
            await use(pool, None, delivery)
        assert delivery.exchange.is_unsent
        library.error = None
        await use(pool, None, delivery)
        assert not delivery.exchange.is_unsent


async def test_a_timeout_while_connecting_has_sent_nothing_and_ends_the_attempt() -> None:
    library, delivery = Library(), new_delivery()

    @asynccontextmanager
    async def connect() -> AsyncIterator[int]:
        async with library.connect() as client:
            await hang()
            yield client

    async with library.pool(connect) as pool:
        task = asyncio.create_task(use(pool, None, delivery))
        await until(lambda: library.open)
        task.cancel()
        await until(lambda: not library.open)
        assert delivery.exchange.is_unsent


async def test_a_client_that_is_not_alive_is_replaced_before_it_is_used() -> None:
    async with Library().pool(is_alive=lambda client: client != 1) as pool:
        assert [await use(pool) for _ in range(3)] == [1, 2, 2]


async def test_a_client_whose_own_task_has_failed_is_replaced() -> None:
    library, is_broken = Library(), asyncio.Event()

    async def read() -> None:
        await is_broken.wait()
        is_broken.clear()
        raise ConnectionResetError

    @asynccontextmanager
    async def connect() -> AsyncIterator[int]:
        async with library.connect() as client, asyncio.TaskGroup() as tasks:
            reader = tasks.create_task(read())
            yield client
            reader.cancel()

    async with library.pool(connect) as pool:
        await use(pool)
        is_broken.set()
        await until(lambda: not library.open)
        assert await use(pool) == 2


async def test_size_limits_the_clients() -> None:
    async with Library().pool(size=1) as pool:
        async with pool.client():
            second = asyncio.create_task(use(pool))
            await asyncio.sleep(0)
        assert await second == 1


async def test_an_idle_client_is_closed() -> None:
    library = Library()
    async with library.pool(idle_timeout=0.01) as pool:
        await use(pool)
        await until(lambda: not library.open)


@pytest.mark.parametrize(("idle_timeout", "is_too_old"), [(0, True), (float("inf"), False)])
async def test_an_old_client_is_replaced_unless_it_never_expires(
    monkeypatch: pytest.MonkeyPatch, idle_timeout: float, is_too_old: bool
) -> None:
    monkeypatch.setattr("esb.network.client_pool.MAX_AGE_S", 0)
    async with Library().pool(idle_timeout=idle_timeout) as pool:
        assert [await use(pool), await use(pool)] == [1, 2 if is_too_old else 1]


async def test_loans_share_a_client_as_far_as_their_shares_fit_and_the_last_one_closes_a_spent_client() -> None:
    library = Library()

    async def borrow_half() -> int:
        async with pool.borrow(share=0.5) as loan:
            return loan.client

    async with library.pool(size=1) as pool:
        async with pool.borrow(share=0.5) as first:
            async with pool.borrow(share=0.5) as second:
                third = asyncio.create_task(borrow_half())
                await asyncio.sleep(0)
                assert (second.client, third.done()) == (first.client, False)
                second.discard()
            await asyncio.sleep(0)
            assert (library.open, third.done()) == ({1}, False)
        assert await third == 2


async def test_a_client_that_has_been_shared_for_long_returns_to_its_pool(monkeypatch: pytest.MonkeyPatch) -> None:
    async def borrow_half() -> None:
        async with pool.borrow(share=0.5):
            pass

    monkeypatch.setattr("esb.network.server_pool.JOIN_S", 0.0)
    async with Library().pool(size=1) as pool:
        async with pool.borrow(share=0.5):
            second = asyncio.create_task(borrow_half())
            await asyncio.sleep(0)
            assert not second.done()
        await second


async def test_a_shared_client_returns_when_a_loan_is_cancelled_just_after_it_was_granted() -> None:
    async with Library().pool(size=1) as pool:
        async with pool.borrow(share=0.5):
            async with pool.borrow(share=0.5):
                waiting = asyncio.create_task(pool.borrow(share=0.5).__aenter__())
                await asyncio.sleep(0)
            waiting.cancel()
        await asyncio.wait([waiting])
        assert await use(pool) == 1
