"""A route that would read the input of a removed one again starts paused."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from support.branches import Branches
from support.bus_process import ESB, BusProcess, Peer, typed
from support.waiting import until

from esb.admin.changes import applying
from esb.admin.changes.memory_notes import describe_memory
from esb.config.loader import load
from esb.engine.store.pause_table import read_pauses
from esb.plugin.registry import load_plugins
from esb.testing.harness import Harness, open_config_harness, write_config

pytestmark = pytest.mark.slow

TABLE = '{ sql = "sqlite:///a.db", table = "sales", growing = "id" }'
POLL = '{ poll = "GET http://127.0.0.1:9/tickets", every = "1h" }'
LEFT_FILES = '{ file = "in", after = "leave" }'
TIMER = '{ timer = "tick", every = "1h" }'
WAS = 'was = "old"'


def routes(name: str, source: str = TABLE, more: str = "", target: str = 'memory = "erp"') -> str:
    head = f'esb = 2\n[defaults]\nowner = "it"\n[target.erp]\n{target}\n'
    return f'{head}[route.{name}]\nfrom = {source}\nto = ["erp"]\n{more}\n'


@asynccontextmanager
async def start(folder: Path, text: str) -> AsyncIterator[Harness]:
    registry = load_plugins()
    async with open_config_harness(load(write_config(folder, text, {}), registry), registry, folder) as harness:
        await applying.begin(harness.bus)
        yield harness


async def read(harness: Harness, route: str) -> None:
    await harness.send(route, "{}", source_id="1", checkpoint=b"{}")


async def is_paused(harness: Harness) -> bool:
    return bool(await harness.bus.store.read(read_pauses))


@pytest.mark.parametrize(
    ("before", "after", "more", "expected"),
    [
        (TABLE, TABLE, "", True),
        (POLL, POLL, "", True),
        (LEFT_FILES, LEFT_FILES, "", True),
        (TABLE, TABLE, WAS, False),
        (TABLE, TABLE.replace("sales", "returns"), "", False),
        ('{ file = "in" }', '{ file = "in" }', "", False),
        (TIMER, TIMER, "", False),
    ],
)
async def test_only_a_second_reading_is_paused(
    tmp_path: Path, before: str, after: str, more: str, expected: bool
) -> None:
    async with start(tmp_path, routes("old", before)) as harness:
        await read(harness, "old")
        await harness.apply_config(routes("new", after, more))
        assert await is_paused(harness) == expected


@pytest.mark.parametrize("begin", ["earliest", "new"])
async def test_a_subscriber_is_paused_if_it_begins_with_stored_events(tmp_path: Path, begin: str) -> None:
    source = f'{{ topic = "sales", start = "{begin}" }}'
    publisher = '[route.shop]\nfrom = { http = "POST /" }\nto = ["topic:sales"]'
    async with start(tmp_path, routes("old", source, publisher)) as harness:
        await harness.apply_config(routes("new", source, publisher))
        assert await is_paused(harness) == (begin == "earliest")
        await harness.apply_config(routes("new", source, f"{WAS}\n{publisher}"))
        assert not await is_paused(harness)


async def test_the_pause_of_a_start_lasts_until_it_is_resumed(tmp_path: Path) -> None:
    async with start(tmp_path, routes("old")) as harness:
        await read(harness, "old")
    async with start(tmp_path, routes("other", TIMER)) as harness:
        assert not await is_paused(harness)
    async with start(tmp_path, routes("new")) as harness:
        assert await is_paused(harness)
    async with start(tmp_path, routes("new")) as harness:
        assert await is_paused(harness)
        await harness.bus.pauses.resume("route", "new")
    async with start(tmp_path, routes("new", more='about = "edited"')) as harness:
        assert not await is_paused(harness)


@pytest.mark.parametrize("cure", [routes("new", more=WAS), routes("old")], ids=["was", "old name"])
async def test_the_old_position_ends_the_pause(tmp_path: Path, cure: str) -> None:
    async with start(tmp_path, routes("old")) as harness:
        await read(harness, "old")
        await harness.apply_config(routes("new"))
        await harness.apply_config(cure)
        assert not await is_paused(harness)


async def test_was_pauses_a_route_that_has_read_without_it(tmp_path: Path) -> None:
    async with start(tmp_path, routes("old")) as harness:
        await read(harness, "old")
        await harness.apply_config(routes("new"))
        await harness.bus.pauses.resume("route", "new")
        await read(harness, "new")
        await harness.apply_config(routes("new", more=WAS))
        assert await is_paused(harness)


@pytest.mark.parametrize(("growing", "count"), [("changed", 1), ("id", 0)])
async def test_a_new_column_is_named_if_rows_are_known_by_content(tmp_path: Path, growing: str, count: int) -> None:
    source = f'{{ sql = "sqlite:///a.db", query = "SELECT id, changed FROM sales", growing = "{growing}" }}'
    async with start(tmp_path, routes("old", source)) as harness:
        await read(harness, "old")
        before = harness.bus.config
        await harness.apply_config(routes("old", source.replace(" FROM", ", note FROM")))
        lines = describe_memory(before, harness.bus.config, harness.bus.inbound.register.current, 0.0)
        assert ["sent again under new IDs" in line for line in lines] == [True] * count


@pytest.mark.parametrize("first_workers", ["1", pytest.param("2", marks=pytest.mark.soak)])
async def test_no_worker_sends_a_renamed_table_under_new_ids(tmp_path: Path, first_workers: str) -> None:
    branches = Branches(tmp_path)
    peer = Peer()

    def configure(name: str, more: str = "") -> None:
        target = f'http = "POST {peer.address}/"\nid_header = "Idempotency-Key"'
        (tmp_path / "routes.toml").write_text(routes(name, branches.source("a"), more, target))

    async with peer.serving():
        configure("old")
        branches.sell("aa")
        async with BusProcess(tmp_path, [*ESB, "run", "--workers", first_workers]).running() as bus:
            await until(lambda: len(peer.arrivals) == 2)
            await asyncio.to_thread(bus.stop)
        configure("new")
        branches.sell("a")
        code, plan = await typed(tmp_path, "plan")
        assert code == 0
        assert "! route new starts paused" in plan
        async with BusProcess(tmp_path, [*ESB, "run", "--workers", "2"]).running() as bus:
            await until(lambda: bus.log.read_text().count("route new starts paused") >= 2)
            assert "route old leaves behind: 1 position" in bus.log.read_text()
            configure("new", WAS)
            code, applied = await typed(tmp_path, "apply", "--yes")
            assert code == 0
            assert "!" not in applied
            await until(lambda: len(set(peer.arrivals)) == 3)
            await asyncio.to_thread(bus.stop)
    assert len(peer.taken) == 3
