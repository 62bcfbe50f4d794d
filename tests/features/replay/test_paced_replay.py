"""A replay in the bus: slowly at first, at its rate, and each item once whatever happens meanwhile."""

import asyncio
import base64
import json
from collections import Counter
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
from support.merging import merged

from esb.admin.changes.applying import PlanOutdated
from esb.admin.control_bus import ControlBus
from esb.admin.held.dead_letter_commands import discard_held, edit_held, list_held, release_held
from esb.admin.monitoring.health import list_problems
from esb.admin.monitoring.journal import list_actions
from esb.admin.monitoring.status import check_accounting
from esb.admin.operation.pauses import pause
from esb.admin.store import message_queries
from esb.admin.store_access import writable_access
from esb.clock import VirtualClock
from esb.config.loader import load
from esb.features.replay.again.handlers import process_again
from esb.features.replay.handlers import preview_replay, show_replay, start_replay, stop_replay
from esb.plugin.registry import load_plugins
from esb.remedies import with_commands
from esb.testing.harness import Harness, open_config_harness, write_config

CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
[map.order]
id = "body.id"
[route.orders]
from = { memory = "orders" }
do = [{ read = "json" }, { map = "order" }, { write = "json" }]
to = ["erp"]
"""
MENDED = CONFIG.replace('id = "body.id"', 'id = "body.id"\nunit = \'"kg"\'')


class Operator:
    def __init__(self, harness: Harness) -> None:
        self.harness, self.erp = harness, harness.targets["erp"]
        self.control = ControlBus(harness.bus.config, writable_access(harness.bus.store), harness.bus)

    async def refuse(self, count: int) -> None:
        for number in range(count):
            self.erp.answer("422")
            await self.harness.send("orders", json.dumps({"id": number}))
            await self.harness.settled()
        self.erp.forget()

    async def start(self, name: str = "one", **more: Any) -> int:
        request = {"name": name, "kind": "dead", "all": True, "actor": "ann", "wait": "1000d", **more}
        return (await start_replay(self.control, request))["selected"]

    async def advance_until(self, holds: Callable[[Any], bool], name: str = "one") -> Any:
        async with asyncio.timeout(120):
            while not holds(run := await show_replay(self.control, {"name": name})):
                await self.harness.advance(0.1)
        return run

    async def end(self, name: str = "one") -> Any:
        return await self.advance_until(lambda run: run["phase"] != "running", name)

    async def list_unfinished(self) -> list[str]:
        problems = [it for it in await list_problems(self.control) if it["component"].startswith("replay.")]
        return [with_commands(it["reason"], it["remedies"]) for it in problems]

    @property
    def arrived(self) -> list[int]:
        return sorted(json.loads(body)["id"] for body in self.erp.bodies)


@asynccontextmanager
async def operate(folder: Path, clock: VirtualClock | None = None, text: str = CONFIG) -> AsyncIterator[Operator]:
    registry = load_plugins()
    config = load(write_config(folder, text, {}), registry)
    async with open_config_harness(config, registry, folder, clock=clock, maintenance_s=3600) as harness:
        operator = Operator(harness)
        yield operator
        assert (await check_accounting(operator.control, {}))["balanced"]


async def replay_times(operator: Operator, count: int, **more: Any) -> list[float]:
    await operator.refuse(count)
    await operator.start(**more)
    assert (await operator.end())["succeeded"] == count
    actions = await operator.harness.bus.store.query(message_queries.actions)
    return sorted(row.at for row in actions if row.what == "replay")


@pytest.mark.slow
async def test_a_replay_sends_one_then_two_then_as_many_as_the_rate_allows(tmp_path: Path) -> None:
    async with operate(tmp_path) as operator:
        steps = Counter(await replay_times(operator, 9, rate="3/s"))
        assert list(steps.values()) == [1, 2, 3, 3]
        assert max(steps) - min(steps) >= 2


@pytest.mark.slow
@pytest.mark.parametrize("pace", [{"rate": "20/m"}, {"rate": "1/s", "total": "9"}], ids=["rate", "share of a worker"])
async def test_a_rate_under_one_a_second_is_kept(tmp_path: Path, pace: dict[str, str]) -> None:
    async with operate(tmp_path) as operator:
        began = operator.harness.clock.now()
        assert max(await replay_times(operator, 3, **pace)) - began >= 5.99


async def test_the_dry_run_shows_what_the_replay_then_sends(tmp_path: Path) -> None:
    async with operate(tmp_path) as operator:
        await operator.refuse(2)
        before = await preview_replay(operator.control, {"kind": "dead"})
        await operator.harness.apply_config(MENDED)
        with pytest.raises(PlanOutdated, match="since the dry run"):
            await operator.start(configuration=before["configuration"])
        shown = await preview_replay(operator.control, {"kind": "dead"})
        assert (before["counts"], shown["counts"], operator.erp.received) == ({"same": 2}, {"changes": 2}, [])
        await operator.start(configuration=shown["configuration"])
        await operator.end()
        assert operator.erp.bodies == [item["outputs"][0]["body"]["text"].encode() for item in shown["deliveries"]]


async def test_a_corrected_body_is_new_content_until_it_has_failed_too(tmp_path: Path) -> None:
    async with operate(tmp_path) as operator:
        await operator.refuse(2)
        as_stored = {"kind": "dead", "through": "sent"}
        name = (await preview_replay(operator.control, as_stored))["deliveries"][0]["id"]
        await operator.harness.advance(1)
        body = base64.b64encode(b'{"id":7}').decode()
        await edit_held(operator.control, {"kind": "dead", "id": name, "body": body})
        shown = await preview_replay(operator.control, as_stored)
        assert (shown["counts"], shown["replaces_edits"]) == ({"changes": 1, "same": 1}, 0)
        assert (await preview_replay(operator.control, {"kind": "dead"}))["replaces_edits"] == 1
        await operator.harness.advance(1)
        operator.erp.answer("422")
        await operator.start(through="sent", ids=[name], all=False)
        await operator.end()
        assert (await preview_replay(operator.control, as_stored))["counts"] == {"same": 2}


@pytest.mark.slow
async def test_a_second_request_and_a_second_replay_send_nothing_twice(tmp_path: Path) -> None:
    async with operate(tmp_path) as operator:
        await operator.refuse(5)
        await asyncio.gather(operator.start(rate="1/s"), operator.start(rate="1/s"), operator.start("two"))
        runs = [await operator.end(), await operator.end("two")]
        assert await operator.start() == runs[0]["selected"]
        assert (operator.arrived, sum(run["replayed"] for run in runs)) == ([0, 1, 2, 3, 4], 5)
        actions = (await list_actions(operator.control, {}))["actions"]
        assert [item["what"] for item in actions if item["object"] == "replay one"] == ["start replay"]


async def test_a_stopped_replay_sends_no_more(tmp_path: Path) -> None:
    async with operate(tmp_path) as operator:
        await operator.refuse(3)
        await operator.start(rate="1/d")
        await operator.advance_until(lambda run: run["succeeded"] == 1)
        assert (await stop_replay(operator.control, {"name": "one", "actor": "bob"}))["stopped"] == 1
        operator.harness.clock.advance(86_400)
        async with asyncio.timeout(120):
            await asyncio.gather(*(task for task in asyncio.all_tasks() if task.get_name() == "replay one"))
        run = await operator.end()
        assert (run["phase"], run["note"], run["left"], operator.arrived) == ("stopped", "stopped by bob", 2, [0])


@pytest.mark.slow
async def test_after_a_stop_of_the_bus_the_rest_is_still_held_and_goes_out_once(tmp_path: Path) -> None:
    async with operate(tmp_path) as first:
        await first.refuse(3)
        await first.start(rate="1/d")
        await first.advance_until(lambda run: run["succeeded"] == 1)
    async with operate(tmp_path, VirtualClock(first.harness.clock.now() + 1)) as second:
        run = await second.end()
        assert (run["phase"], run["replayed"], run["left"]) == ("interrupted", 1, 2)
        assert "replay --kind dead --all --through now" in (await second.list_unfinished())[0]
        assert await second.start("two") == 2
        assert await second.list_unfinished() == []
        await second.end("two")
        assert (first.arrived, second.arrived) == ([0], [1, 2])


@pytest.mark.slow
@pytest.mark.parametrize("is_stopped", [False, True])
async def test_an_interrupted_repair_is_a_problem_until_it_is_repeated_or_stopped(
    tmp_path: Path, is_stopped: bool
) -> None:
    async with operate(tmp_path) as operator:
        sent = [await operator.harness.send("orders", json.dumps({"id": number})) for number in range(3)]
        await operator.harness.settled()
        await operator.harness.apply_config(MENDED)
        request = {"route": "orders", "wait": "1000d"}
        await process_again(operator.control, {**request, "name": "one", "rate": "1/m"})
        await operator.advance_until(lambda run: run["succeeded"] == 1)
        await operator.harness.apply_config(MENDED.replace("kg", "g"))
        await operator.harness.advance(60)
        assert (await operator.end())["unfinished"]
        await process_again(operator.control, {**request, "name": "narrower", "ids": [sent[0].id]})
        await operator.end("narrower")
        [reason] = await operator.list_unfinished()
        assert "esb messages replay --route orders --through now --process-again" in reason
        if is_stopped:
            assert (await stop_replay(operator.control, {"name": "one"}))["stopped"] == 1
        else:
            await process_again(operator.control, {**request, "name": "two"})
            await operator.end("two")
        assert await operator.list_unfinished() == []


async def test_a_failure_and_a_pause_each_end_a_replay_with_the_reason(tmp_path: Path) -> None:
    async with operate(tmp_path) as operator:
        await operator.refuse(3)
        operator.erp.answer("503")
        await operator.start()
        run = await operator.end()
        assert (run["phase"], run["left"], run["failed"][0]["reason"]) == ("failed", 2, "status 503")
        await pause(operator.control, {"scope": "target", "name": "erp", "reason": "upgrade"})
        await operator.start("two")
        run = await operator.end("two")
        assert (run["phase"], run["replayed"], run["note"]) == ("halted", 0, "erp accepts nothing now, paused: upgrade")
        assert len(await operator.list_unfinished()) == 1
        await discard_held(operator.control, {"kind": "dead", "all": True, "reason": "sent by hand"})
        assert await operator.list_unfinished() == []


async def test_quarantined_messages_that_still_fail_stay_and_the_others_go_out(tmp_path: Path) -> None:
    async with operate(tmp_path) as operator:
        for body in ("{", '{"nr": 1}', '{"nr": 2}'):
            await operator.harness.send("orders", body)
            await operator.harness.settled()
        await operator.harness.apply_config(CONFIG.replace('"body.id"', '"body.nr"'))
        assert (await preview_replay(operator.control, {"kind": "quarantine"}))["counts"] == {"passes": 2, "fails": 1}
        await operator.start(kind="quarantine")
        run = await operator.end()
        assert (run["phase"], run["skipped"], run["succeeded"], operator.arrived) == ("done", 1, 2, [1, 2])


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["dead", "quarantine"])
async def test_an_item_discarded_or_released_during_a_replay_is_not_sent_by_the_replay(
    tmp_path: Path, kind: str
) -> None:
    async with operate(tmp_path) as operator:
        if kind == "dead":
            await operator.refuse(4)
        else:
            for number in range(4):
                await operator.harness.send("orders", json.dumps({"nr": number}))
                await operator.harness.advance(1)
            await operator.harness.apply_config(CONFIG.replace('"body.id"', '"body.nr"'))
        await operator.start(kind=kind, rate="1/d")
        await operator.advance_until(lambda run: run["succeeded"] == 1)
        held = await list_held(operator.control, {"kind": kind})
        await release_held(operator.control, {"kind": kind, "ids": [(held["deliveries"] or held["messages"])[0]["id"]]})
        await discard_held(operator.control, {"kind": kind, "all": True, "reason": "test orders"})
        await operator.harness.advance(1)
        operator.harness.clock.advance(86_400)
        run = await operator.end()
        assert (run["phase"], run["had"], run["skipped"], len(operator.arrived)) == ("done", 3, 0, 2)


def test_a_replay_of_several_stores_runs_while_any_of_them_does() -> None:
    def replays(*phases: str) -> Any:
        answers = [{"replays": [{"name": "one", "phase": phase, "left": 1}]} for phase in phases]
        return merged("/replays", answers)["replays"]

    assert replays("done", "running", "failed") == [{"name": "one", "phase": "running", "left": 3}]
    assert replays("done", "failed")[0]["phase"] == "failed"


async def test_a_batch_that_the_target_may_have_is_replayed_whole_under_its_id_r13(tmp_path: Path) -> None:
    batched = 'memory = "erp"\nbatch = { count = 3, wait = "5m" }\nretry = "careful"\nconcurrency = 1'
    text = CONFIG.replace('memory = "erp"', batched + '\n[retry.careful]\nunknown = { as = "park" }')
    async with operate(tmp_path, text=text) as operator:
        operator.erp.answer("timeout")
        for number in range(3):
            await operator.harness.send("orders", json.dumps({"id": number}))
        await operator.harness.settled()
        assert await operator.start(kind="parked") == 3
        assert (await operator.end())["succeeded"] == 3
        first, *again = [(call.id, call.body) for call in operator.erp.received]
        assert again == [first]


@pytest.mark.slow
async def test_a_message_that_ends_as_a_duplicate_has_not_arrived(tmp_path: Path) -> None:
    text = CONFIG.replace("{ write", '{ resequence = "1" }, { write')
    async with operate(tmp_path, text=text) as operator:
        held = await operator.harness.send("orders", "{}")
        await operator.harness.send("orders", '{"id": 1}')
        await operator.harness.settled()
        await operator.harness.apply_config(text.replace('"body.id"', '"1"'))
        operator = Operator(operator.harness)
        await operator.start(kind="quarantine")
        run = await operator.end()
        assert (run["succeeded"], run["note"]) == (0, f"1 not sent but dropped or expired, such as {held.id}")
