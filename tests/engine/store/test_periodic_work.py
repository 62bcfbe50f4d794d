"""Periodic work costs the same however many messages need attention.

The cost is counted in SQLite's steps on all connections of the store.
"""

import asyncio
import sqlite3
import subprocess
import sys
from collections.abc import Awaitable, Callable
from itertools import count
from pathlib import Path
from typing import Any

import pytest
from support.page_client import read_page
from support.store_builders import read_backlog

from esb.admin.control_bus import create_control_bus
from esb.admin.held.dead_letter_commands import show_held
from esb.admin.monitoring.status import read_status
from esb.config.loader import load
from esb.engine.store import reader
from esb.plugin.registry import load_plugins
from esb.testing.harness import Harness, open_config_harness

pytestmark = pytest.mark.slow

CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
retain = { dead = "30d" }
[target.erp]
memory = "erp"
[route.orders]
from = { memory = "orders" }
do = [{ read = "json" }]
bad = "quarantine"
cases = [{ name = "known", when = "body.known", to = ["erp"] }]
"""


def open_bus(folder: Path) -> Any:
    (folder / "routes.toml").write_text(CONFIG)
    registry = load_plugins()
    return open_config_harness(load(folder / "routes.toml", registry), registry, folder)


async def fill(bus: Harness, rounds: int) -> None:
    """Five each of delivered, dead, parked and quarantined messages in a round."""
    for _ in range(rounds):
        bus.targets["erp"].answer(*["200", "422 no"] * 5)
        bodies = ['{"known": true}', '{"known": true}', '{"known": false}', "{"] * 5
        await asyncio.gather(*(bus.send("orders", body) for body in bodies))
    await bus.settled()


async def count_steps(bus: Harness, work: Callable[[], Awaitable[object]], patch: pytest.MonkeyPatch) -> int:
    steps = count()

    def watch(db: sqlite3.Connection, seconds: float = 0.0) -> None:
        db.set_progress_handler(lambda: next(steps) < 0, 1)

    store = bus.bus.store
    patch.setattr(reader, "_time_limit", watch)
    await store.read(watch)
    await store.write(lambda transaction: watch(transaction.db))
    await work()
    return next(steps)


async def test_costs_do_not_grow_with_dead_parked_and_quarantined_messages(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with open_bus(tmp_path) as bus:
        control = create_control_bus(bus.bus)
        works: dict[str, Callable[[], Awaitable[object]]] = {
            "page": lambda: read_page(bus.bus, "/"),
            "dead show": lambda: show_held(control, {"kind": "dead", "limit": 3}),
            "parked show": lambda: show_held(control, {"kind": "parked", "limit": 3}),
            "quarantine show": lambda: show_held(control, {"kind": "quarantine", "limit": 3}),
            "new dead letters": lambda: fill(bus, 1),
            "pruning": lambda: bus.bus.store.maintenance.run({"orders": bus.bus.config.defaults.retain}),
            "backlog": lambda: read_backlog(bus.bus.store),
        }
        costs = []
        for rounds in (12, 90):
            await fill(bus, rounds)
            await works["pruning"]()
            costs.append({name: await count_steps(bus, work, monkeypatch) for name, work in works.items()})
        status = await read_status(control, {})
    assert status["targets"][0]["dead"] == 520
    assert status["held"] == [{"name": "orders", "parked": 520, "quarantine": 520}]
    small, large = costs
    assert {name: (small[name], cost) for name, cost in large.items() if cost > 1.25 * small[name]} == {}


async def test_an_idle_store_empties_its_write_ahead_log(tmp_path: Path) -> None:
    async with open_bus(tmp_path) as bus:
        for _ in range(60):
            await bus.send("orders", '{"known": true}' + " " * 50_000)
        await bus.settled()
        store = bus.bus.store
        await store.maintenance.run({})
        assert (store.folder / "esb.db-wal").stat().st_size > 3_000_000
        await store.maintenance.run({})
        assert (store.folder / "esb.db-wal").stat().st_size < 100_000


async def test_a_busy_store_frees_its_cache_once_an_hour(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    freed = []
    monkeypatch.setattr("esb.engine.store.retention.release_cache", freed.append)
    async with open_bus(tmp_path) as bus:
        bus.bus.maintenance.run_once = lambda: asyncio.sleep(0)
        counts = []
        for seconds in (0, 60, 3600):
            bus.clock.advance(seconds)
            await bus.send("orders", '{"known": true}')
            await bus.bus.store.maintenance.run({})
            counts.append(len(freed))
    assert counts == [1, 1, 2]


MEASURE = """
import asyncio, sys
from esb.engine import process_memory
from esb.engine.process_memory import resident_bytes
from esb.testing.harness import open_harness

process_memory.MIN_RESIDENT_BYTES -= 15_000_000  # a harness has no admin API

async def main():
    async with open_harness(sys.argv[1]) as bus:
        before = resident_bytes()
        for _ in range(60):
            await asyncio.gather(*(bus.send("orders", '{"known": false}' + " " * 50_000) for _ in range(10)))
        busy = resident_bytes()
        for _ in range(2):
            await bus.bus.maintenance.run_once()
        print(busy - before, resident_bytes() - before)

asyncio.run(main())
"""


def test_an_idle_bus_gives_the_memory_of_its_store_back() -> None:
    busy, idle = map(int, subprocess.check_output([sys.executable, "-c", MEASURE, CONFIG]).split())
    assert busy > 7_000_000
    assert idle < busy / 3
