"""The status says when `concurrency` or `connections`, and nothing else, lets a backlog grow."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, nullcontext

import pytest
from support.waiting import until

from esb import ClientPool, Delivery, PoolServer
from esb.admin.control_bus import create_control_bus
from esb.admin.monitoring import concurrency_limits
from esb.admin.monitoring.health import list_information, list_problems
from esb.plugin.unsent_attempts import waiting_unsent
from esb.testing.harness import Harness, open_harness

CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.erp]
concurrency = 2
{}
[route.orders]
from = {{ http = "POST /orders" }}
do = [{{ read = "json" }}]
to = ["erp"]
"""
HTTP = 'http = "POST http://127.0.0.1:9/"\n'


@asynccontextmanager
async def slow_partner(target: str = HTTP, first: str = "ok", *, lacks_client: bool = False) -> AsyncIterator[Harness]:
    """The partner gives its `first` answer, and the others only at the end."""
    is_over = asyncio.Event()

    async def answer(delivery: Delivery) -> str:
        with waiting_unsent() if lacks_client else nullcontext():
            await is_over.wait()
        return "ok"

    async with open_harness(CONFIG.format(target)) as bus:
        bus.targets["erp"].answer(first, *[answer] * 20)
        await bus.send("orders", '{"key": 9}')
        await bus.settled()
        try:
            yield bus
        finally:
            is_over.set()


async def notes_after(bus: Harness, *arrivals: int) -> list[str]:
    """The information after a run of the maintenance for each number of new messages."""
    maintenance = bus.bus.maintenance
    for count in arrivals:
        for key in range(count):
            await bus.send("orders", f'{{"key": {key}}}')
        await until(lambda: bus.bus.store.is_idle and not bus.bus.store.is_reading)
        bus.clock.advance(maintenance.interval_s)
        await until(lambda: maintenance.is_idle and maintenance.due_at > bus.clock.now())
    return [item["reason"] for item in await list_information(create_control_bus(bus.bus))]


@pytest.mark.parametrize("more", ["", 'limit = "1000/s"', 'order_by = "{body.key}"'])
async def test_the_key_is_named_only_while_the_backlog_grows(more: str) -> None:
    async with slow_partner(HTTP + more) as bus:
        assert await notes_after(bus, 4, 4) == []
        [note] = await notes_after(bus, 4)
        assert "concurrency = 2" in note
        assert "[target.erp]" in note
        assert "erp" not in str(await list_problems(create_control_bus(bus.bus)))
        assert await notes_after(bus, 0, 0) == []


@pytest.mark.parametrize("more", ['limit = "1/h"', 'order_by = "{body.key}"', 'order_by = "all"', 'paused = "moving"'])
async def test_a_rate_an_order_or_a_pause_gives_no_note(more: str) -> None:
    async with slow_partner(HTTP + more) as bus:
        assert await notes_after(bus, 2, 2, 2, 2, 2) == []


async def test_a_failing_partner_gives_no_note() -> None:
    async with slow_partner(first="503") as bus:
        assert await notes_after(bus, 4, 4, 4) == []


@pytest.mark.parametrize("lacks_client", [False, True])
async def test_a_wait_for_the_pool_gives_no_note(lacks_client: bool) -> None:
    async with slow_partner('sql = "sqlite:///shop.db"\ntable = "t"', lacks_client=lacks_client) as bus:
        assert bool(await notes_after(bus, 4, 4, 4)) != lacks_client


async def test_a_busy_processor_gives_no_note(monkeypatch: pytest.MonkeyPatch) -> None:
    async with slow_partner() as bus:
        monkeypatch.setattr(concurrency_limits, "read_busy_s", bus.clock.now)
        assert await notes_after(bus, 4, 4, 4) == []


@pytest.mark.parametrize("target", ['serial = "line"\nframe = "crlf"', 'tcp = "127.0.0.1:9"\nframe = "astm"'])
async def test_a_single_line_gives_no_note(target: str) -> None:
    async with slow_partner(target) as bus:
        assert await notes_after(bus, 4, 4, 4) == []


@pytest.mark.parametrize(
    ("count", "keys"), [(1, "connections"), (2, "connections and concurrency"), (3, "concurrency")]
)
async def test_the_lower_of_connections_and_concurrency_is_named(count: int, keys: str) -> None:
    async with slow_partner(f'tcp = "127.0.0.1:9"\nframe = "crlf"\nconnections = {count}') as bus:
        [note] = await notes_after(bus, 4, 4, 4)
        assert f"raise {keys} in [target.erp]" in note


@pytest.mark.parametrize(("size", "limit", "count"), [(1, 8, 1), (2, 1, 0)], ids=["own share", "whole pool"])
async def test_connections_is_named_only_if_the_target_uses_its_whole_share(size: int, limit: int, count: int) -> None:
    is_over = asyncio.Event()

    async def answer(delivery: Delivery) -> str:
        async with pool.borrow(delivery):
            await is_over.wait()
        return "ok"

    async with open_harness(CONFIG.format('ftp = "ftps://ada@127.0.0.1:9/in"')) as bus:
        context = bus.bus.services.context(bus.bus.config.targets["erp"], "target.erp")
        server = PoolServer(key="files", title="files", limit=limit)
        async with ClientPool(context, nullcontext, size=size, server=server) as pool:
            bus.targets["erp"].answer("ok", *[answer] * 20)
            notes = await notes_after(bus, 4, 4, 4)
            is_over.set()
            await bus.settled()
    assert ["raise connections in" in note for note in notes] == [True] * count


@pytest.mark.parametrize(("share", "key"), [(1 / 16, "concurrency"), (0.6, "connections")])
async def test_concurrency_is_named_if_the_attempts_share_a_connection(share: float, key: str) -> None:
    is_over = asyncio.Event()

    async def answer(delivery: Delivery) -> str:
        async with pool.borrow(delivery, share=share):
            await is_over.wait()
        return "ok"

    async with open_harness(CONFIG.format('ftp = "ftps://ada@127.0.0.1:9/in"\nconnections = 1')) as bus:
        context = bus.bus.services.context(bus.bus.config.targets["erp"], "target.erp")
        server = PoolServer(key="files", title="files", limit=8)
        async with ClientPool(context, nullcontext, size=1, server=server) as pool:
            bus.targets["erp"].answer("ok", *[answer] * 20)
            [note] = await notes_after(bus, 4, 4, 4)
            is_over.set()
            await bus.settled()
    assert f"raise {key} in" in note
