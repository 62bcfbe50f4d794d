"""A large backlog for a target that is down costs few attempts, and each delivery still ends on time."""

from __future__ import annotations

from pathlib import Path

import pytest

from esb import Delivery
from esb.admin.messages.waiting_reasons import explain_delivery
from esb.config.loader import load
from esb.engine.store.journeys import read_journey
from esb.engine.store.outbox import lifecycle
from esb.plugin.registry import load_plugins
from esb.plugin.sources import Accepted, Incoming
from esb.testing.harness import Harness, open_config_harness, open_harness, write_config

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


async def count_states(bus: Harness) -> dict[str, int]:
    return await bus.bus.store.query(lambda db: dict(db.execute("SELECT state, count(*) FROM delivery GROUP BY 1")))


@pytest.mark.slow
@pytest.mark.parametrize("answer", ["down", "503"])
async def test_the_work_for_a_backlog_is_one_write_each_and_all_arrive_after_the_outage(
    answer: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    writes, settle = [], lifecycle.settle
    monkeypatch.setattr(lifecycle, "settle", lambda *given: writes.append(1) or settle(*given))
    async with open_harness(config_text(retry='cap = "20s",')) as bus:
        erp = bus.targets["erp"]
        erp.answer(f"{answer} for 60s")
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
async def test_a_message_behind_many_that_get_503_has_its_attempt_in_time(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("esb.engine.delivery.outage.MAX_UNTRIED_S", 20.0)
    async with open_harness(config_text()) as bus:
        erp = bus.targets["erp"]
        erp.answer(*[lambda delivery: "503" if delivery.content == b"busy" else "ok"] * 1000)
        await fill(bus, body=b"busy")
        await fill(bus, 1, b"other")
        await bus.advance(21)
        assert len(erp.taken) == 1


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
