"""The bus adopts the plans of its pool as if it had made them, and keeps for itself whatever the pool must not plan."""

import asyncio
import json
import logging
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Any

import pytest
from support.waiting import until

from esb import Incoming, hook
from esb.clock import SystemClock
from esb.config.loader import load
from esb.config.locations import save_last_good, write_files
from esb.engine.planner_pool.processes import FORCE_VARIABLE
from esb.plugin.registry import load_plugins
from esb.testing.harness import Harness, open_config_harness, open_harness

pytestmark = pytest.mark.slow

CONFIG = """
esb = 2
[bus]
plugins = "plugins"
[defaults]
owner = "tests@example.org"
[secrets]
hmac_key = "env:POOL_TEST_KEY"
[lookup.units]
csv = "units.csv"
key = "code"
[map.line]
unit = 'lookup("units", item.unit).name'
[map.order]
id = "body.id"
remark = 'default(body.remark, "none")'
lines = { each = "body.lines", map = "line" }
[target.erp]
memory = "erp"
[route.mapped]
from = { memory = "mapped" }
do = [{ read = "json" }, { check = "order@1" }, { remove = ["body.total"] }, { map = "order" }, { write = "json" }]
to = ["erp"]
[route.compared]
from = { memory = "compared" }
missing = "false"
do = [{ read = "json" }]
cases = [{ name = "big", when = "body.total > 5 || body.limit > 5", to = ["erp"] }, { otherwise = true, to = ["erp"] }]
[route.signed]
from = { memory = "signed" }
do = [{ read = "json" }, { set = { "header.mark" = 'hmac(raw, "secret:hmac_key")' } }]
to = ["erp"]
[route.own]
from = { memory = "own" }
do = [{ read = "json" }, { python = "own:same" }]
to = ["erp"]
"""
PLUGIN = """
import os
from pathlib import Path

(Path(__file__).parent.parent / f"imported-{os.getpid()}").touch()

def same(message):
    return message
"""
FILES = {
    "lookups/units.csv": "code,name\n1,piece\n2,box\n",
    "contracts/order@1.toml": '[field]\nid = { type = "int" }\n',
    "plugins/own.py": PLUGIN,
}


@pytest.fixture(autouse=True)
def environment(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("POOL_TEST_KEY", "a long secret value")
    monkeypatch.setenv(FORCE_VARIABLE, "1")


def open_bus(folder: Path, config: str) -> AbstractAsyncContextManager[Harness]:
    write_files(folder, {**FILES, "routes.toml": config})
    registry = load_plugins(folder / "plugins")
    return open_config_harness(load(folder / "routes.toml", registry), registry, folder / "data")


def order(number: int) -> Incoming:
    """An order. Some lack their total for a while, their lines, or a known unit."""
    fields: dict[str, Any] = {"id": number, "lines": [{"unit": 9 if number % 70 == 69 else 1.0}], "total": number % 9}
    if 130 <= number < 145:
        del fields["total"]
    if number == 160:
        del fields["lines"]
    return Incoming(body=json.dumps(fields).encode(), source_id=str(number), can_reject=False)


async def plan(bus: Harness, route: str, *numbers: int) -> list[Any]:
    preparer = bus.bus.inbound.acceptor_for_worker(route, route).preparer
    return await asyncio.gather(*(preparer.prepare(order(number), 1.0) for number in numbers))


async def observe(folder: Path, caplog: pytest.LogCaptureFixture) -> tuple[dict[str, object], dict[str, int]]:
    """Everything that the orders leave in a new bus, and the number of adopted plans of each route."""
    seen: dict[str, object] = {}
    adopted = {}
    async with open_bus(folder, CONFIG) as bus:
        caplog.clear()
        for route, planner in bus.bus.planners.all().items():
            bus.bus.planners.pool.adopted = 0
            seen[route] = await plan(bus, route, *range(220))
            preparer = bus.bus.inbound.acceptor_for_worker(route, route).preparer
            seen[f"{route} batch"] = await preparer.prepare_all([order(number) for number in range(220, 320)], 1.0)
            seen[f"{route} cases"] = planner.route.router.uses.take()
            adopted[route] = bus.bus.planners.pool.adopted
        await bus.settled()
        seen["rows"] = bus.bus.services.row_counters["lookup.units"].take()
        seen["notices"] = [made for made, _ in bus.bus.notices.list_open()]
        seen["evidence"] = dict(bus.bus.services.documents.evidence)
        seen["log"] = sorted(record.getMessage() for record in caplog.records if record.name == "esb.steps")
        assert len(list(bus.bus.config.folder.glob("imported-*"))) == 1
    return seen, adopted


async def test_the_bus_counts_and_reports_the_same_with_the_pool(tmp_path, monkeypatch, caplog) -> None:
    caplog.set_level(logging.INFO, "esb.steps")
    pooled, adopted = await observe(tmp_path / "on", caplog)
    monkeypatch.delenv(FORCE_VARIABLE)
    alone, _ = await observe(tmp_path / "off", caplog)
    assert min(adopted["mapped"], adopted["compared"]) > 190
    assert adopted["signed"] == adopted["own"] == 0
    assert all(alone[name] for name in ("rows", "evidence", "log"))
    for name in alone:
        assert pooled[name] == alone[name], name


async def test_edited_files_take_effect_at_the_reload_and_not_when_a_process_starts(tmp_path) -> None:
    async with open_bus(tmp_path, CONFIG.replace("remark = ", "# ")) as bus:
        folder = bus.bus.config.folder
        save_last_good(bus.bus.config)
        (folder / "lookups/units.csv").write_text("code,name\n1,crate\n")
        (folder / "contracts/order@1.toml").write_text('[field]\nid = { type = "int", range = "5..9" }\n')
        *_, before = await plan(bus, "mapped", 1, 2)
        await bus.apply_config()
        *_, after = await plan(bus, "mapped", 5, 6)
        assert bus.bus.planners.pool.adopted == 2
    assert b"piece" in before.message.deliveries[0].body.data
    assert b"crate" in after.message.deliveries[0].body.data


@pytest.mark.parametrize("thread_bytes", [100_000, 0], ids=["on the loop", "in threads"])
async def test_no_caller_passes_a_message_that_the_bus_plans_again(tmp_path, monkeypatch, thread_bytes) -> None:
    monkeypatch.setenv(FORCE_VARIABLE, "2")
    monkeypatch.setattr("esb.engine.routing.placement.THREAD_DECODE_BYTES", thread_bytes)
    monkeypatch.setattr("esb.engine.routing.placement.HEAD_START_S", 60.0)
    monkeypatch.setattr("esb.plugin.loop_budget.LoopBudget.watch", lambda budget, thread: None)
    monkeypatch.setattr("esb.plugin.watchdog.STALL_S", 60.0)
    planned = []
    async with open_bus(tmp_path, CONFIG.replace("remark = ", "# ")) as bus:
        preparer = bus.bus.inbound.acceptor_for_worker("mapped", "mapped").preparer

        async def call(number: int) -> None:
            await preparer.prepare(order(number), 1.0)
            planned.append(number)

        await asyncio.gather(*map(call, range(100)))
        assert bus.bus.planners.pool.adopted == 98
    assert planned == list(range(100))


SIMPLE = """
esb = 2
[bus]
step_timeout = "1s"
budget = 1000000000
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
[route.r]
from = { file = "in", settled = "0s" }
do = [{ read = "json" }, { set = { "body.made" = 'VALUE' } }, { write = "json" }]
to = ["erp"]
"""


class Doubling:
    @hook
    def esb_functions(self) -> dict[str, Any]:
        return {"twice": lambda number: number * 2}


async def test_files_are_planned_in_the_pool_but_a_function_of_others_runs_in_the_bus() -> None:
    files = {f"in/{number}.json": json.dumps({"n": number}) for number in range(6)}
    config = SIMPLE.replace("VALUE", "body.n == 5 ? twice(body.n) : body.n")
    async with open_harness(config, files=files, plugins=[Doubling()], sources=True, clock=SystemClock()) as bus:
        await until(lambda: len(bus.targets["erp"].bodies) == 6)
        assert sorted(json.loads(body)["made"] for body in bus.targets["erp"].bodies) == [0, 1, 2, 3, 4, 10]
        assert 0 < bus.bus.planners.pool.adopted < 6


async def test_a_process_leaves_an_endless_plan_to_the_time_limit_of_the_bus_and_goes_on() -> None:
    endless = "body.l.all(a, body.l.all(b, body.l.all(c, a * b * c >= 0)))"
    async with open_harness(SIMPLE.replace("VALUE", endless)) as bus:
        preparer = bus.bus.inbound.acceptor_for_worker("r", "r").preparer
        planned = await preparer.prepare(Incoming(body=json.dumps({"l": list(range(900))}).encode()), 1.0)
        assert "was stopped" in planned.message.reason
        assert bus.bus.planners.processes.answers == 1
