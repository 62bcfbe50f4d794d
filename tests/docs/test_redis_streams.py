"""The manual's adapter for Redis Streams loses nothing at a real Redis."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, suppress
from pathlib import Path
from typing import Any

import pytest
import redis.asyncio as redis
from support.bus_process import BusProcess, typed
from support.documents import blocks, reading
from support.paths import ROOT
from support.plugin_context import FakeAccept, FakeServices, make_context, running
from support.ports import free_port
from support.waiting import until

from esb import Busy, ClientPool, Delivery, PeerServer, Rejected, Unavailable, serve_program
from esb.plugin.local_files import load_file

PAGE = ROOT / "docs" / "tasks" / "write-a-broker-adapter.md"
FILES = {block.file: block.text for block in blocks(PAGE) if block.file}
PASSWORD = "only-for-this-test"


class Shop:
    """The files of the page, a Redis, and a client of the test."""

    def __init__(self, folder: Path, server: PeerServer, client: Any) -> None:
        self.folder, self.server, self.client = folder, server, client
        for name, text in FILES.items():
            (folder / name).parent.mkdir(mode=0o755, parents=True, exist_ok=True)
            text = text.replace("127.0.0.1:6379", server.address).replace(":8080", f":{free_port()}")
            (folder / name).write_text(text)
        (folder / "redis-password").touch(0o600)
        (folder / "redis-password").write_text(PASSWORD)
        self.plugin = load_file(folder / "adapters" / "streams")
        self.options = self.plugin.Options(f"redis://{server.address}", "orders", "secret:redis")
        self.services = FakeServices(secrets={"redis": PASSWORD})
        self.context = make_context(self.services)

    def source(self) -> AbstractAsyncContextManager[Any]:
        return self.plugin.esb_sources()[0].open(self.options, self.context)

    def target(self) -> ClientPool[Any]:
        return self.plugin.esb_targets()[0].open(self.options, self.context)

    async def add(self, count: int) -> list[bytes]:
        """Adds entries whose bodies count from 0, and returns their ids."""
        return [await self.client.xadd("orders", {"body": number}) for number in range(count)]

    async def lag(self) -> int:
        return (await self.plugin.lag(self.options, self.context)).messages

    async def is_caught_up(self) -> bool:
        return await self.lag() == 0

    async def has_loaded(self) -> bool:
        """Redis opens its port before it has read its files, and refuses commands until then."""
        with suppress(redis.ConnectionError):
            return not (await self.client.info("persistence"))["loading"]
        return False

    def tray(self) -> list[int]:
        return sorted(int(path.read_text()) for path in self.folder.glob("tray/*.xml"))


@pytest.fixture
async def redis_server() -> AsyncIterator[PeerServer]:
    options = ("--bind", "127.0.0.1", "--port", "{port}", "--requirepass", PASSWORD, "--appendonly", "yes")
    async with serve_program("redis-server", *options) as server:
        yield server


@pytest.fixture
async def shop(tmp_path: Path, redis_server: PeerServer) -> AsyncIterator[Shop]:
    async with redis.from_url(f"redis://{redis_server.address}", password=PASSWORD, protocol=2) as client:
        yield Shop(tmp_path, redis_server, client)


def new_delivery(body: bytes = b"7") -> Delivery:
    return Delivery(id="1.x", message_id="1", route="r", target="x", created=0.0, content=body, size=len(body))


def test_the_adapter_has_under_80_lines() -> None:
    lines = FILES["adapters/streams/__init__.py"].splitlines()
    assert len(lines) < 80 and max(map(len, lines)) <= 120


async def test_the_commands_of_the_page(tmp_path: Path, redis_server: PeerServer) -> None:
    def follow() -> None:
        with reading(tmp_path) as reader:
            reader.ports = {"8080": free_port(), "6379": int(redis_server.address.split(":")[1])}
            first, *rest = blocks(PAGE)
            reader.follow(first)
            reader.folder /= "shop"
            (reader.folder / "redis-password").touch(0o600)
            (reader.folder / "redis-password").write_text(PASSWORD)
            for block in rest:
                reader.follow(block)

    await asyncio.to_thread(follow)


async def test_pending_entries_and_kills_of_the_bus_lose_and_double_nothing(shop: Shop) -> None:
    await shop.add(600)
    await shop.lag()
    await shop.client.xreadgroup("esb", "esb", {"orders": ">"}, count=300)
    async with BusProcess(shop.folder).running() as bus:
        await until(shop.tray)
        bus.kill()
    async with BusProcess(shop.folder).running() as bus:
        await until(shop.is_caught_up)
        await until(lambda: len(shop.tray()) >= 600)
        assert bus.stop() == 0
    assert shop.tray() == list(range(600))


async def test_an_entry_that_comes_again_is_stored_once(shop: Shop) -> None:
    await shop.add(3)
    async with BusProcess(shop.folder).running() as bus:
        await until(shop.is_caught_up)
        await shop.client.xgroup_setid("orders", "esb", "0")
        await shop.client.xadd("orders", {"body": 3})
        await until(lambda: 3 in shop.tray())
        assert bus.stop() == 0
    assert shop.tray() == [0, 1, 2, 3]


async def test_a_trimmed_pending_entry_and_one_without_a_body_are_quarantined(shop: Shop) -> None:
    await shop.add(2)
    await shop.lag()
    await shop.client.xreadgroup("esb", "esb", {"orders": ">"})
    await shop.client.xtrim("orders", 1, approximate=False)
    await shop.client.xadd("orders", {"text": b"\xff"})
    async with BusProcess(shop.folder).running():
        await until(shop.is_caught_up)
        await until(lambda: shop.tray() == [1])
        _, listed = await typed(shop.folder, "held", "list", "--kind", "quarantine", "--json")
    assert listed.count("was deleted, or has no field body") >= 2, listed


async def test_entries_stay_pending_and_count_as_lag_while_the_bus_is_busy(shop: Shop) -> None:
    await shop.add(3)
    assert await shop.lag() == 3
    accept = FakeAccept([Busy("full", retry_after=0.01)] * 3000)
    async with shop.source() as source, running(source, accept):
        await until(lambda: len(accept.answers) < 3000)
        assert ((await shop.client.xpending("orders", "esb"))["pending"], await shop.lag()) == (3, 3)
        accept.answers.clear()
        await until(shop.is_caught_up)
    assert [taken.body for taken in accept.taken] == [b"0", b"1", b"2"]


async def test_a_lag_that_redis_cannot_count_is_an_error(shop: Shop) -> None:
    await shop.client.xdel("orders", (await shop.add(3))[1])
    with pytest.raises(Unavailable, match="cannot count"):
        await shop.lag()


async def test_source_and_target_go_on_after_a_restart_of_redis(shop: Shop) -> None:
    accept = FakeAccept()
    async with shop.source() as source, running(source, accept), shop.target() as target:
        await asyncio.gather(*(target.deliver(new_delivery()) for _ in range(4)))
        await until(shop.is_caught_up)
        await shop.server.stop()
        await until(lambda: shop.services.healths[-1][1] == "down")
        await shop.server.start()
        await until(shop.has_loaded)
        await target.deliver(new_delivery(b"8"))
        await until(lambda: len(accept.taken) == 5)
    assert (accept.taken[-1].body, accept.taken[-1].incoming.headers) == (b"8", {"id": "1.x"})
    assert shop.services.healths[-1][1] == "up"


async def test_a_group_that_was_deleted_is_made_again(shop: Shop) -> None:
    accept = FakeAccept()
    async with shop.source() as source, running(source, accept):
        await shop.add(1)
        await until(shop.is_caught_up)
        await shop.client.delete("orders")
        await shop.client.xadd("orders", {"body": "new"})
        await until(lambda: accept.taken[1].body == b"new")


async def test_a_full_redis_is_tried_again_and_a_key_of_another_type_is_not(shop: Shop) -> None:
    await shop.client.set("orders", "text")
    async with shop.target() as target:
        with pytest.raises(Rejected):
            await target.deliver(new_delivery())
        await shop.client.config_set("maxmemory", 1)
        with pytest.raises(Unavailable, match="maxmemory"):
            await target.deliver(new_delivery())


async def test_a_paused_source_reads_nothing_and_shows_its_lag(shop: Shop) -> None:
    async def shows_lag() -> bool:
        return [item["lag"] for item in (await bus.ask("/sources"))[1]["lags"]] == [30]

    async with BusProcess(shop.folder).running() as bus:
        assert (await typed(shop.folder, "pause", "route", "received", "--reason", "test"))[0] == 0
        assert bus.stop() == 0
    await shop.add(30)
    async with BusProcess(shop.folder).running() as bus:
        await until(shows_lag)
        assert shop.tray() == []
        assert (await typed(shop.folder, "resume", "route", "received"))[0] == 0
        await until(lambda: shop.tray() == list(range(30)))
