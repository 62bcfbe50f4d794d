"""The harness knows when its bus is at work."""

import asyncio
import threading
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
from support.small_configs import BEGIN
from support.waiting import TIMEOUT_S, block_thread, until

from esb.testing.harness import Double, open_harness

CONFIG = BEGIN + '[route.orders]\nfrom = { http = "POST /orders" }\nto = ["erp"]\n'


@pytest.mark.parametrize(("files", "environment"), [({}, ""), ({"routes.prod.toml": ""}, "prod")])
async def test_the_environment_applies_only_to_a_text_that_comes_with_its_file(
    files: dict[str, str], environment: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("ESB_ENV", "prod")
    async with open_harness(CONFIG, files=files) as harness:
        await harness.apply_config(CONFIG.replace("/orders", "/sales"))
        assert harness.bus.config.environment == environment


@pytest.mark.parametrize("is_for_admin", [False, True])
async def test_a_bus_is_not_idle_until_a_read_has_ended_even_with_an_error(is_for_admin: bool) -> None:
    has_begun, may_end = threading.Event(), threading.Event()

    def slow_query(db: object) -> None:
        has_begun.set()
        may_end.wait(TIMEOUT_S)
        raise LookupError

    async with open_harness(CONFIG) as harness:
        await harness.settled()
        store = harness.bus.store
        read = asyncio.ensure_future(store.query(slow_query) if is_for_admin else store.read(slow_query))
        await until(has_begun.is_set)
        was_idle = harness.is_idle
        may_end.set()
        await harness.settled()
        assert not was_idle
        assert isinstance(read.exception(), LookupError)


async def test_a_read_that_begins_while_the_bus_settles_is_waited_for() -> None:
    async with open_harness(CONFIG) as harness:

        async def read_after(turns: int) -> None:
            for _ in range(turns):
                await asyncio.sleep(0)
            await harness.bus.store.read(lambda db: block_thread(0.01))

        for turns in range(15):
            read = asyncio.ensure_future(read_after(turns))
            await harness.settled()
            assert read.done(), turns


async def test_a_target_that_is_being_opened_is_waited_for(monkeypatch: pytest.MonkeyPatch) -> None:
    @asynccontextmanager
    async def open_slowly(double: Double, options: object, context: object) -> AsyncIterator[Double]:
        await asyncio.to_thread(block_thread, 0.2)
        yield double

    monkeypatch.setattr(Double, "open", open_slowly)
    async with open_harness(CONFIG) as harness:
        await harness.send("orders", "1")
        await harness.settled()
        assert harness.targets["erp"].bodies == [b"1"]


@pytest.mark.slow
async def test_a_long_advance_has_few_maintenance_runs_and_wakes_all_others_on_time() -> None:
    async with open_harness(CONFIG) as harness:
        began, runs = harness.clock.now(), []

        async def note_run() -> None:
            runs.append(harness.clock.now() - began)

        async def wake_after(seconds: float) -> float:
            await harness.clock.sleep(seconds)
            return harness.clock.now() - began

        harness.bus.maintenance.add("test", note_run)
        sleeper = asyncio.ensure_future(wake_after(25))
        await harness.advance(300)
        await harness.advance(5)
        assert (sleeper.result(), runs) == (25, [5, 10, 20, 25, 50, 100, 200, 300, 305])
