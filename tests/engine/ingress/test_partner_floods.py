"""What the flood of one partner does to the others at a target that they share."""

from contextlib import AbstractAsyncContextManager, suppress

import aiohttp
import pytest
from support.ports import free_port
from support.waiting import connect_when_open

from esb import Busy
from esb.testing.harness import Harness, open_harness

LIMIT = 4
SHARE = 3
BACKLOG = f"backlog.rows = {LIMIT}"
SPLIT = """{ split = "body" }, { keep = 'body != "997"', reason = "an acknowledgement" },"""
ROWS = {"lookups/partners.csv": "name,template\nacme,plain\nbolt,plain\n"}


@pytest.fixture(autouse=True)
def _small_share(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("esb.engine.store.backlog.PARTNER_SHARE", SHARE)


def partners(erp: str, *, steps: str = "", port: int = 0, top: str = "") -> AbstractAsyncContextManager[Harness]:
    source = 'http = "POST /${name}"' if port else 'memory = "${name}"'
    text = f"""esb = 2
defaults = {{ owner = "it", safe_to_repeat = true }}
bus.http = "127.0.0.1:{port or 8080}"
lookup.partners = {{ csv = "partners.csv", key = "name", templates = ["plain"] }}
{top}
[template.plain]
target.memory = "${{name}}"
route.from = {{ {source} }}
route.do = [{{ set = {{ "header.partner" = '"${{name}}"' }} }}]
route.to = ["${{name}}", "route:orders"]
[route.orders]
from = {{ route = true }}
do = [{{ read = "json" }}, {steps} {{ write = "json" }}]
to = ["erp"]
[target.erp]
memory = "erp"
paused = "away"
{erp}
"""
    return open_harness(text, files=ROWS, sources=bool(port))


async def flood(bus: Harness, partner: str, most: int = 30) -> int:
    """Sends until the partner is refused, and returns the number of accepted messages."""
    accepted = 0
    with suppress(Busy):
        while accepted < most:
            await bus.send(partner, f'["{partner}"]')
            await bus.settled()
            accepted += 1
    return accepted


async def drain(bus: Harness) -> None:
    await bus.bus.pauses.resume("target", "erp")
    await bus.advance(10)


@pytest.mark.parametrize("steps", ["", SPLIT], ids=["whole", "split"])
async def test_a_flood_is_refused_at_its_own_source(steps: str) -> None:
    async with partners(BACKLOG, steps=steps) as bus:
        assert await flood(bus, "acme") == LIMIT + SHARE
        assert await flood(bus, "bolt") == SHARE


async def test_a_partner_gets_a_new_share_when_the_target_has_had_room() -> None:
    async with partners(BACKLOG) as bus:
        await flood(bus, "acme")
        await drain(bus)
        await bus.bus.pauses.pause("target", "erp", "away")
        assert await flood(bus, "acme") == LIMIT + SHARE


async def test_the_shares_end_when_the_outbox_is_half_full() -> None:
    async with partners(BACKLOG, top="bus.outbox.rows = 16") as bus:
        assert await flood(bus, "acme") + await flood(bus, "bolt") == 8


async def test_a_partner_has_no_share_beyond_its_own_backlog() -> None:
    async with partners("") as bus:
        bus.bus.store.backlog.set_limit("acme", rows=LIMIT)
        await bus.bus.pauses.pause("target", "acme", "away")
        assert await flood(bus, "acme") == LIMIT


async def test_only_the_caller_with_the_flood_is_refused() -> None:
    port = free_port()
    async with partners(BACKLOG, port=port), aiohttp.ClientSession() as session:
        _, writer = await connect_when_open(port)
        writer.close()
        statuses = []
        for partner in ["acme"] * (LIMIT + SHARE + 1) + ["bolt"]:
            async with session.post(f"http://127.0.0.1:{port}/{partner}", data="1") as response:
                statuses.append(response.status)
        assert statuses == [202] * (LIMIT + SHARE) + [503, 202]


@pytest.mark.parametrize("steps", ["", SPLIT], ids=["whole", "split"])
@pytest.mark.soak(ci_step=2)
async def test_partners_take_turns_at_a_target_that_is_ordered_by_partner(steps: str) -> None:
    async with partners('order_by = "{header.partner}"\nconcurrency = 1', steps=steps) as bus:
        await flood(bus, "acme", most=10)
        await flood(bus, "bolt", most=2)
        await drain(bus)
        assert [b"bolt" in body for body in bus.targets["erp"].bodies[:4]].count(True) == 2
