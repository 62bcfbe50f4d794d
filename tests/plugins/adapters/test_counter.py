"""The target `counter` gives any route the numbers of a sequence."""

import json

import pytest
from support import held_items
from support.interchanges import HEAD, ship

from esb.admin.store.dead_letter_queries import Selection
from esb.dry_run.impact import impact_on
from esb.engine.store.journal_chain import OperatorAction
from esb.features.counters import numbers
from esb.testing.harness import Harness, open_harness

ENRICH = '{ enrich = "number", with = "{body.company}", into = "body.number" }'


def invoices(counter: str = "", steps: str = ENRICH) -> str:
    return f"""{HEAD}
[target.number]
counter = "invoices/{{body}}"
order_by = "all"
{counter}
[target.erp]
memory = "erp"
order_by = "all"
[route.out]
from = {{ memory = "out" }}
do = [{{ read = "json" }}, {steps}, {{ write = "json" }}]
to = ["erp"]
"""


def given(bus: Harness) -> list[tuple[str, int]]:
    return [(item["company"], item["number"]) for item in map(json.loads, bus.targets["erp"].bodies)]


@pytest.mark.slow
async def test_each_name_counts_from_1_and_the_messages_keep_their_order() -> None:
    async with open_harness(invoices()) as bus:
        await ship(bus, *[json.dumps({"company": name}) for name in "ab" * 10])
        assert given(bus) == [(name, number) for number in range(1, 11) for name in "ab"]


async def test_equal_parts_of_a_split_get_different_numbers() -> None:
    async with open_harness(invoices(steps=f'{{ split = "body.all" }}, {ENRICH}')) as bus:
        await ship(bus, json.dumps({"all": [{"company": "a"}] * 3}))
        assert given(bus) == [("a", 1), ("a", 2), ("a", 3)]


async def test_requests_with_the_same_per_share_a_number() -> None:
    async with open_harness(invoices('per = "{body}"').replace("invoices/{body}", "orders")) as bus:
        await ship(bus, *[json.dumps({"company": name}) for name in "aba"])
        assert given(bus) == [("a", 1), ("b", 2), ("a", 1)]


@pytest.mark.slow
async def test_a_message_that_is_released_from_quarantine_keeps_its_number() -> None:
    async with open_harness(invoices(steps=ENRICH + ', { set = { "body.x" = "body.missing" } }')) as bus:
        await ship(bus, '{"company": "a"}')
        await bus.apply_config(invoices(steps='{ set = { "body.x" = "1" } }, ' + ENRICH))
        await held_items.release(bus.bus.store, "quarantine", Selection(), OperatorAction(what="release"))
        bus.bus.outbound.wake()
        await bus.settled()
        assert given(bus) == [("a", 1)]


async def test_msh_13_of_hl7_is_counted() -> None:
    text = invoices(steps='{ enrich = "number", with = "{body.MSH.5}", into = "body.MSH.13" }').replace(
        '"json"', '"hl7"'
    )
    async with open_harness(text) as bus:
        await ship(bus, *["MSH|^~\\&|A|B|LAB|D|20260301||ADT^A01|7|P|2.5\rPID|1\r"] * 2)
        assert [body.split(b"\r")[0].split(b"|")[12] for body in bus.targets["erp"].bodies] == [b"1", b"2"]


SPLIT = f'{{ split = "body.all" }}, {ENRICH}'


@pytest.mark.slow
@pytest.mark.parametrize("steps", [SPLIT, SPLIT + ', { gather = "split" }'], ids=["parts", "gathered"])
async def test_a_plan_uses_the_numbers_that_parts_have_got(steps: str) -> None:
    async with open_harness(invoices(steps=steps)) as bus:
        await ship(bus, json.dumps({"all": [{"company": "a"}] * 2}))
        running = (bus.bus.config, bus.bus.registry)
        impact = await impact_on([bus.bus.store.folder], 10, running, running, frozenset({"out"}))
        assert (impact.same, impact.unknown, impact.groups) == (1, 0, [])
        assert [item.last for item in await bus.bus.store.query(numbers.read_counters)] == [2]


async def test_a_name_that_cannot_be_shown_is_refused() -> None:
    async with open_harness(invoices()) as bus:
        await ship(bus, json.dumps({"company": "x" * 200}))
        (letter, *_) = await held_items.found(bus.bus.store, "quarantine")
        assert "1 to 200 printable characters" in letter.reason
