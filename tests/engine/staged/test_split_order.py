"""The parts of split messages reach an ordered target in the order in which the messages were accepted (R14)."""

import asyncio
import json

import pytest
from support.small_configs import HEAD
from support.waiting import be_slow, until

from esb.engine.staged import splitter
from esb.engine.staged.splitter import Splitter
from esb.engine.store.staged.staged_messages import StagedMessages
from esb.errors import StoreError
from esb.testing.harness import open_harness

CONFIG = """[route.r]
from = { memory = "r" }
do = [{ read = "json" }, { split = "body.items" }, { write = "json" }]
to = ["out"]
[route.free]
from = { memory = "free" }
do = [{ read = "json" }, { split = "body.items" }, { write = "json" }]
to = ["any"]
[target.out]
memory = "out"
order_by = "all"
[target.any]
memory = "any"
"""


def message(number: int, size: int) -> str:
    return json.dumps({"items": [[number, part] for part in range(size)]})


@pytest.mark.slow
@pytest.mark.parametrize("store_fails", [False, True])
async def test_the_parts_of_a_later_message_never_come_first_r14(
    store_fails: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    sizes, split, failures = [60, 1, 2, 30, 1, 1, 3, 1], Splitter._split, [StoreError("full")] * store_fails

    async def failing_once(*arguments):
        if failures:
            raise failures.pop()
        await split(*arguments)

    monkeypatch.setattr(Splitter, "_split", failing_once)
    async with open_harness(HEAD + CONFIG) as bus:
        await asyncio.gather(*(bus.send("r", message(number, size)) for number, size in enumerate(sizes)))
        await bus.advance(5)
        arrived = [json.loads(body) for body in bus.targets["out"].bodies]
    assert arrived == [[number, part] for number, size in enumerate(sizes) for part in range(size)]


async def test_a_long_split_of_an_ordered_route_holds_up_only_that_route(monkeypatch: pytest.MonkeyPatch) -> None:
    split, goes_on = Splitter._split, asyncio.Event()

    async def held(self, planner, row):
        if row.route == "r":
            await goes_on.wait()
        await split(self, planner, row)

    monkeypatch.setattr(Splitter, "_split", held)
    async with open_harness(HEAD + CONFIG) as bus:
        for number, route in enumerate(["r", "r", "r", "free"]):
            await bus.send(route, message(number, 1))
        await until(lambda: bus.targets["any"].bodies)
        goes_on.set()
        await until(lambda: len(bus.targets["out"].bodies) == 3)
        assert bus.targets["out"].bodies == [b"[0, 0]", b"[1, 0]", b"[2, 0]"]


async def test_the_clock_of_a_test_waits_for_a_read_that_runs_beside_a_failure(monkeypatch: pytest.MonkeyPatch) -> None:
    split, failures, open_messages = Splitter._split, [StoreError("full")], StagedMessages.open_messages

    async def failing_once(*arguments):
        if failures:
            raise failures.pop()
        await split(*arguments)

    async def slow(*arguments):
        await be_slow(0.05)
        return await open_messages(*arguments)

    monkeypatch.setattr(Splitter, "_split", failing_once)
    monkeypatch.setattr(StagedMessages, "open_messages", slow)
    async with open_harness(HEAD + CONFIG) as bus:
        await bus.send("r", message(0, 2))
        await bus.advance(5)
        assert len(bus.targets["out"].bodies) == 2


async def test_many_long_splits_of_some_routes_hold_up_no_other_route(monkeypatch: pytest.MonkeyPatch) -> None:
    split, goes_on = Splitter._split, asyncio.Event()

    async def held(self, planner, row):
        if row.route != "r":
            await goes_on.wait()
        await split(self, planner, row)

    monkeypatch.setattr(Splitter, "_split", held)
    monkeypatch.setattr(splitter, "ORDER_WAIT_S", 0.001)
    free = CONFIG[CONFIG.index("[route.free]") : CONFIG.index("[target.out]")]
    async with open_harness(HEAD + CONFIG + free.replace("free", "other")) as bus:
        for number, route in enumerate(["free", "other"] * 10 + ["r"]):
            await bus.send(route, message(number, 1))
        await until(lambda: bus.targets["out"].bodies)
        goes_on.set()
        await bus.settled()
        assert len(bus.targets["any"].bodies) == 20
