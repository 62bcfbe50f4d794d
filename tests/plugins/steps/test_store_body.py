"""Claim check: a large body stays in the store, and a small reference travels until somebody wants the whole (R7)."""

import json
from pathlib import Path

import pytest
from support.message_outcomes import balanced, fate

from esb import Reply
from esb.clock import VirtualClock
from esb.config.loader import load
from esb.config.sections.topics import retention_by_name
from esb.dry_run.explain import example_message, explain
from esb.dry_run.replan import open_replanner
from esb.plugin.registry import load_plugins
from esb.testing.harness import open_config_harness, open_harness, write_config

CONFIG = """esb = 2
[defaults]
owner = "tests@example.org"
[target.index]
memory = "index"
[target.archive]
memory = "archive"
[route.r]
from = { memory = "r" }
do = [DO{ store_body_over = "1kB" }]
to = ["index", "route:whole"]
[route.whole]
from = { route = true }
do = [{ fetch_body = true }]
to = ["archive"]
[route.back]
from = { memory = "back" }
do = [{ read = "json" }, { fetch_body = true, by = "{body.document}" }]
to = ["archive"]
"""
LARGE = json.dumps({"id": 7, "text": "x" * 90_000})
SMALL = '{"id": 8}'


@pytest.mark.slow
@pytest.mark.parametrize("do", ["", '{ read = "json" }, { set = { "body.n" = "1" } }, '])
async def test_a_reference_travels_and_the_body_comes_back_where_it_is_wanted(do: str) -> None:
    async with open_harness(CONFIG.replace("DO", do)) as bus:
        await bus.send("r", LARGE)
        await bus.settled()
        (small,), (whole,) = bus.targets["index"].taken, bus.targets["archive"].taken
        assert len(small.body) < 300
        assert small.media == "application/json"
        assert json.loads(small.body)["size"] == len(whole.body)
        assert json.loads(whole.body) == {**json.loads(LARGE), **({"n": 1} if do else {})}
        assert do or whole.body == LARGE.encode()
        assert await balanced(bus)


async def test_a_small_body_travels_itself() -> None:
    async with open_harness(CONFIG.replace("DO", "")) as bus:
        await bus.send("r", SMALL)
        await bus.settled()
        assert bus.targets["index"].bodies == bus.targets["archive"].bodies == [SMALL.encode()]


@pytest.mark.slow
async def test_a_reference_that_comes_back_from_outside_is_good_after_a_restart(tmp_path: Path) -> None:
    registry, clock = load_plugins(), VirtualClock()
    loaded = load(write_config(tmp_path, CONFIG.replace("DO", ""), {}), registry)
    async with open_config_harness(loaded, registry, tmp_path, clock=clock) as bus:
        await bus.send("r", LARGE)
        await bus.settled()
        reference = json.loads(bus.targets["index"].bodies[0])["stored_body"]
    async with open_config_harness(loaded, registry, tmp_path, clock=clock) as bus:
        await bus.send("back", json.dumps({"document": reference}))
        await bus.settled()
        assert bus.targets["archive"].bodies == [LARGE.encode()]


@pytest.mark.slow
@pytest.mark.parametrize("guess", ["../esb.db", "{uid}", "{uid}.90022.{zeros}"])
async def test_only_a_holder_of_the_reference_can_load_the_body(guess: str) -> None:
    async with open_harness(CONFIG.replace("DO", "")) as bus:
        sent = await bus.send("r", LARGE)
        await bus.settled()
        text = guess.replace("{uid}", sent.id).replace("{zeros}", "0" * 64)
        asked = await bus.send("back", json.dumps({"document": text}))
        await bus.settled()
        state, reason = await fate(bus, asked.id)
        assert (state, reason.endswith("is not in the store of this bus")) == ("quarantined", True)


@pytest.mark.slow
async def test_an_expired_body_is_reported_as_gone_r10() -> None:
    text = CONFIG.replace("DO", "").replace("[route.r]", '[route.r]\nretain = { body = "1h", journey = "1d" }')
    async with open_harness(text) as bus:
        await bus.send("r", LARGE)
        await bus.settled()
        reference = json.loads(bus.targets["index"].bodies[0])["stored_body"]
        await bus.send("back", json.dumps({"document": reference}))
        await bus.settled()
        assert len(bus.targets["archive"].taken) == 2
        bus.clock.advance(7200)
        await bus.advance(7200)
        await bus.bus.store.maintenance.run(retention_by_name(bus.bus.config))
        asked = await bus.send("back", json.dumps({"document": reference}))
        await bus.settled()
        assert (await fate(bus, asked.id))[1].endswith("is not in the store of this bus")


async def test_a_target_that_is_asked_gets_a_valid_reference() -> None:
    asks = '{ read = "json" }, { set = { "body.n" = "1" } }, { ask = ["scan"], into = "body.x" }, '
    scan = '[target.scan]\nmemory = "scan"\ndo = [{ store_body_over = "1kB" }]\n'
    async with open_harness(CONFIG.replace("DO", asks) + scan) as bus:
        bus.targets["scan"].answer(Reply(body=b"{}"))
        await bus.send("r", LARGE)
        await bus.settled()
        reference = json.loads(bus.targets["scan"].bodies[0])["stored_body"]
        await bus.send("back", json.dumps({"document": reference}))
        await bus.settled()
        assert json.loads(bus.targets["archive"].bodies[-1]) == {**json.loads(LARGE), "n": 1}


@pytest.mark.slow
async def test_a_stored_body_stays_while_its_message_is_under_way_r10() -> None:
    async with open_harness(CONFIG.replace("DO", '{ read = "json" }, { set = { "body.n" = "1" } }, ')) as bus:
        await bus.bus.pauses.pause("target", "index", "repairs")
        await bus.send("r", LARGE)
        await bus.settled()
        bus.clock.advance(30 * 86400)
        await bus.bus.store.maintenance.run({})
        await bus.bus.pauses.resume("target", "index")
        await bus.settled()
        reference = json.loads(bus.targets["index"].bodies[0])["stored_body"]
        await bus.send("back", json.dumps({"document": reference}))
        await bus.settled()
        assert len(bus.targets["archive"].taken) == 2


async def test_explain_follows_a_reference_r20() -> None:
    async with open_harness(CONFIG.replace("DO", "")) as bus:
        await bus.send("r", LARGE)
        await bus.settled()
        async with open_replanner(bus.bus.config, bus.bus.registry, bus.clock, bus.bus.watchdog) as rerun:
            found = await explain(rerun, example_message("whole", bus.targets["index"].bodies[0], {}, 0.0))
            assert next(line.text for line in found.lines if line.kind == "delivery").startswith(f"{len(LARGE)} bytes")
