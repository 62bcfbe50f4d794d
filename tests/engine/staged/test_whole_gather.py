"""An incomplete group is held, and the parts of a split message wait for those that have failed."""

import asyncio
import json
from typing import Any

import pytest
from support import held_items

from esb.admin.store.dead_letter_queries import Selection
from esb.engine.store.journal_chain import OperatorAction
from esb.engine.store.outbox.accounting import check_accounting_now
from esb.engine.store.staged.aggregates import read_open_groups
from esb.engine.store.staged.awaited_parts import count_parts
from esb.testing.harness import Harness, open_harness

ACTION = OperatorAction(what="repair", why="test")
CONFIG = """esb = 2
defaults = { owner = "a@example.org" }
target.erp = { http = "POST http://127.0.0.1:1/" }
[route.r]
from = { http = "POST /r" }
do = [
  { read = "json" }, { split = "body" }, { keep = "body.n * 2 > 0", reason = "none" }, { gather = "split" },
]
to = ["erp"]
"""


def order(*numbers: int | str) -> str:
    return json.dumps([{"n": number} for number in numbers])


async def sent(bus: Harness) -> list[list[int]]:
    bus.bus.outbound.wake()
    await bus.settled()
    return [[line["n"] for line in json.loads(body)] for body in bus.targets["erp"].bodies]


async def repair(bus: Harness, number: int | str) -> None:
    first, *_ = await held_items.found(bus.bus.store, "quarantine")
    await held_items.edit(bus.bus.store, first.id, json.dumps({"n": number}).encode(), ACTION)
    await held_items.release(bus.bus.store, "quarantine", Selection(ids=(first.id,)), ACTION)


async def assert_nothing_is_left(bus: Harness) -> None:
    assert await held_items.found(bus.bus.store, "quarantine") == []
    assert await bus.bus.store.query(read_open_groups) == []
    assert (await bus.bus.store.query(check_accounting_now)).balanced


@pytest.mark.parametrize(
    ("lines", "repairs", "expected"),
    [
        ([1, 0, 3], [], [1, 3]),
        ([], [], []),
        ([1, "x", 0, "x", 3], ["y", 2, 2], [1, 2, 2, 3]),
        (["x", "x"], [2, 2], [2, 2]),
        ([1, "x"], [0], [1]),
    ],
)
@pytest.mark.soak(ci_step=4)
async def test_an_order_is_sent_once_after_its_last_repair(
    lines: list[int | str], repairs: list[int | str], expected: list[int]
) -> None:
    async with open_harness(CONFIG) as bus:
        await bus.send("r", order(*lines))
        for number in repairs:
            assert await sent(bus) == []
            await bus.advance(4000)
            await repair(bus, number)
        assert await sent(bus) == [expected]
        await assert_nothing_is_left(bus)


@pytest.mark.parametrize(("action", "expected"), [("release", [[1, 3]]), ("discard", [])])
async def test_an_operator_decides_on_an_order_whose_line_was_discarded(action: str, expected: list[list[int]]) -> None:
    async with open_harness(CONFIG) as bus:
        await bus.send("r", order(1, "x", 3))
        await bus.settled()
        await held_items.discard(bus.bus.store, "quarantine", Selection(), ACTION)
        await bus.settled()
        [rest] = await held_items.found(bus.bus.store, "quarantine")
        assert "are missing" in rest.reason
        await getattr(held_items, action)(bus.bus.store, "quarantine", Selection(), ACTION)
        assert await sent(bus) == expected
        await assert_nothing_is_left(bus)


async def test_a_waiting_caller_learns_at_once_that_the_order_is_held() -> None:
    async with open_harness(CONFIG.replace('/r" }', '/r", reply = "from:erp" }')) as bus:
        reply = (await asyncio.wait_for(bus.send("r", order(1, "x")), 30)).reply
        assert reply is not None
        assert (reply.status, json.loads(reply.body)["state"]) == (502, "quarantined")
        await bus.advance(600)
        await repair(bus, 2)
        assert await sent(bus) == [[1, 2]]
        await assert_nothing_is_left(bus)


async def test_a_held_order_keeps_its_turn() -> None:
    async with open_harness(CONFIG + 'order_by = "{header.shop}"') as bus:
        bus.targets["erp"].answer("down")
        for body in (order(1, "x"), order(3)):
            await bus.send("r", body, headers={"shop": "a"})
        assert await sent(bus) == []
        await repair(bus, 2)
        await sent(bus)
        await bus.advance(600)
        assert await sent(bus) == [[1, 2], [3]]


async def test_a_line_that_is_discarded_while_the_parts_are_counted_ends_the_wait(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with open_harness(CONFIG) as bus:
        store, read = bus.bus.store, bus.bus.store.read

        async def read_then_discard(query: Any, *arguments: Any) -> Any:
            found = await read(query, *arguments)
            if query is count_parts and found.awaited:
                await held_items.discard(store, "quarantine", Selection(), ACTION)
            return found

        monkeypatch.setattr(store, "read", read_then_discard)
        await bus.send("r", order(1, "x"))
        assert await sent(bus) == []
        assert ["are missing" in item.reason for item in await held_items.found(store, "quarantine")] == [True]


async def test_a_line_joins_its_order_after_a_step_was_added_for_it() -> None:
    mend = """{ set = { "body.n" = "2" }, if = 'string(body.n) == "x"' }, { keep"""
    async with open_harness(CONFIG) as bus:
        await bus.send("r", order(1, "x", 3))
        assert await sent(bus) == []
        await bus.apply_config(CONFIG.replace("{ keep", mend))
        await held_items.release(bus.bus.store, "quarantine", Selection(), ACTION)
        assert await sent(bus) == [[1, 2, 3]]
        await assert_nothing_is_left(bus)


def with_steps(steps: str) -> str:
    return CONFIG.partition("do = [")[0] + f'do = [{{ read = "json" }}, {steps}]\nto = ["erp"]\n'


@pytest.mark.parametrize(
    ("until", "more", "is_held"),
    [
        ('count = "{body.of}"', "", True),
        ('when = "body.n == 3"', "", True),
        ('count = "{body.of}", when = "body.n == 2"', "", True),
        ('count = "3"', ", whole = true", True),
        ('count = "{body.of}"', ", whole = false", False),
        ('count = "{body.of - 1}"', "", False),
        ('when = "body.n == 2"', "", False),
        ('count = "3", when = "body.n == 3"', "", False),
    ],
)
@pytest.mark.soak(ci_step=3)
async def test_a_group_that_misses_its_last_message_is_held_until_its_release(until: str, more: str, is_held: bool):
    async with open_harness(with_steps(f'{{ gather = "all", until = {{ {until}, idle = "5s" }}{more} }}')) as bus:
        for number in (1, 2):
            await bus.send("r", json.dumps({"n": number, "of": 3}))
        await bus.settled()
        await bus.advance(6)
        assert await sent(bus) == ([] if is_held else [[1, 2]])
        await held_items.release(bus.bus.store, "quarantine", Selection(), ACTION)
        assert await sent(bus) == [[1, 2]]


async def test_parts_that_came_before_are_not_missing() -> None:
    async with open_harness(with_steps('{ split = "body", once = "{body.n}" }, { gather = "split" }')) as bus:
        for numbers in ((1, 2), (1, 2), (2, 3)):
            await bus.send("r", order(*numbers))
            await bus.settled()
        assert (await sent(bus), await held_items.found(bus.bus.store, "quarantine")) == ([[1, 2], [3]], [])


async def test_a_route_that_reads_the_failed_parts_decides_itself() -> None:
    text = CONFIG.replace('"split" },', '"split" }, { keep = "size(source.gathered.failed) < 2", reason = "bad" },')
    async with open_harness(text) as bus:
        await bus.send("r", order(1, "x"))
        assert await sent(bus) == [[1]]
