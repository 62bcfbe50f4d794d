"""Periodic jobs of a bus: one that fails holds up no other."""

import time
from pathlib import Path

import pytest
from support.waiting import record_calls, until, until_called

from esb.admin.control_bus import create_control_bus
from esb.admin.monitoring.status import read_status
from esb.config.loader import load
from esb.engine.bus import Bus, open_bus
from esb.errors import StoreError
from esb.plugin.registry import load_plugins
from esb.testing.harness import Harness, open_harness

CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
[route.orders]
from = { memory = "orders" }
do = [{ read = "json" }]
to = ["erp"]
"""


async def rounds(bus: Harness) -> None:
    """Advances the clock until the maintenance has run twice."""
    with record_calls(bus.bus.maintenance, "run_once") as runs:

        async def has_run_twice() -> bool:
            await bus.advance(10)
            return len(runs.ended) >= 2

        await until(has_run_twice)


async def test_status_shows_a_failing_maintenance_job_for_as_long_as_it_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    async def fails() -> None:
        raise StoreError("no room")

    async def problems(bus: Harness) -> list[str]:
        await rounds(bus)
        found = (await read_status(create_control_bus(bus.bus), {}))["problems"]
        return [item["reason"] for item in found if item["component"] == "upkeep"]

    async with open_harness(CONFIG) as bus:
        with monkeypatch.context() as patch:
            patch.setattr(bus.bus.store.maintenance, "run", lambda *rules: fails())
            assert await problems(bus) == ["pruning: no room"]
        assert await problems(bus) == []


async def test_status_says_that_the_clock_of_the_machine_was_set_since_the_start_r12(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def often(bus: Bus) -> None:
        bus.maintenance.interval_s = 0.01

    async def clock_problems() -> list[str]:
        return [
            item["reason"]
            for item in (await read_status(create_control_bus(bus), {}))["problems"]
            if "clock" in item["reason"]
        ]

    (tmp_path / "routes.toml").write_text(CONFIG)
    registry, real = load_plugins(), time.time
    async with open_bus(load(tmp_path / "routes.toml", registry), registry, durable=False, before_start=often) as bus:
        await until_called(bus.maintenance, "run_once", 2)
        assert await clock_problems() == []
        monkeypatch.setattr(time, "time", lambda: real() + 7200)
        await until(lambda: "the clock" in bus.maintenance.errors)
        [output] = await clock_problems()
        assert "the machine's clock was set forward by 2h" in output
