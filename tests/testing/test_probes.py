"""Probes take the route of real messages, end at stand-ins, and count in the accounts but in no metric (R19)."""

import asyncio
import base64
import inspect
import json
import logging
from collections.abc import AsyncIterator, Coroutine
from contextlib import asynccontextmanager
from typing import Any

import pytest
from msgspec.structs import replace
from support.waiting import until

from esb.admin.control_bus import ControlBus
from esb.admin.messages.inject import InvalidStandIn, run_test
from esb.admin.monitoring.health import read_readiness
from esb.admin.monitoring.metrics import Metrics
from esb.admin.monitoring.scheduled_probes import ProbeResult, ProbeResults, run_probes
from esb.admin.monitoring.status import check_accounting, read_status
from esb.admin.store_access import writable_access
from esb.clock import VirtualClock
from esb.config.specs.routes import Retention
from esb.engine.store.journeys import list_deliveries
from esb.plugin.option_types import Duration
from esb.testing.config_tests.wanted_files import with_wanted_files
from esb.testing.harness import Harness, open_harness

CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
[target.sandbox]
memory = "sandbox"
[target.archive]
memory = "archive"
[route.orders]
from = { memory = "orders" }
do = [{ read = "json", bad = "reply 422" }]
once = "{body.id}"
to = ["archive"]
cases = [{ name = "all", otherwise = true, to = ["erp", "route:lines"] }]
[route.lines]
from = { route = true }
do = [{ read = "json" }, { split = "body.lines" }, { remove = ["header.esb-probe"] }]
to = ["erp"]
[[probe]]
name = "alive"
route = "orders"
every = "1m"
given = { text = '{"id": 1, "lines": [{"n": 1}, {"n": 2}]}' }
"""
WELL = """to = { erp = "sandbox" }
expect = { case = "all", state = "done", delivered = { erp = 3, archive = 1 }, holds = { archive = 'body.id == 1' } }
"""


@asynccontextmanager
async def probed(lines: str) -> AsyncIterator[Harness]:
    """A bus that runs the one probe, with these lines."""
    async with open_harness(CONFIG + lines) as harness:
        harness.bus.tasks.start(run_probes(harness.bus), name="probes")
        yield harness


async def run_of(harness: Harness) -> ProbeResult:
    """The next run, when it has ended."""
    before = harness.bus.parts[ProbeResults].get("alive")
    while harness.bus.parts[ProbeResults].get("alive") is before:
        await wake_next(harness)
    return harness.bus.parts[ProbeResults]["alive"]


async def wake_next(harness: Harness) -> None:
    """Moves the clock to its next sleeper, and waits for the probe. The harness does not know that a probe reads in a
    thread, and would move the clock past its time limit or to its next run."""
    await harness.settled()
    await until(lambda: harness.clock.next_due() is not None)
    harness.clock.advance(max(harness.clock.next_due() - harness.clock.now(), 0))
    await harness.settled()
    await until(is_probe_at_rest)


def is_probe_at_rest() -> bool:
    """Whether the probe has ended, or sleeps on the clock."""

    def sleeps(call: Any) -> bool:
        return inspect.iscoroutine(call) and (call.cr_code is VirtualClock.sleep.__code__ or sleeps(call.cr_await))

    return all(sleeps(task.get_coro()) for task in asyncio.all_tasks() if task.get_name() == "probe alive")


@pytest.mark.slow
async def test_a_probe_goes_the_real_way_again_and_again_to_stand_ins_and_no_further() -> None:
    async with probed(WELL) as harness:
        assert [(await run_of(harness)).failures for _ in range(2)] == [(), ()]
        assert {name: len(double.taken) for name, double in harness.targets.items()} == {
            "erp": 0, "sandbox": 6, "archive": 0
        }  # fmt: skip
        assert {item.headers["esb-probe"] for item in harness.targets["sandbox"].taken} == {"alive"}


@pytest.mark.slow
async def test_a_failed_probe_is_reported_once_and_leaves_no_held_item(caplog: pytest.LogCaptureFixture) -> None:
    wrong = 'to = { erp = "erp" }\nexpect = { delivered = { erp = 3, archive = 1 }, within = "10s" }\n'
    async with probed(wrong) as harness:
        harness.targets["erp"].answer("422", "ok", "ok", "down for 5m")
        with caplog.at_level(logging.WARNING, "esb.probes"):
            failed = 0
            while (await run_of(harness)).failures:
                failed += 1
        assert failed > 1
        output = [record.getMessage() for record in caplog.records if record.name == "esb.probes"]
        assert [line.split(":")[0] for line in output] == [
            "probe alive of route orders fails", "probe alive of route orders passes again"
        ]  # fmt: skip
        assert "delivered: expected archive 1, erp 3, it was archive 1, erp 2" in output[0]
        assert {row.state for row in await harness.bus.store.query(list_deliveries)} <= {
            "delivered", "dropped", "expired"
        }  # fmt: skip


@pytest.mark.slow
async def test_probes_count_in_the_accounts_and_in_no_metric() -> None:
    """R19. Also when its rows have been let go."""
    async with probed(WELL) as harness:
        control = ControlBus(harness.bus.config, writable_access(harness.bus.store), harness.bus)
        await harness.send("orders", '{"id": 1, "lines": []}')
        await run_of(harness)
        gone = Retention(body=Duration(0), journey=Duration(0))
        for kept in ({}, {"orders": gone, "lines": gone}):
            pruned = await harness.bus.store.maintenance.run(kept)
            assert bool(pruned.journeys) is bool(kept)
            status, account = await read_status(control, {}), await check_accounting(control, {})
            figures = {item["name"]: (item["accepted"], item["open"], item["states"]) for item in status["routes"]}
            assert figures == {"orders": (1, 0, {"done": 1}), "lines": (1, 0, {"split": 1})}, kept
            assert {item["name"]: item["delivered"] for item in status["targets"]} == {
                "erp": 1, "sandbox": 0, "archive": 1
            }  # fmt: skip
            came = {item["name"]: item["came"] for item in account["books"] if item["book"] == "messages"}
            assert (account["balanced"], came) == (True, {"orders": 2, "lines": 4}), kept


async def test_only_the_control_bus_marks_a_message() -> None:
    async with open_harness(CONFIG + WELL) as harness:
        await harness.send(
            "orders", '{"id": 1, "lines": []}', headers={"ESB-Probe": "x", "esb-probe-to": "erp=sandbox"}
        )
        await harness.settled()
        assert (len(harness.targets["erp"].taken), len(harness.targets["sandbox"].taken)) == (1, 0)


@pytest.mark.slow
async def test_the_result_of_a_probe_is_shown_and_measured() -> None:
    async with probed('expect = { case = "all", delivered = { erp = 4 } }\n') as harness:
        control = ControlBus(harness.bus.config, writable_access(harness.bus.store), harness.bus)
        await run_of(harness)
        status = await read_status(control, {})
        assert [(item["name"], item["ok"]) for item in status["probes"]] == [("alive", False)]
        assert b'esb_probe{probe="alive"} 0.0' in Metrics().render(status)
        assert "probe.alive" in {item["component"] for item in (await read_readiness(control, {}))["problems"]}


async def test_a_test_is_tried_in_the_running_bus() -> None:
    """R20: what came is what the route made of it, for the targets that the table names."""
    async with open_harness(CONFIG + WELL) as harness:
        control = ControlBus(harness.bus.config, writable_access(harness.bus.store), harness.bus)
        body = base64.b64encode(b'{"id": 1.10, "lines": []}').decode()
        ask = {"name": "a", "route": "orders", "body": body, "given": "{}", "to": {"archive": "sandbox"}}
        good = '{"delivered": {"erp": 1, "archive": 1}, "bodies": {"archive": {"id": 1.10}}}'
        assert await in_time(harness, run_test(control, {**ask, "expect": good})) == {"failures": [], "warnings": []}
        assert [item.body for item in harness.targets["sandbox"].taken] == [b'{"id": 1.10, "lines": []}']
        bad = '{"case": "none", "reply": 202}'
        found = await in_time(harness, run_test(control, {**ask, "expect": bad}))
        assert found == {"failures": ["case: expected none, it was all"], "warnings": []}
        refused = {**ask, "body": base64.b64encode(b"{").decode(), "expect": '{"reply": 422}'}
        assert await in_time(harness, run_test(control, refused)) == {"failures": [], "warnings": []}
        with pytest.raises(InvalidStandIn, match="replaces several"):
            await run_test(control, {**ask, "expect": good, "to": {"archive": "sandbox", "erp": "sandbox"}})


async def test_a_running_bus_warns_of_another_order() -> None:
    route = '[route.xml]\nfrom = { memory = "xml" }\nto = ["archive"]\n'
    async with open_harness(CONFIG.partition("[route.orders]")[0] + route) as harness:
        control = ControlBus(harness.bus.config, writable_access(harness.bus.store), harness.bus)
        body, expect = base64.b64encode(b"<a><b/><c/></a>").decode(), '{"bodies": {"archive": "<a><c/><b/></a>"}}'
        ask = {"name": "a", "route": "xml", "body": body, "given": "{}", "expect": expect}
        warning = 'bodies of archive: a.#order: expected "c before b", it was "b before c"'
        assert await in_time(harness, run_test(control, ask)) == {"failures": [], "warnings": [warning]}


async def test_a_running_bus_compares_with_a_wanted_file_and_reads_none_that_a_request_names(tmp_path) -> None:
    (file := tmp_path / "want.json").write_text('{"id": 2, "lines": []}')
    async with open_harness(CONFIG + WELL) as harness:
        config = harness.bus.config
        control = ControlBus(config, writable_access(harness.bus.store), harness.bus)
        body = base64.b64encode(b'{"id": 1, "lines": []}').decode()
        test = replace(config.probes[0], expect={"bodies": {"archive": {"file": str(file)}}})
        found = []
        for expect in (with_wanted_files(config, test).expect, test.expect):
            ask = {"name": "a", "route": "orders", "body": body, "given": "{}", "expect": json.dumps(expect)}
            found += (await in_time(harness, run_test(control, ask)))["failures"]
        assert found[0] == "bodies of archive:\n  id: expected 2, it was 1"
        assert "file not found" in found[1]


async def in_time(harness: Harness, work: Coroutine[Any, Any, Any]) -> Any:
    """The result of the awaitable, while the clock is moved."""
    task = asyncio.create_task(work, name="probe alive")
    await until(is_probe_at_rest)
    while not task.done():
        await wake_next(harness)
    return task.result()
