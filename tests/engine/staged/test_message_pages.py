"""A flood of one partner does not delay the others at a split that they share."""

import asyncio

import pytest
from support.waiting import until

from esb.engine.delivery.queue_shares import ROUND_S
from esb.engine.staged.message_pages import PAGE_MESSAGES
from esb.engine.staged.splitter import Splitter
from esb.plugin.sources import Incoming
from esb.testing.harness import open_harness

pytestmark = pytest.mark.slow

FLOOD = 150
ROWS = {"lookups/partners.csv": "name,template\nacme,plain\nbolt,plain\n"}
HEAD = """esb = 2
defaults = { owner = "it", safe_to_repeat = true }
lookup.partners = { csv = "partners.csv", key = "name", templates = ["plain"] }
"""
STEPS = 'do = [{ read = "json" }, { split = "body" }, { write = "json" }]'
SHARED_SPLIT = f"""{HEAD}template.plain.route = {{ from = {{ memory = "${{name}}" }}, to = ["route:orders"] }}
route.orders = {{ from = {{ route = true }}, {STEPS}, to = ["erp"] }}
target.erp.memory = "erp"
"""
OWN_SPLITS = f"""{HEAD}template.plain.route = {{ from = {{ memory = "${{name}}" }}, {STEPS}, to = ["erp"] }}
target.erp.memory = "erp"
"""
ONE_ORDER = 'target.erp.order_by = "all"'
SENT = [*(b'"acme %d"' % number for number in range(FLOOD)), b'"bolt"']


async def deliver_behind_flood(text: str) -> list[bytes]:
    """Sends a flood of one partner and then one document of another, and returns what the target has received."""
    async with open_harness(text, files=ROWS) as bus:

        async def pass_time() -> None:
            bus.clock.advance(ROUND_S)

        bus.targets["erp"].on_delivered = pass_time
        for partner, bodies in (("acme", SENT[:-1]), ("bolt", SENT[-1:])):
            acceptor = bus.bus.inbound.acceptor_for_bus(partner, partner)
            await acceptor.many([Incoming(body=b"[%s]" % body) for body in bodies])
        await bus.settled()
        return [body.strip() for body in bus.targets["erp"].bodies]


@pytest.mark.parametrize("text", [SHARED_SPLIT, OWN_SPLITS + ONE_ORDER], ids=["shared split", "own splits"])
async def test_another_partner_passes_a_flood_that_waits_for_its_split(text: str) -> None:
    received = await deliver_behind_flood(text)
    assert sorted(received) == sorted(SENT)
    assert received.index(b'"bolt"') < 5 * PAGE_MESSAGES


async def test_a_shared_route_with_an_ordered_target_splits_in_the_order_of_arrival() -> None:
    assert await deliver_behind_flood(SHARED_SPLIT + ONE_ORDER) == SENT


async def test_the_longest_queue_gets_a_turn_at_a_slow_split(monkeypatch: pytest.MonkeyPatch) -> None:
    permits = asyncio.Semaphore(0)
    begun = []
    split = Splitter._continue

    async def split_slowly(splitter, row) -> None:
        begun.append(row.row)
        await permits.acquire()
        await split(splitter, row)

    monkeypatch.setattr(Splitter, "_continue", split_slowly)
    monkeypatch.setattr("esb.engine.staged.splitter.MAX_CONCURRENT", 1)
    monkeypatch.setattr("esb.engine.staged.splitter.ORDER_WAIT_S", 0)
    async with open_harness(SHARED_SPLIT, files=ROWS) as bus:
        for partner, count in (("bolt", 6), ("acme", 12)):
            acceptor = bus.bus.inbound.acceptor_for_bus(partner, partner)
            await acceptor.many([Incoming(body=b'["%s"]' % partner.encode())] * count)
        for count in range(1, 19):
            await until(lambda count=count: len(begun) == count and not bus.bus.store.is_reading)
            bus.clock.advance(1)
            permits.release()
        await bus.settled()
        assert b'"acme"' in [body.strip() for body in bus.targets["erp"].bodies[:4]]
