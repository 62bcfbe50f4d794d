"""Deliveries and timers across a stop, a start and a jump of the clock (R12, R14, R16)."""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace
from support.waiting import hang, pace, record_calls, until

from esb.clock import VirtualClock
from esb.config.loader import load
from esb.engine.delivery.token_bucket import TokenBucket
from esb.engine.store.outbox.engine_queries import message_state
from esb.engine.store.sqlite.inflight_journal import encode_key
from esb.engine.store.startup import count_crashes
from esb.errors import Busy
from esb.plugin.option_types import Duration
from esb.plugin.registry import load_plugins
from esb.testing.harness import Harness, open_config_harness, open_harness, write_config

BEGIN = 'esb = 2\n[defaults]\nowner = "tests@example.org"\n'
PLAIN = (
    BEGIN + '[target.erp]\nmemory = "erp"\n[route.orders]\nfrom = { memory = "starts" }\n'
    'do = [{ read = "json" }]\nto = ["erp"]\n'
)
ORDERED = PLAIN.replace('memory = "erp"', 'memory = "erp"\norder_by = "{body.k}"\nwhen_stuck = "skip"')
KEPT = PLAIN.replace("do = ", 'expires = "1h"\nonce = "{body.id}"\ndo = ')
PARK = '[retry.careful]\nunknown = { as = "park" }\n' + "[bus]\ndrain = '1s'\n"
DAY = 86400.0


@asynccontextmanager
async def start(folder: Path, text: str, clock: VirtualClock, *, sources: bool = False) -> AsyncIterator[Harness]:
    """A bus that finds the store of the one before."""
    registry = load_plugins()
    config = load(write_config(folder, text, {}), registry)
    async with open_config_harness(config, registry, folder, clock=clock, sources=sources) as bus:
        yield bus


async def rows(bus: Harness, columns: str) -> list[Any]:
    found: list[Any] = await bus.bus.store.query(
        lambda db: db.execute(f"SELECT {columns} FROM delivery ORDER BY id").fetchall()
    )
    return found


async def state(bus: Harness, uid: str) -> str:
    found = await bus.bus.store.read(message_state, uid)
    assert found is not None
    return found.state


@pytest.mark.parametrize("back", [1800.0, DAY])
@pytest.mark.slow
async def test_due_times_follow_a_clock_that_is_set_back_r12(tmp_path: Path, back: float) -> None:
    clock = VirtualClock()
    async with start(tmp_path, PLAIN, clock) as bus:
        bus.targets["erp"].answer("down")
        await bus.send("orders", "{}")
        await bus.settled()
    async with start(tmp_path, PLAIN, VirtualClock(clock.now() - back)) as bus:
        await bus.advance(60)
        assert len(bus.targets["erp"].taken) == 1


@pytest.mark.slow
@pytest.mark.parametrize(
    ("step", "one"),
    [
        ('{ resequence = "{body.n}", gap = "1m" }', {"n": 2}),
        ('{ gather = "{body.k}", until = { max_age = "1m" } }', {"k": 1}),
    ],
)
async def test_steps_that_wait_for_others_follow_a_clock_that_is_set_back_r12(
    tmp_path: Path, step: str, one: dict[str, int]
) -> None:
    clock, text = (
        VirtualClock(),
        PLAIN.replace('{ read = "json" }', f'{{ read = "json" }}, {step}, {{ write = "json" }}'),
    )
    async with start(tmp_path, text, clock) as bus:
        await bus.send("orders", json.dumps(one))
        await bus.settled()
    async with start(tmp_path, text, VirtualClock(clock.now() - 1800)) as bus:
        if "gather" in step:
            await bus.send("orders", json.dumps(one))
        for _ in range(3):
            await bus.advance(61)
            await bus.settled()
        assert len(bus.targets["erp"].received) == 1


@pytest.mark.slow
async def test_a_timer_ticks_on_after_the_clock_was_set_back_r12(tmp_path: Path) -> None:
    text = BEGIN + '[target.erp]\nmemory = "erp"\n[route.tick]\nfrom = { timer = "t", every = "1m" }\nto = ["erp"]\n'
    begun = 1_790_000_000.0
    async with start(tmp_path, text, VirtualClock(begun), sources=True) as bus:
        await bus.advance(130)
        assert bus.targets["erp"].taken
    async with start(tmp_path, text, VirtualClock(begun - 365 * DAY), sources=True) as bus:
        await bus.advance(200)
        assert len(bus.targets["erp"].taken) == 3


@pytest.mark.slow
async def test_a_clock_jump_is_held_over_restarts_and_nothing_expires_until_an_operator_agrees_r12(
    tmp_path: Path,
) -> None:
    clock = VirtualClock()
    async with start(tmp_path, KEPT, clock) as bus:
        await bus.send("orders", '{"id": 0}')
        await bus.bus.pauses.pause("target", "erp", "x")
        waits = await bus.send("orders", '{"id": 1}')
        await bus.settled()
    clock = VirtualClock(clock.now() + 365 * DAY)
    for _ in range(2):
        async with start(tmp_path, KEPT, clock) as bus:
            await bus.advance(10)
            assert bus.bus.outbound.lanes["erp"].settings.expiry_suspended
            assert (await bus.send("orders", '{"id": 0}')).duplicate, "no key is forgotten"
            assert await state(bus, waits.id) == "open"
        clock = VirtualClock(clock.now() + 5)
    async with start(tmp_path, KEPT, clock) as bus:
        await bus.bus.pauses.resume("clock", "")
        await bus.bus.pauses.resume("target", "erp")
        await bus.advance(10)
        assert await bus.bus.store.read(message_state, waits.id) is None or await state(bus, waits.id) == "expired"
    async with start(tmp_path, KEPT, clock) as bus:
        assert not bus.bus.outbound.lanes["erp"].settings.expiry_suspended, "an agreement holds"


@pytest.mark.slow
async def test_no_answer_times_out_while_a_clock_jump_is_held_r12(tmp_path: Path) -> None:
    ask = '{ ask = ["erp"], with = "{body.id}", timeout = "1h", missing = "null", into = "body.told" }'
    text = PLAIN.replace(
        '[target.erp]\nmemory = "erp"', '[target.erp]\nhttp = "GET http://127.0.0.1:9/"\n[target.wms]\nmemory = "wms"'
    )
    text = text.replace(' }]\nto = ["erp"]', f' }}, {ask}, {{ write = "json" }}]\nto = ["wms"]')
    clock = VirtualClock()
    async with start(tmp_path, text, clock) as bus:
        await bus.bus.pauses.pause("target", "erp", "x")
        sent = await bus.send("orders", '{"id": 1}')
        await bus.settled()
    async with start(tmp_path, text, VirtualClock(clock.now() + 365 * DAY)) as bus:
        await bus.advance(10)
        assert await state(bus, sent.id) == "open"
        await bus.bus.pauses.resume("clock", "")
        await bus.advance(61)
        assert await state(bus, sent.id) == "done"


@pytest.mark.slow
async def test_a_pause_before_a_restart_does_not_age_a_delivery_r12(tmp_path: Path) -> None:
    clock = VirtualClock()
    async with start(tmp_path, PLAIN, clock) as bus:
        await bus.bus.pauses.pause("target", "erp", "vacation")
        sent = await bus.send("orders", "{}")
        await bus.settled()
        clock.advance(8 * DAY)
        bus.targets["erp"].answer("down")
        await bus.bus.pauses.resume("target", "erp")
        await bus.settled()
    async with start(tmp_path, PLAIN, clock) as bus:
        bus.targets["erp"].answer("down")
        await bus.advance(4)
        assert await state(bus, sent.id) == "open"


async def test_a_delivery_cut_off_by_a_stop_is_parked_when_unknown_outcomes_are_r16(tmp_path: Path) -> None:
    clock, text = VirtualClock(), PARK + PLAIN.replace('memory = "erp"', 'memory = "erp"\nretry = "careful"')
    text = "esb = 2\n" + text.replace("esb = 2\n", "")
    calls: list[str] = []
    async with start(tmp_path, text, clock) as bus:

        async def never_answer(delivery: Any) -> None:
            calls.append(delivery.id)
            await hang()

        bus.targets["erp"].deliver = never_answer  # type: ignore[method-assign,assignment]
        await bus.send("orders", "{}")
        await until(lambda: calls)
    assert len(calls) == 1
    async with start(tmp_path, text, clock) as bus:
        await bus.advance(10)
        assert not bus.targets["erp"].received
        assert await rows(bus, "state, maybe_sent") == [("parked", 1)]


async def test_a_stop_waits_once_for_what_is_under_way(tmp_path: Path) -> None:
    in_flight = asyncio.Event()

    async def never_answer(delivery: Any) -> None:
        in_flight.set()
        await hang()

    async with (
        asyncio.timeout(120),
        start(tmp_path, "esb = 2\n" + PARK + PLAIN.removeprefix("esb = 2\n"), VirtualClock()) as bus,
    ):
        bus.targets["erp"].deliver = never_answer  # type: ignore[method-assign,assignment]
        await bus.send("orders", "{}")
        await in_flight.wait()
        assert not await bus.bus.drain()  # as on SIGTERM; then the bus is closed
        bus.bus.running.config = replace(bus.bus.config, bus=replace(bus.bus.config.bus, drain=Duration(3600)))


@pytest.mark.slow
@pytest.mark.parametrize("why", ["poison", "no-value"])
async def test_the_first_delivery_of_a_key_is_skipped_also_when_set_aside_without_an_attempt_r14(
    tmp_path: Path, why: str
) -> None:
    clock = VirtualClock()
    async with start(tmp_path, ORDERED, clock) as bus:
        await bus.bus.pauses.pause("target", "erp", "x")
        for number in range(2 if why == "poison" else 1):
            await bus.send("orders", f'{{"k": "A", "n": {number}}}')
        await bus.settled()
        for _ in range(3 if why == "poison" else 0):
            await bus.bus.store.write(
                lambda transaction: count_crashes(transaction, [1], [("active", encode_key(1).hex())])
            )
    http = 'http = "POST http://127.0.0.1:1/{body.n}"\nid_header = "I"'
    text = ORDERED if why == "poison" else ORDERED.replace('memory = "erp"', http)
    async with start(tmp_path, text, clock) as bus:
        if why == "no-value":
            await bus.send("orders", '{"k": "A", "n": 1}')
        await bus.bus.pauses.resume("target", "erp")
        await bus.advance(60)
        assert bus.targets["erp"].bodies == [b'{"k": "A", "n": 1}']


@pytest.mark.slow
async def test_nothing_goes_out_after_a_pause_whatever_waits_for_the_rate_limit() -> None:
    async with open_harness(PLAIN.replace('memory = "erp"', 'memory = "erp"\nlimit = "1/m"')) as bus:
        with record_calls(TokenBucket, "acquire") as waits:
            for number in range(3):
                await bus.send("orders", json.dumps({"n": number}))
            await until(lambda: bus.targets["erp"].taken and len(waits.begun) > len(waits.ended))
            await bus.bus.pauses.pause("target", "erp", "stop now")

            def is_idle_a_minute_later() -> bool:
                bus.clock.advance(60)
                return bus.bus.outbound.lanes["erp"].is_idle

            await until(is_idle_a_minute_later)
            await bus.advance(300)
        assert len(bus.targets["erp"].taken) == 1


@pytest.mark.slow
async def test_each_source_of_a_route_has_a_cursor_of_its_own_r2(tmp_path: Path) -> None:
    text = BEGIN + '[target.erp]\nmemory = "erp"\n[route.tick]\nto = ["erp"]\n'
    text += 'from = [{ timer = "a", every = "1d" }, { timer = "b", every = "1m" }]\n'
    clock = VirtualClock(1_790_000_040.0)
    async with start(tmp_path, text, clock, sources=True) as bus:
        await bus.advance(200)
    clock.advance(3600)
    async with start(tmp_path, text, clock, sources=True) as bus:
        await bus.settled()
        assert bus.targets["erp"].taken, "the ticks that were missed run as one"


async def test_a_live_tick_is_made_however_late_the_loop_is(tmp_path: Path) -> None:
    text = BEGIN + '[target.erp]\nmemory = "erp"\n[route.tick]\nto = ["erp"]\n'
    text += 'from = { timer = "nightly", cron = "0 2 * * *", missed = "skip" }\n'
    clock = VirtualClock(1_790_000_000.0)
    async with start(tmp_path, text, clock, sources=True) as bus:
        await bus.settled()
        night = (clock.now() // DAY) * DAY + 2 * 3600
        clock.advance((night if night > clock.now() else night + DAY) - clock.now() + 2.0)
        await bus.settled()
        assert len(bus.targets["erp"].taken) == 1


@pytest.mark.slow
async def test_retries_are_paced_while_a_clock_jump_is_unconfirmed_r12(tmp_path: Path) -> None:
    clock = VirtualClock()
    async with start(tmp_path, PLAIN, clock) as bus:
        bus.targets["erp"].answer(*["down"] * 40)
        for _ in range(40):
            await bus.send("orders", "{}")
        await bus.settled()
    clock = VirtualClock(clock.now() + 365 * DAY)
    async with start(tmp_path, PLAIN, clock) as bus:
        await bus.send("orders", '{"new": true}')
        await passed(clock, 1)
        assert len(bus.targets["erp"].taken) < 25, "all retries were due at once"
        await passed(clock, 10)
        while len(bus.targets["erp"].taken) < 41:
            await passed(clock, 0.1)  # a slow machine takes up fewer in each step
        assert len(bus.targets["erp"].taken) == 41


async def passed(clock: VirtualClock, seconds: float) -> None:
    """Time goes by in small steps, whatever is under way."""
    for _ in range(int(seconds * 10)):
        clock.advance(0.1)
        await pace(0.02)


async def test_a_target_may_have_a_backlog_of_its_own_r9(tmp_path: Path) -> None:
    text = PLAIN.replace('memory = "erp"', 'memory = "erp"\nbacklog = { rows = 2 }\npaused = "not yet"')
    async with start(tmp_path, text, VirtualClock()) as bus:
        for _ in range(2):
            await bus.send("orders", "{}")
        with pytest.raises(Busy, match="backlog of target erp is full"):
            await bus.send("orders", "{}")
