"""A bus that no feature has joined skips no guard."""

from functools import partial
from pathlib import Path
from unittest.mock import AsyncMock

import aiohttp
import pytest
from support.interchanges import HEAD, functional_ack, isa13, ship, shipping
from support.ports import free_port
from support.waiting import until

from esb.admin.store.backup import back_up_open, restore
from esb.auth.auths import new_key
from esb.config.loader import load
from esb.engine.store.counter_guards import DOUBT_KEY
from esb.engine.store.sqlite import cursor_table
from esb.plugin.registry import load_plugins
from esb.testing.harness import open_config_harness, open_harness, write_config

LOGIN = """
[bus]
http = "127.0.0.1:PORT"
[auth.partners]
api-key = "file:partners.keys"
[target.out]
memory = "out"
[route.orders]
from = { http = "POST /orders", auth = "partners" }
to = ["out"]
"""


@pytest.fixture(autouse=True)
def no_hooks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("esb.engine.bus.enter_hook", AsyncMock())


@pytest.mark.slow
@pytest.mark.parametrize(
    "text",
    [shipping(), shipping('batch = { as = "x12", count = 1 }'), shipping('acknowledged_within = "1h"', do="[]")],
    ids=["numbers", "batch", "acknowledgement"],
)
async def test_a_delivery_that_needs_the_counters_waits_and_the_health_says_so(text: str) -> None:
    async with open_harness(text) as bus:
        await ship(bus)
        await bus.advance(60)
        assert not bus.targets["shop"].bodies
        assert bus.bus.services.healths["counters"].state == "down"
        [(state, cause)] = await bus.bus.store.read(
            lambda db: db.execute("SELECT state, cause FROM delivery").fetchall()
        )
        assert (state, cause) == ("due", "unnumbered")


async def test_an_interchange_that_has_its_numbers_is_delivered() -> None:
    async with open_harness(shipping(do='[{ read = "x12" }, { write = "x12" }]')) as bus:
        await ship(bus, functional_ack(1))
        assert isa13(bus.targets["shop"].bodies) == [900]


@pytest.mark.slow
async def test_the_first_start_of_a_restored_copy_stops_the_counters(tmp_path: Path) -> None:
    registry = load_plugins()
    config = load(write_config(tmp_path, shipping(), {}), registry)
    async with open_config_harness(config, registry, tmp_path / "first") as bus:
        await back_up_open(bus.bus.store, tmp_path / "backup")
    restore(tmp_path / "backup", tmp_path / "second" / "var", bus.clock.now())
    async with open_config_harness(config, registry, tmp_path / "second") as bus:
        assert b"they are from a copy" in await bus.bus.store.read(cursor_table.read, *DOUBT_KEY)


async def test_a_source_still_asks_for_its_login() -> None:
    port, (key, line) = free_port(), new_key("ann")
    text, url = HEAD + LOGIN.replace("PORT", str(port)), f"http://127.0.0.1:{port}/orders"
    async with open_harness(text, files={"partners.keys": line}, sources=True), aiohttp.ClientSession() as session:

        async def post(headers: dict[str, str]) -> int | None:
            try:
                async with session.post(url, data="{}", headers=headers) as response:
                    return response.status
            except aiohttp.ClientConnectionError:
                return None

        await until(partial(post, {}))
        assert [await post({}), await post({"X-API-Key": key})] == [401, 202]
