"""A message that says in which order it goes from target to target: the next one is due when the one before has it."""

from pathlib import Path

import pytest
from support.held_items import release_deliveries

from esb.admin.store.dead_letters import discard_deliveries
from esb.config.loader import load
from esb.engine.store.journal_chain import OperatorAction
from esb.engine.store.journeys import DeliveryRow, read_journey
from esb.engine.store.outbox.accounting import check_accounting_now
from esb.engine.store.outbox.engine_queries import message_state
from esb.message.message import Delivery
from esb.plugin.registry import load_plugins
from esb.testing.harness import Harness, open_config_harness, open_harness, write_config

REGISTRY = load_plugins()
CONFIG = """esb = 2
[defaults]
owner = "tests@example.org"
[retry.once]
transient = { attempts = 1 }
[target.a]
memory = "a"
[target.b]
memory = "b"
retry = "once"
when_stuck = "skip"
[target.c]
memory = "c"
expires = "1h"
[route.r]
from = { memory = "in" }
to = { slip = '{header["x-slip"]}', allow = ["a", "b", "c"] }
"""


async def send(bus: Harness, slip: str) -> str:
    sent = await bus.send("r", "x", headers={"x-slip": slip})
    await bus.settled()
    return sent.id


async def stops(bus: Harness, uid: str) -> list[DeliveryRow]:
    journey = await bus.bus.store.query(read_journey, uid)
    assert journey is not None
    return list(journey.deliveries)


async def states(bus: Harness, uid: str) -> list[str]:
    return [f"{row.target} {row.state}" for row in await stops(bus, uid)]


async def test_each_stop_waits_for_the_one_before_and_one_may_come_twice() -> None:
    taken: list[str] = []

    def took(delivery: Delivery) -> str:
        taken.append(delivery.id.partition(".")[2])
        return "ok"

    async with open_harness(CONFIG) as bus:
        for name in "abc":
            bus.targets[name].answer(took, took)
        await send(bus, "c, a, b, a")
        assert taken == ["c", "a", "b", "a.2"]
        assert (await bus.bus.store.query(check_accounting_now)).balanced


async def test_a_dead_stop_holds_the_routing_slip_until_it_is_released() -> None:
    async with open_harness(CONFIG) as bus:
        bus.targets["b"].answer("down")
        uid = await send(bus, "a,b,c")
        assert await states(bus, uid) == ["a delivered", "b dead", "c due"]
        assert bus.targets["c"].taken == []
        dead = (await stops(bus, uid))[1]
        await bus.bus.store.write(
            lambda transaction: release_deliveries(transaction, [dead.row], OperatorAction(what="release"))
        )
        bus.bus.outbound.wake()
        await bus.settled()
        assert await states(bus, uid) == ["a delivered", "b delivered", "c delivered"]
        state = await bus.bus.store.read(message_state, uid)
        assert state is not None
        assert state.state == "done"
        assert (await bus.bus.store.query(check_accounting_now)).balanced


async def test_a_stop_that_an_operator_discards_is_skipped() -> None:
    async with open_harness(CONFIG) as bus:
        bus.targets["b"].answer("down")
        uid = await send(bus, "b,c")
        dead = (await stops(bus, uid))[0]
        await bus.bus.store.write(
            lambda transaction: discard_deliveries(
                transaction, [dead.row], OperatorAction(what="discard", why="enough")
            )
        )
        bus.bus.outbound.wake()
        await bus.settled()
        assert await states(bus, uid) == ["b dropped", "c delivered"]


@pytest.mark.slow
async def test_a_routing_slip_goes_on_where_it_was_after_a_restart(tmp_path: Path) -> None:
    config = load(write_config(tmp_path, CONFIG, {}), REGISTRY)
    async with open_config_harness(config, REGISTRY, tmp_path) as bus:
        bus.targets["a"].answer("503 Retry-After=600")
        uid = await send(bus, "c,a,b")
        assert await states(bus, uid) == ["c delivered", "a due", "b due"]
    async with open_config_harness(config, REGISTRY, tmp_path) as bus:
        await bus.advance(700)
        assert await states(bus, uid) == ["c delivered", "a delivered", "b delivered"]
        assert len(bus.targets["c"].received) == 0
