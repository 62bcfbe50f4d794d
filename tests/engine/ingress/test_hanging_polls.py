"""A poll that stands still is a problem. One that is long, or has a reason to wait, is none."""

import asyncio
import os
import sqlite3
import threading
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, closing, nullcontext
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from esb_plugins.adapters.sql.reading.pages import in_time
from esb_plugins.adapters.sql.source import GrowingColumn
from msgspec import Struct
from support.fast_loop import fast_loop, on_fast_loop
from support.waiting import be_slow, block_thread, hang, prolong_fault, until

import esb
from esb.admin.control_bus import create_control_bus
from esb.admin.monitoring.health import list_problems, read_readiness
from esb.config.loader import load
from esb.engine.bus import Bus, open_bus
from esb.engine.ingress.poll_watch import standstill_limit
from esb.plugin.registry import load_plugins

pytestmark = pytest.mark.slow
HANGS = ["Route orders has a poll that hangs"]
POLLING = 'shop = "north", every = "1s"'


class Options(Struct, frozen=True, forbid_unknown_fields=True):
    name: str
    answer_timeout: esb.Duration | None = None


class Shop:
    """A plugin whose source runs `poll` once, and then pauses. Each further method is such a poll."""

    def __init__(self, poll: Callable[..., Any], *, blocking: bool = False) -> None:
        self._poll = poll
        self._blocking = blocking
        self.response = threading.Event()
        self.async_response = asyncio.Event()

    @esb.hook
    def esb_sources(self) -> list[esb.Component[Any]]:
        fields = {"about": "Polls", "options": Options, "main": "name", "example": "", "blocking": self._blocking}
        return [esb.Component(kind="source", name="shop", open=self._open, traits=lambda options: ["waits"], **fields)]

    def _open(self, options: Options, context: esb.Context) -> Any:
        self.context = context
        return nullcontext(SimpleNamespace(run=self._run))

    async def _run(self, accept: esb.Accept) -> None:
        self.accept = accept
        await self._poll(self)
        if self._blocking:
            self.context.stopping.wait()
        else:
            await self.context.clock.sleep(86400)

    def respond(self) -> None:
        self.response.set()
        self.async_response.set()

    async def wait(self) -> None:
        await self.async_response.wait()

    async def block(self) -> None:
        self.response.wait()

    async def wait_in_thread(self) -> None:
        await asyncio.to_thread(self.response.wait)

    async def wait_longer_than_declared(self) -> None:
        with self.context.waiting(10):
            await self.wait()

    async def wait_as_declared(self) -> None:
        with self.context.waiting(3600):
            await self.wait()

    async def pass_a_file_that_hangs(self) -> None:
        file = self.context.folder / "order.json"
        file.write_text("{}")
        open_file = os.open
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(
                os, "open", lambda path, *more: (path != file or self.response.wait()) and open_file(path, *more)
            )
            await self.accept(esb.Incoming(body=file))

    async def download(self) -> None:
        while True:
            await fast_loop().sleep(20)

    async def download_in_task(self) -> None:
        await asyncio.gather(self.download())

    async def download_in_thread(self) -> None:
        def read() -> None:
            while not self.response.is_set():
                block_thread(0.0005)

        await self.context.thread(read)

    async def pause(self) -> None:
        return

    async def pause_by_asyncio(self) -> None:
        await be_slow(86400)

    async def exceed_the_limit(self) -> None:
        while True:
            await self.accept(esb.Incoming(body=b"{}"))

    async def respond_slowly(self) -> None:
        for seconds in (28, 38):
            await fast_loop().sleep(seconds)
            await self.context.clock.sleep(1)


@asynccontextmanager
async def open_shop(folder: Path, shop: Shop, source: str = POLLING) -> AsyncIterator[Bus]:
    head = 'esb = 2\n[defaults]\nowner = "it"\n[target.erp]\nmemory = "hanging polls"\n[route.orders]\nto = ["erp"]\n'
    (folder / "routes.toml").write_text(f"{head}from = {{ {source} }}")
    registry = load_plugins(extra=[shop])
    async with open_bus(load(folder / "routes.toml", registry), registry, durable=False) as bus:
        try:
            await until(lambda: hasattr(shop, "accept"))
            yield bus
        finally:
            shop.respond()


async def problems_after(seconds: float, bus: Bus) -> list[str]:
    with fast_loop().fast():
        await prolong_fault(seconds)
    return [problem.get("title", problem["reason"]) for problem in await list_problems(create_control_bus(bus))]


@pytest.mark.parametrize(
    "poll", [Shop.wait, Shop.block, Shop.wait_in_thread, Shop.wait_longer_than_declared, Shop.pass_a_file_that_hangs]
)
@on_fast_loop
async def test_a_poll_that_hangs_is_a_problem_until_it_goes_on(
    poll: Any, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    shop = Shop(poll, blocking=poll is Shop.block)

    async def is_green() -> bool:
        return not await problems_after(5, bus)

    async with open_shop(tmp_path, shop) as bus:
        assert await problems_after(15, bus) == []
        assert await until(lambda: problems_after(40, bus)) == HANGS
        assert (await read_readiness(create_control_bus(bus), {}))["state"] == "ready"
        shop.respond()
        await until(is_green)
    assert "route.orders: its poll hangs" in caplog.text


@pytest.mark.parametrize(
    ("poll", "blocking"),
    [
        (Shop.download, False),
        (Shop.download_in_task, False),
        (Shop.download_in_thread, False),
        (Shop.wait_as_declared, False),
        (Shop.respond_slowly, False),
        (Shop.pause, False),
        (Shop.pause, True),
        (Shop.pause_by_asyncio, False),
        (Shop.exceed_the_limit, False),
    ],
)
@on_fast_loop
@pytest.mark.soak(ci_step=5)
async def test_a_long_poll_or_pause_is_no_problem(poll: Any, blocking: bool, tmp_path: Path) -> None:
    async with open_shop(tmp_path, Shop(poll, blocking=blocking), f'{POLLING}, limit = "1/h"') as bus:
        for _ in range(20):
            assert await problems_after(4, bus) == []


@on_fast_loop
async def test_a_slow_query_is_no_problem_before_its_own_timeout(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    shop = Shop(Shop.wait)

    async def read(reader: object, database: object, accept: esb.Accept, *, is_poll: bool) -> None:
        shop.accept = accept
        await in_time(shop.wait())

    monkeypatch.setattr(GrowingColumn, "read", read)
    with closing(sqlite3.connect(tmp_path / "shop.db")) as database:
        database.execute("CREATE TABLE orders (id integer PRIMARY KEY)")
    async with open_shop(tmp_path, shop, 'sql = "sqlite:shop.db", table = "orders", growing = "id"') as bus:
        assert await problems_after(90, bus) == []
        assert "did not answer within 120s" in str(await problems_after(40, bus))


@on_fast_loop
async def test_a_source_that_listens_may_be_silent(tmp_path: Path) -> None:
    async with open_shop(tmp_path, Shop(lambda shop: hang()), 'shop = "north"') as bus:
        assert await problems_after(60, bus) == []


@on_fast_loop
async def test_a_pause_of_the_source_ends_the_problem(tmp_path: Path) -> None:
    async with open_shop(tmp_path, Shop(Shop.wait)) as bus:
        assert await problems_after(50, bus) == HANGS
        bus.inbound.sources[0].set_pause("repair", None)
        assert await problems_after(50, bus) == ["paused: repair"]


@pytest.mark.parametrize(
    ("options", "slow_s", "limit_s"),
    [
        ('every = "1s"', 0, 31),
        ('every = "1s"', 50, 101),
        ('every = "1s"', 7200, 301),
        ('every = "1h"', 0, 3900),
        ('every = "1s", answer_timeout = "10m"', 0, 601),
    ],
)
async def test_the_limit_follows_the_options_and_the_last_poll(
    options: str, slow_s: int, limit_s: int, tmp_path: Path
) -> None:
    async with open_shop(tmp_path, Shop(Shop.pause), f'shop = "north", {options}') as bus:
        assert standstill_limit(bus.inbound.sources[0].spec, slow_s) == limit_s
