"""A flood of one partner, or for one host, does not delay the others at the target that they share."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager

import pytest
from support.waiting import until

from esb.engine.delivery.prefetch_window import MAX_ROWS
from esb.engine.delivery.queue_shares import interleave
from esb.engine.store.encryption.sealing import run_sealed
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.sqlite.selects import select_value
from esb.plugin.sources import Incoming
from esb.testing.harness import Harness, open_harness

pytestmark = pytest.mark.slow

FLOOD = MAX_ROWS + 200
ROWS = {"lookups/partners.csv": "name,template\nacme,plain\nbolt,plain\n"}
HEAD = 'esb = 2\ndefaults = { owner = "it", safe_to_repeat = true }\n'
ERP = '[target.erp]\nconcurrency = 1\npaused = "away"\n'
PARTNERS = """lookup.partners = { csv = "partners.csv", key = "name", templates = ["plain"] }
template.plain.route = { from = { memory = "${name}" }, to = ["erp"] }
"""
ROUTES = """route.acme = { from = { memory = "acme" }, to = ["erp"] }
route.bolt = { from = { memory = "bolt" }, to = ["erp"] }
"""
BEHIND_SPLIT = (
    PARTNERS.replace('["erp"]', '["route:orders"]')
    + """[route.orders]
from = { route = true }
do = [{ read = "json" }, { split = "body" }, { write = "json" }]
to = ["erp"]
"""
)
MEMORY = 'memory = "erp"\n'
BY_HOST = """http = "POST https://{string(raw).substring(2, 6)}.example.org/"\nhosts = ["*.example.org"]\n"""
SHARED = {
    "rows": HEAD + PARTNERS + ERP + MEMORY,
    "rows with a key for each message": HEAD + PARTNERS + ERP + MEMORY + 'order_by = "{message.id}"',
    "hosts": HEAD + ROUTES + ERP + BY_HOST,
    "hosts, encrypted": f'{HEAD}bus.encrypt = "secret:key"\nsecrets.key = "file:key"\n{ROUTES}{ERP}{BY_HOST}',
}


def documents(partner: str, count: int) -> list[bytes]:
    return [f'"{partner} {number}"'.encode() for number in range(count)]


async def send(bus: Harness, partner: str, count: int) -> None:
    acceptor = bus.bus.inbound.acceptor_for_bus(partner, partner)
    await acceptor.many([Incoming(body=b"[%s]" % body) for body in documents(partner, count)])
    await bus.settled()


async def deliver_slowly(bus: Harness, count: int) -> list[bytes]:
    """Lets the target take so many deliveries, one in each second, and then all others. Returns the first ones."""
    erp = bus.targets["erp"]
    permits = asyncio.Semaphore(0)
    erp.on_delivered = permits.acquire
    await bus.bus.pauses.resume("target", "erp")
    for number in range(1, count + 1):
        await until(lambda number=number: len(erp.received) == number and not bus.bus.store.is_reading)
        bus.clock.advance(1)
        permits.release()
        await until(lambda number=number: len(erp.received) > number and bus.bus.store.is_idle)
        await until(lambda: not bus.bus.store.is_reading)
    erp.on_delivered = None
    permits.release()
    await bus.settled()
    return erp.bodies[:count]


def of(partner: str, bodies: Sequence[bytes]) -> list[bytes]:
    return [body.strip(b"[]\n") for body in bodies if partner.encode() in body]


@asynccontextmanager
async def flooded(text: str, flood: int, others: int) -> AsyncIterator[Harness]:
    async with open_harness(text, files={**ROWS, "key": "6b" * 32}) as bus:
        await send(bus, "acme", flood)
        await send(bus, "bolt", others)
        yield bus


@pytest.mark.parametrize("name", SHARED)
async def test_another_partner_passes_a_flood_and_each_keeps_its_order(name: str) -> None:
    async with flooded(SHARED[name], FLOOD, others=2) as bus:
        assert len(of("bolt", await deliver_slowly(bus, 12))) == 2
        assert of("acme", bus.targets["erp"].bodies) == documents("acme", FLOOD)
        assert of("bolt", bus.targets["erp"].bodies) == documents("bolt", 2)


async def test_another_partner_passes_a_flood_of_rows_behind_a_split() -> None:
    """Without an ordered target a route splits several messages at once, so their rows may swap places (R14)."""
    async with flooded(HEAD + BEHIND_SPLIT + ERP + MEMORY, 50, others=2) as bus:
        assert len(of("bolt", await deliver_slowly(bus, 12))) == 2
        assert sorted(of("acme", bus.targets["erp"].bodies)) == sorted(documents("acme", 50))
        assert sorted(of("bolt", bus.targets["erp"].bodies)) == documents("bolt", 2)


async def test_a_row_that_cannot_be_decrypted_does_not_end_the_turns() -> None:
    def damage(transaction: Transaction) -> None:
        params = select_value(transaction.db, "SELECT hex(params) FROM delivery WHERE id = 40")
        run_sealed(transaction.db, "UPDATE delivery SET params = ? WHERE id = 40", (bytes.fromhex(params)[:-1],))

    async with flooded(SHARED["hosts, encrypted"], 50, others=2) as bus:
        await bus.bus.store.write(damage)
        assert len(of("bolt", await deliver_slowly(bus, 12))) == 2


async def test_two_floods_both_go_on() -> None:
    async with flooded(SHARED["rows"], FLOOD, others=100) as bus:
        first = await deliver_slowly(bus, 30)
    assert min(len(of("acme", first)), len(of("bolt", first))) >= 8


@pytest.mark.parametrize(
    "text", [SHARED["rows"] + 'order_by = "all"', HEAD + ROUTES + ERP + MEMORY], ids=["one order", "no partners"]
)
async def test_other_targets_send_in_the_order_of_arrival(text: str) -> None:
    async with open_harness(text, files=ROWS) as bus:
        await send(bus, "acme", 20)
        await send(bus, "bolt", 2)
        await deliver_slowly(bus, 12)
        assert of("bolt", bus.targets["erp"].bodies[20:]) == documents("bolt", 2)


def test_a_round_has_the_first_rows_of_each_queue_once() -> None:
    assert interleave([[7], [1, 2, 3], [1, 2, 7]], 2) == [7, 1, 2]
