"""The condition `when` of `gather` sees all messages of its group as `group`."""

import asyncio
import json
from typing import Any

import pytest
from support.message_outcomes import balanced, fate

from esb.engine.staged import earlier_items
from esb.testing.harness import Harness, open_harness

CONFIG = """esb = 2
[defaults]
owner = "tests@example.org"
[target.x]
memory = "x"
[route.r]
from = { memory = "r" }
do = [{ read = "json" }, { gather = "{body.no}", until = { when = 'WHEN', max_age = "1h" }MORE }]
to = ["x"]
"""
BOTH = 'group.exists(m, m.kind == "order") && group.exists(m, m.kind == "payment")'


def config_text(when: str = BOTH, more: str = "") -> str:
    return CONFIG.replace("WHEN", when).replace("MORE", more)


async def send(bus: Harness, *names: str) -> list[str]:
    """Sends messages such as "a order" together, so that they share a batch."""
    texts = [json.dumps(dict(zip(("no", "kind"), name.split(), strict=True))) for name in names]
    sent = await asyncio.gather(*(bus.send("r", text) for text in texts))
    await bus.settled()
    return [item.id for item in sent]


def groups(bus: Harness) -> list[list[Any]]:
    return [[f"{item['no']} {item['kind']}" for item in json.loads(body)] for body in bus.targets["x"].bodies]


async def held_reasons(bus: Harness) -> list[str]:
    query = "SELECT uid FROM message WHERE state = 'quarantined'"
    rows = await bus.bus.store.query(lambda db: db.execute(query).fetchall())
    return [(await fate(bus, uid))[1] for (uid,) in rows]


@pytest.mark.parametrize("bytes_together", [0, 10**6])
async def test_a_group_ends_when_it_has_each_kind_in_any_order(
    bytes_together: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(earlier_items, "MAX_BYTES_TOGETHER", bytes_together)
    async with open_harness(config_text()) as bus:
        await send(bus, "a order", "a order", "b payment")
        assert groups(bus) == []
        await send(bus, "a note", "a payment", "a payment", "b order", "c order", "c payment")
        assert sorted(groups(bus)) == [
            ["a order", "a order", "a note", "a payment"],
            ["b payment", "b order"],
            ["c order", "c payment"],
        ]
        await bus.advance(3600)
        assert ["without its last message" in reason for reason in await held_reasons(bus)] == [True]
        assert await balanced(bus)


async def test_the_next_group_does_not_see_the_messages_of_an_ended_one() -> None:
    async with open_harness(config_text(more=', late = "drop", late_for = "1m"')) as bus:
        await send(bus, "a order", "a payment", "a order")
        await bus.advance(61)
        await send(bus, "a payment")
        assert groups(bus) == [["a order", "a payment"]]


@pytest.mark.parametrize("more", ["", ', max_size = "30B"'])
@pytest.mark.parametrize("is_stored", [False, True])
async def test_a_group_that_is_too_large_for_its_condition_is_held(
    more: str, is_stored: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(earlier_items, "MAX_ITEMS", 1000 if more else 2)
    async with open_harness(config_text(more=more)) as bus:
        for names in (["a order"] * 2, ["a order"]) if is_stored else (["a order"] * 3,):
            await send(bus, *names)
        assert groups(bus) == []
        assert ["at most 1,000 messages" in reason for reason in await held_reasons(bus)] == [True]


async def test_a_condition_on_the_last_message_has_no_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(earlier_items, "MAX_ITEMS", 1)
    async with open_harness(config_text('body.kind == "payment"')) as bus:
        await send(bus, "a order", "a order", "a payment")
        assert groups(bus) == [["a order", "a order", "a payment"]]
