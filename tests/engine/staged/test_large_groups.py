"""A group that is too large is quarantined whole, and never stops the bus (R21)."""

import json
from typing import Any

import pytest
from esb_plugins.steps.gather import Gather
from support import held_items

from esb.admin.store.dead_letter_queries import Selection
from esb.engine.staged import large_groups
from esb.engine.store.journal_chain import OperatorAction
from esb.engine.store.outbox.accounting import check_accounting_now
from esb.testing.harness import Harness, open_harness

ITEMS = [{f"k{number}": "x" * 30_000} for number in range(5)]
IDLE = 'until = { idle = "10s" }'


def config(options: str) -> str:
    return f"""
esb = 2
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
[route.lines]
from = {{ memory = "lines" }}
do = [{{ read = "json" }}, {{ gather = "all", {options} }}]
to = ["erp"]
"""


async def gather(bus: Harness) -> None:
    for item in ITEMS:
        await bus.send("lines", json.dumps(item))
    await bus.advance(11)


async def release(bus: Harness, reason: str) -> list[Any]:
    [letter] = await held_items.found(bus.bus.store, "quarantine")
    assert reason in letter.reason
    await held_items.release(bus.bus.store, "quarantine", Selection(), OperatorAction(what="test"))
    bus.bus.outbound.wake()
    await bus.settled()
    assert (await bus.bus.store.query(check_accounting_now)).balanced
    return [json.loads(body) for body in bus.targets["erp"].bodies]


@pytest.mark.parametrize("until", [IDLE, 'until = { count = "5" }'])
@pytest.mark.parametrize("into", ["list", "merge"])
@pytest.mark.slow
async def test_a_group_over_max_size_is_sent_whole_with_a_higher_limit(
    until: str, into: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(large_groups, "LARGE_BYTES", 40_000)
    async with open_harness(config(f'{until}, into = "{into}", max_size = "100kB"')) as bus:
        await gather(bus)
        assert await release(bus, "max_size") == []
        await bus.apply_config(config(f'{until}, into = "{into}"'))
        merged = {name: value for item in ITEMS for name, value in item.items()}
        assert await release(bus, "max_size") == [ITEMS if into == "list" else merged]


async def test_a_group_of_which_only_the_last_message_is_used_has_no_limit() -> None:
    async with open_harness(config(f'{IDLE}, into = "last", max_size = "100kB"')) as bus:
        await gather(bus)
        assert [json.loads(body) for body in bus.targets["erp"].bodies] == ITEMS[-1:]


async def test_a_group_that_has_ended_the_process_twice_is_quarantined(monkeypatch: pytest.MonkeyPatch) -> None:
    async with open_harness(config(IDLE)) as bus:
        monkeypatch.setattr(bus.bus.store.crashes, "count", lambda kind, key: 2 * str(key).startswith("group:"))
        await gather(bus)
        assert await release(bus, "died 2 times") == [ITEMS]


async def test_a_group_that_fills_the_memory_is_quarantined(monkeypatch: pytest.MonkeyPatch) -> None:
    def fill_memory(*arguments: Any) -> None:
        raise MemoryError

    async with open_harness(config(IDLE)) as bus:
        with monkeypatch.context() as patch:
            patch.setattr(Gather, "body", fill_memory)
            await gather(bus)
        assert await release(bus, "memory was full") == [ITEMS]
