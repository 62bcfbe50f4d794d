"""When a message is sent and until when: `delay` and `expire`, which count from its acceptance."""

from pathlib import Path

import pytest

from esb.clock import VirtualClock
from esb.config.loader import load
from esb.engine.store.journeys import read_journey
from esb.engine.store.outbox.accounting import check_accounting_now
from esb.plugin.registry import load_plugins
from esb.testing.harness import open_config_harness, open_harness, write_config

pytestmark = pytest.mark.slow

CONFIG = """esb = 2
[defaults]
owner = "tests@example.org"
[retry.day]
transient = { max_age = "1d" }
[target.a]
memory = "a"
retry = "day"
[route.r]
from = { memory = "in" }
do = [{ read = "json" }, %s]
to = ["route:next"]
[route.next]
from = { route = true }
to = ["a"]
"""


async def test_a_delayed_message_waits_and_its_age_counts_from_when_it_is_due() -> None:
    async with open_harness(CONFIG % '{ delay = "2d" }') as bus:
        await bus.send("r", "{}")
        await bus.advance(2 * 86400 - 1)
        assert bus.targets["a"].received == []
        bus.targets["a"].answer("down")
        await bus.advance(10)
        assert [item.answer for item in bus.targets["a"].received] == ["Unavailable", "ok"]
        assert (await bus.bus.store.query(check_accounting_now)).balanced


async def test_a_delayed_message_is_sent_at_its_time_though_the_bus_was_away_meanwhile(tmp_path: Path) -> None:
    registry, clock = load_plugins(), VirtualClock()
    loaded = load(write_config(tmp_path, CONFIG % '{ delay = "1h" }', {}), registry)
    async with open_config_harness(loaded, registry, tmp_path, clock=clock) as bus:
        await bus.send("r", "{}")
        await bus.advance(600)
        assert bus.targets["a"].received == []
    clock.advance(600)
    async with open_config_harness(loaded, registry, tmp_path, clock=clock) as bus:
        await bus.advance(2399)
        assert bus.targets["a"].received == []
        await bus.advance(1)
        assert bus.targets["a"].bodies == [b"{}"]
        assert (await bus.bus.store.query(check_accounting_now)).balanced


async def test_only_what_the_condition_names_expires() -> None:
    async with open_harness(CONFIG % "{ if = 'body.n == 1', expire = \"1m\" }") as bus:
        bus.targets["a"].answer("down", "down")
        sent = [await bus.send("r", f'{{"n": {n}}}') for n in (1, 2)]
        await bus.settled()
        await bus.bus.pauses.pause("target", "a", "a test", by="test")
        await bus.advance(120)
        await bus.bus.pauses.resume("target", "a", by="test")
        await bus.advance(600)
        assert len(bus.targets["a"].taken) == 1
        journeys = [await bus.bus.store.query(read_journey, item.id) for item in sent]
        states = [made.state for journey in journeys if journey is not None for made in journey.handed]
        assert states == ["expired", "done"]
