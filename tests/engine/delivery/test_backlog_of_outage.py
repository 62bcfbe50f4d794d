"""A large backlog for a target that is down costs few attempts, and each delivery still ends on time."""

from pathlib import Path

import pytest

from esb import Delivery
from esb.admin.messages.waiting_reasons import explain_delivery
from esb.config.loader import load
from esb.engine.store.journeys import read_journey
from esb.engine.store.outbox import lifecycle
from esb.plugin.registry import load_plugins
from esb.plugin.sources import Accepted, Incoming
from esb.testing.harness import Double, Harness, open_config_harness, open_harness, write_config

BACKLOG = 120
FEW = 40
"""More than the attempts that open the circuit, together with those that are under way then."""


@pytest.fixture(autouse=True)
def small_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("esb.engine.delivery.outage.UNREACHABLE_AFTER_FAILURES", 10)


def config_text(target: str = "", retry: str = "", route: str = "") -> str:
    return f"""
esb = 2
[defaults]
owner = "tests@example.org"
[retry.patient]
transient = {{ {retry} jitter = "0%" }}
[target.erp]
memory = "erp"
{target}
[route.r]
from = {{ memory = "in" }}
to = ["erp"]
{route}
[route.asks]
from = {{ memory = "asks", reply = "from:erp" }}
to = ["erp"]
"""


async def fill(bus: Harness, count: int = BACKLOG, body: bytes = b"{}") -> Accepted:
    *_, last = await bus.bus.inbound.acceptor_for_bus("r", "r").many([Incoming(body=body)] * count)
    await bus.settled()
    assert isinstance(last, Accepted)
    return last


def refuse_tenants(bus: Harness, down: set[bytes], answer: str = "503") -> Double:
    bus.targets["erp"].answer(*[lambda delivery: answer if delivery.content in down else "ok"] * 2000)
    return bus.targets["erp"]


async def count_states(bus: Harness) -> dict[str, int]:
    return await bus.bus.store.query(lambda db: dict(db.execute("SELECT state, count(*) FROM delivery GROUP BY 1")))


@pytest.mark.slow
async def test_the_work_for_a_backlog_is_one_write_each_and_all_arrive_after_the_outage(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    writes, settle = [], lifecycle.settle
    monkeypatch.setattr(lifecycle, "settle", lambda *given: writes.append(1) or settle(*given))
    async with open_harness(config_text(retry='cap = "20s",')) as bus:
        erp = bus.targets["erp"]
        erp.answer("down for 60s")
        await fill(bus)
        attempts = len(erp.received)
        assert attempts < FEW
        await fill(bus, 2 * BACKLOG)
        assert (len(erp.received), len(writes)) == (attempts, 3 * BACKLOG)
        await bus.advance(59)
        assert len(writes) < 3 * BACKLOG + 2 * FEW
        await bus.advance(15)
        assert len(erp.taken) == 3 * BACKLOG


@pytest.mark.slow
async def test_a_failure_that_a_message_can_cause_lets_each_delivery_have_its_attempt() -> None:
    def choosy(delivery: Delivery) -> str:
        return "500" if delivery.content == b"bad" else "ok"

    async with open_harness(config_text()) as bus:
        erp = bus.targets["erp"]
        erp.answer("down for 1s", *[choosy] * 1000)
        await fill(bus, body=b"bad")
        await fill(bus, 5, b"good")
        await bus.advance(6)
        assert len(erp.taken) == 5


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "state"),
    [
        (config_text(retry='max_age = "30s",'), "dead"),
        (config_text(retry="attempts = 2,"), "dead"),
        (config_text(route='expires = "30s"'), "expired"),
    ],
    ids=["max_age", "attempts", "expires"],
)
async def test_a_deferred_delivery_ends_on_time(text: str, state: str) -> None:
    async with open_harness(text) as bus:
        bus.targets["erp"].answer("down for 1h")
        await fill(bus, 60)
        await bus.advance(65)
        assert await count_states(bus) == {state: 60}


@pytest.mark.slow
async def test_a_deferred_delivery_that_grows_too_old_parks_its_key() -> None:
    target = 'when_stuck = "park-key"\norder_by = "{header.key}"'
    async with open_harness(config_text(target, 'max_age = "30s",')) as bus:
        bus.targets["erp"].answer("down for 1h")
        await bus.bus.inbound.acceptor_for_bus("r", "r").many(
            [Incoming(body=b"{}", headers={"key": str(number % 40)}) for number in range(80)]
        )
        await bus.advance(65)
        assert await count_states(bus) == {"dead": 40, "parked": 40}


@pytest.mark.slow
async def test_a_delivery_whose_sender_waits_is_tried_at_once_and_ends_the_outage() -> None:
    async with open_harness(config_text()) as bus:
        erp = bus.targets["erp"]
        erp.answer("down for 0.5s")
        await fill(bus)
        await bus.advance(0.6)
        await bus.send("asks", "{}")
        await bus.advance(2)
        assert len(erp.taken) == BACKLOG + 1


@pytest.mark.slow
async def test_a_deferred_delivery_says_why_it_waits_and_arrives_after_a_restart(tmp_path: Path) -> None:
    registry = load_plugins()
    config = load(write_config(tmp_path, config_text(), {}), registry)
    async with open_config_harness(config, registry, tmp_path) as bus:
        bus.targets["erp"].answer("down for 1s")
        last = await fill(bus)
        [row] = (await bus.bus.store.query(read_journey, last.id)).deliveries
        assert "circuit open" in explain_delivery(row, None, None, None, bus.clock.now()).why
        await bus.advance(1)
    async with open_config_harness(config, registry, tmp_path, clock=bus.clock, doubles=bus.targets) as bus:
        await bus.advance(12)
        assert len(bus.targets["erp"].taken) == BACKLOG


@pytest.mark.slow
@pytest.mark.parametrize(
    ("target", "answer"),
    [
        ('memory = "erp"', "503"),
        ('http = "POST https://erp.example.org/{string(raw)}"', "429"),
        ('http = "POST https://shop-{string(raw)}.example.org/"\nhosts = ["*.example.org"]', "down"),
    ],
    ids=["body", "path", "host"],
)
async def test_the_outage_of_one_tenant_does_not_delay_another(target: str, answer: str, tmp_path: Path) -> None:
    registry = load_plugins()
    config = load(write_config(tmp_path, config_text().replace('memory = "erp"', target), {}), registry)
    async with open_config_harness(config, registry, tmp_path) as bus:
        erp = refuse_tenants(bus, {b"north"}, answer)
        await fill(bus, FEW, b"north")
        await fill(bus, 3, b"south")
        assert len(erp.taken) == 3
        await fill(bus, FEW, b"north")
    async with open_config_harness(config, registry, tmp_path, clock=bus.clock, doubles=bus.targets) as bus:
        await fill(bus, FEW, b"north")
        await fill(bus, 3, b"south")
        assert len(erp.taken) == 6


@pytest.mark.slow
@pytest.mark.parametrize("others", [0, 1])
async def test_the_backlog_of_one_tenant_has_few_retries_and_arrives_after_its_outage(others: int) -> None:
    async with open_harness(config_text(retry='cap = "2s",')) as bus:
        erp = refuse_tenants(bus, down := {b"north"})
        await fill(bus, body=b"north")
        if others:
            await fill(bus, others, b"south")
        await bus.advance(5)
        attempts = len(erp.received)
        await bus.advance(10)
        assert len(erp.received) - attempts < FEW
        down.clear()
        await bus.advance(4)
        assert len(erp.taken) == BACKLOG + others


@pytest.mark.slow
@pytest.mark.parametrize("behind", [0, 30])
async def test_the_probes_find_a_tenant_that_works_again_in_the_backlog_of_another(behind: int) -> None:
    async with open_harness(config_text()) as bus:
        erp = refuse_tenants(bus, down := {b"north", b"south"})
        await fill(bus, FEW, b"north")
        await fill(bus, 30, b"south")
        if behind:
            await fill(bus, behind, b"north")
        down.remove(b"south")
        await bus.advance(10)
        assert len(erp.taken) == 30


@pytest.mark.slow
@pytest.mark.parametrize("target", ['order_by = "{header.key}"', 'batch = { count = 2, wait = "1s" }'])
async def test_lines_and_batches_arrive_after_the_outage_without_a_new_message(target: str) -> None:
    async with open_harness(config_text(target, 'cap = "20s",').partition("[route.asks]")[0]) as bus:
        bus.targets["erp"].answer("down for 5s")
        await bus.bus.inbound.acceptor_for_bus("r", "r").many(
            [Incoming(body=b"{}", headers={"key": str(number % 60)}) for number in range(BACKLOG)]
        )
        await bus.advance(25)
        assert await count_states(bus) == {"delivered": BACKLOG}
