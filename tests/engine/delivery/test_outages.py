"""After an outage deliveries do not wait for their retry times, and bad messages do not stop a target that works."""

import asyncio
from pathlib import Path

import pytest
from support.three_targets import state_of, with_three_targets
from support.waiting import until

from esb import Delivery
from esb.admin.control_bus import ControlBus
from esb.admin.monitoring.status import read_status
from esb.admin.store_access import writable_access
from esb.config.loader import load
from esb.engine.store.records import Settlement, SettlementResult
from esb.plugin.registry import load_plugins
from esb.testing.harness import Harness, open_config_harness, open_harness, write_config


def config_text(target: str = "", retry: str = "") -> str:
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
"""


async def failing(bus: Harness) -> str:
    status = await read_status(ControlBus(bus.bus.config, writable_access(bus.bus.store), bus.bus), {})
    return str(status["targets"][0]["failing"])


async def send(bus: Harness, count: int, body: str = "order") -> None:
    for _ in range(count):
        await bus.send("r", body)
    await bus.settled()


@pytest.mark.parametrize("answer", ["down", "500", "503", "timeout"])
@pytest.mark.slow
async def test_a_target_that_is_down_is_only_probed_and_gets_everything_when_it_is_back(answer: str) -> None:
    async with open_harness(config_text()) as bus:
        erp = bus.targets["erp"]
        erp.answer(f"{answer} for 144s")
        await send(bus, 30)
        await bus.advance(143)
        assert len(erp.received) < 60
        assert "circuit open" in await failing(bus)
        await bus.advance(13)
        assert len(erp.taken) == 30
        assert await failing(bus) == ""


@pytest.mark.slow
async def test_without_a_circuit_breaker_the_first_success_brings_the_others_paced() -> None:
    async with open_harness(config_text('open_after = "never"')) as bus:
        erp = bus.targets["erp"]
        erp.answer("down for 144s")
        await send(bus, 30)
        await bus.advance(144)
        assert len(erp.received) == 30 * 7
        await send(bus, 1)
        assert len(erp.taken) == 11
        await bus.advance(1)
        assert len(erp.taken) == 31


@pytest.mark.slow
async def test_bad_messages_hold_up_no_good_one_and_are_not_retried_at_each_success() -> None:
    def choosy(delivery: Delivery) -> str:
        return "500" if delivery.content == b"bad" else "ok"

    async with open_harness(config_text()) as bus:
        erp = bus.targets["erp"]
        erp.answer(*[choosy] * 1000)
        await send(bus, 12, "bad")
        for number in range(1, 21):
            await bus.advance(15)
            await send(bus, 1)
            assert len(erp.taken) == number
        assert len(erp.received) < 20 + 12 * 10


@pytest.mark.slow
async def test_the_time_that_a_target_asked_for_is_kept() -> None:
    async with open_harness(config_text()) as bus:
        erp = bus.targets["erp"]
        erp.answer("429 Retry-After=200", "down for 20s")
        await send(bus, 13)
        await bus.advance(199)
        assert len(erp.received) == 1
        await bus.advance(2 + 40)
        assert len(erp.taken) == 13


@pytest.mark.slow
@pytest.mark.parametrize("retry", ["attempts = 3,", 'max_age = "5s",'])
async def test_the_limits_of_a_retry_policy_keep_their_meaning(retry: str) -> None:
    async with open_harness(config_text(retry=retry)) as bus:
        bus.targets["erp"].answer("down for 1h")
        await send(bus, 12)
        assert await bus.run_until_done(7)
        assert len(bus.targets["erp"].received) == 36


@pytest.mark.slow
async def test_probes_go_on_after_a_restart(tmp_path: Path) -> None:
    registry = load_plugins()
    config = load(write_config(tmp_path, config_text(), {}), registry)
    async with open_config_harness(config, registry, tmp_path) as bus:
        bus.targets["erp"].answer("down for 20s")
        await send(bus, 12)
        await bus.advance(20)
    async with open_config_harness(config, registry, tmp_path, clock=bus.clock, doubles=bus.targets) as bus:
        await bus.advance(12)
        assert len(bus.targets["erp"].taken) == 12


async def test_three_refused_logins_of_one_message_pause_the_target_r17() -> None:
    async with open_harness(config_text(retry='cap = "2s",')) as bus:
        bus.targets["erp"].answer("401 for 1m")
        await send(bus, 1)
        await bus.advance(41)
        assert len(bus.targets["erp"].received) == 3
        assert bus.bus.services.healths["target.erp"].state == "down"


@pytest.mark.slow
async def test_a_message_that_is_refused_while_others_are_taken_pauses_nothing_r17() -> None:
    async with open_harness(config_text()) as bus:
        bus.targets["erp"].answer("401", "ok", "401 for 1h")
        await send(bus, 2)
        await bus.advance(100)
        assert bus.bus.outbound.lanes["erp"].flow.pause is None


@pytest.mark.slow
async def test_a_target_that_is_back_and_rejects_a_message_is_not_reported_as_down() -> None:
    async with open_harness(config_text()) as bus:
        bus.targets["erp"].answer("down for 6s")
        await send(bus, 2)
        await bus.advance(5)
        assert "failures in a row" in await failing(bus)
        bus.targets["erp"].answer("422", "422")
        await bus.advance(60)
        assert await failing(bus) == ""


@pytest.mark.slow
async def test_an_order_that_waited_out_a_pause_is_not_too_old_r12() -> None:
    text = with_three_targets(
        "[retry.p]\ntransient = { first = '1s', max_age = '60s' }\n[target.z]\nmemory = 'z'\nretry = 'p'\n"
        "[route.r]\nfrom = { memory = 'r' }\nto = ['z']\n"
    )
    async with open_harness(text) as bus:
        bus.targets["z"].answer("down")
        await bus.bus.pauses.pause("target", "z", "maintenance")
        sent = await bus.send("r", "{}")
        await bus.advance(600)
        await bus.bus.pauses.resume("target", "z")
        await bus.advance(30)
        assert (await state_of(bus, sent.id))[0] == "done"


async def test_a_retry_after_of_zero_still_waits_for_a_second() -> None:
    text = with_three_targets("[route.r]\nfrom = { memory = 'r' }\nto = ['x']\n")
    async with open_harness(text) as bus:
        bus.targets["x"].answer(*["429 retry-after=0"] * 50)
        await bus.send("r", "{}")
        await bus.advance(10)
        assert len(bus.targets["x"].received) <= 12


@pytest.mark.slow
async def test_a_retry_whose_failure_is_saved_after_the_recovery_is_released_too() -> None:
    """The store saves a large wave of failures in several commits, and the release may come between them."""
    async with open_harness(config_text("concurrency = 1")) as bus:
        erp = bus.targets["erp"]
        erp.answer(*["down"] * 12)
        saving = bus.bus.outbound.lanes["erp"].outcomes.commits._context.outcomes
        save_now = saving.settle
        delayed = []

        def save_last_failure_later(outcome: Settlement) -> asyncio.Future[SettlementResult]:
            if len(erp.received) != 12:
                return save_now(outcome)
            delayed.append((outcome, asyncio.get_running_loop().create_future()))
            return delayed[0][1]

        saving.settle = save_last_failure_later
        for _ in range(13):
            await bus.send("r", "order")
        await until(lambda: bus.clock.advance(0.05) or len(erp.taken) == 12)
        await until(lambda: bus.clock.advance(0.05) or bus.clock.now() > delayed[0][0].attempt.at + 5)
        outcome, saved = delayed[0]
        saved.set_result(await save_now(outcome))
        await bus.advance(5)
        assert len(erp.taken) == 13
