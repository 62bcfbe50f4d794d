"""Targets and sources that work at their hours only: rows wait, and go when the window opens."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import datetime
from pathlib import Path
from zoneinfo import ZoneInfo

import pytest
from support.waiting import until

from esb.clock import VirtualClock
from esb.config.loader import load
from esb.engine.store.outbox.accounting import check_accounting_now
from esb.plugin.registry import load_plugins
from esb.testing.harness import Harness, open_config_harness, write_config

pytestmark = pytest.mark.slow

CONFIG = """
esb = 2
[bus]
time_zone = "Europe/Berlin"
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
window = "Mon-Fri 06:00-22:00"
except = "holidays.txt"
[target.always]
memory = "always"
[route.orders]
from = { memory = "orders" }
to = ["erp", "always"]
[route.ticks]
from = { timer = "tick", every = "1h", window = "Mon-Fri 08:00-10:00" }
to = ["always"]
"""
HOUR = 3600.0


def at(text: str) -> float:
    return datetime.fromisoformat(text).replace(tzinfo=ZoneInfo("Europe/Berlin")).timestamp()


@asynccontextmanager
async def started(folder: Path, moment: str, *, sources: bool = False) -> AsyncIterator[Harness]:
    """The bus of this folder, which goes on with what it had."""
    file = write_config(folder, CONFIG, {"lookups/holidays.txt": "# closed\n2026-12-25 Christmas\n"})
    registry = load_plugins()
    clock = VirtualClock(at(moment))
    async with open_config_harness(
        load(file, registry), registry, folder, clock=clock, sources=sources, maintenance_s=HOUR
    ) as bus:
        yield bus


async def test_a_delivery_outside_the_window_waits_also_after_a_restart_and_a_resume(
    tmp_path: Path,
) -> None:
    async with started(tmp_path, "2026-12-24 21:30") as bus:
        await bus.send("orders", "1")
        await bus.advance(HOUR)
        await bus.send("orders", "2")
        await bus.advance(HOUR)
        assert bus.targets["erp"].bodies == [b"1"]
        assert bus.targets["always"].bodies == [b"1", b"2"]
        pause = bus.bus.outbound.lanes["erp"].flow.pause
        assert pause is not None
        assert pause.reason == "outside its window Mon-Fri 06:00-22:00"
        assert pause.until == at("2026-12-28 06:00"), "Friday is a holiday, and then it is the weekend"
        await bus.bus.pauses.pause("target", "erp", "a person", until=at("2026-12-25 03:00"))
        await bus.advance(10 * HOUR)
        assert bus.targets["erp"].bodies == [b"1"]
        await bus.bus.pauses.resume("target", "erp")
        await bus.advance(HOUR)
        assert bus.targets["erp"].bodies == [b"1"]
    async with started(tmp_path, "2026-12-26 12:00") as bus:
        await bus.advance(41 * HOUR)
        assert bus.targets["erp"].bodies == []
        await bus.advance(2 * HOUR)
        assert bus.targets["erp"].bodies == [b"2"]
        assert (await bus.bus.store.query(check_accounting_now)).balanced


async def test_a_source_takes_messages_in_its_window_only(tmp_path: Path) -> None:
    async with started(tmp_path, "2026-12-17 07:30", sources=True) as bus:
        (ticks,) = [state for state in bus.bus.inbound.sources if state.route.name == "ticks"]
        always = bus.targets["always"]
        await until(lambda: ticks.closed_reason == "outside its window Mon-Fri 08:00-10:00")
        await bus.advance(HOUR)
        await until(lambda: ticks.is_local)
        for _ in range(6):
            await bus.advance(HOUR / 6)
        await until(lambda: len(always.taken) == 1)
        await bus.advance(HOUR)
        await until(lambda: bool(ticks.closed_reason))
        before = len(always.taken)
        await bus.advance(3 * HOUR)
        assert len(always.taken) == before
