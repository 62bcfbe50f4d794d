"""The option `duplicate` of a route decides the outcome of a repeated `once` key (R3)."""

import json
from pathlib import Path
from typing import Any

import pytest
from support import held_items
from support.message_outcomes import balanced

from esb.admin.store.dead_letter_queries import Selection
from esb.clock import VirtualClock
from esb.config.loader import load
from esb.engine.store.journal_chain import OperatorAction
from esb.errors import Conflict
from esb.plugin.registry import load_plugins
from esb.plugin.sources import Incoming
from esb.testing.harness import Harness, open_config_harness, open_harness, write_config

CONFIG = """esb = 2
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
[target.lab]
memory = "lab"
[route.r]
from = { http = "POST /r"REPLY }
do = [{ read = "json" }, { tap = "lab" }]
once = "{body.id}"
duplicate = "SAYS"
to = ["erp"]
"""
LARGE = "x" * 70_000


def config_text(says: str, reply: str = "") -> str:
    return CONFIG.replace("SAYS", says).replace("REPLY", reply)


async def fates(bus: Harness) -> list[tuple[str, str]]:
    query = "SELECT state, reason FROM message WHERE made <> 'tap' ORDER BY id"
    found: list[tuple[str, str]] = await bus.bus.store.query(lambda db: db.execute(query).fetchall())
    return found


@pytest.mark.slow
@pytest.mark.parametrize(("says", "state"), [("drop", "dropped"), ("park", "unmatched")])
async def test_a_repeat_is_a_message_of_its_own_that_names_its_original_r3(says: str, state: str) -> None:
    async with open_harness(config_text(says)) as bus:
        first = await bus.send("r", '{"id": 1}')
        again, third = await bus.send("r", '{"id": 1}'), await bus.send("r", '{"id": 1}')
        await bus.settled()
        assert (first.duplicate, again.duplicate, third.duplicate) == (False, True, True)
        assert len({first.id, again.id, third.id}) == 3
        reason = f"duplicate of message {first.id}"
        assert await fates(bus) == [("done", ""), (state, reason), (state, reason)]
        assert [len(bus.targets[name].taken) for name in ("erp", "lab")] == [1, 1]
        assert await balanced(bus)


async def test_a_repeat_gets_the_first_answer_by_default() -> None:
    async with open_harness(config_text("answer")) as bus:
        first, again = await bus.send("r", '{"id": 1}'), await bus.send("r", '{"id": 1}')
        assert (again.id, again.duplicate) == (first.id, True)
        assert len(await fates(bus)) == 1


@pytest.mark.slow
async def test_a_parked_repeat_that_an_operator_releases_is_sent_and_a_large_one_has_its_body() -> None:
    async with open_harness(config_text("park")) as bus:
        body = json.dumps({"id": 1, "text": LARGE})
        await bus.send("r", body)
        again = await bus.send("r", body)
        store = bus.bus.store
        assert [item.id for item in await held_items.found(store, "parked")] == [again.id]
        await held_items.release(store, "parked", Selection(), OperatorAction(what="release"))
        bus.bus.outbound.wake()
        await bus.settled()
        assert [item.id for item in bus.targets["erp"].taken][1:] == [f"{again.id}.erp"]
        assert bus.targets["erp"].bodies == [body.encode()] * 2
        assert await balanced(bus)


@pytest.mark.slow
@pytest.mark.parametrize("says", ["answer", "drop", "park"])
async def test_a_known_key_with_another_body_is_refused_whatever_becomes_of_repeats_r3(says: str) -> None:
    async with open_harness(config_text(says)) as bus:
        await bus.send("r", '{"id": 1}')
        with pytest.raises(Conflict):
            await bus.send("r", '{"id": 1, "other": true}')
        assert len(await fates(bus)) == 1


@pytest.mark.slow
@pytest.mark.parametrize(("says", "status", "state"), [("drop", 200, "dropped"), ("park", 202, "unmatched")])
async def test_a_sender_that_waits_gets_the_outcome_of_its_repeat_r6(says: str, status: int, state: str) -> None:
    async with open_harness(config_text(says, ', reply = "200 after delivered"')) as bus:
        await bus.send("r", '{"id": 1}')
        again = await bus.send("r", '{"id": 1}')
        assert again.reply is not None
        assert (again.reply.status, json.loads(again.reply.body)) == (status, {"id": again.id, "state": state})


@pytest.mark.slow
async def test_a_message_that_a_source_had_not_acknowledged_at_a_crash_is_no_repeat_r2(tmp_path: Path) -> None:
    registry, clock = load_plugins(), VirtualClock()
    loaded = load(write_config(tmp_path, config_text("park"), {}), registry)
    once, other = (Incoming(body=b'{"id": 1}', source_id=claim) for claim in ("a", "b"))
    async with open_config_harness(loaded, registry, tmp_path, clock=clock) as bus:
        first, repeat = await bus.bus.inbound.inject("r", once), await bus.bus.inbound.inject("r", other)
    async with open_config_harness(loaded, registry, tmp_path, clock=clock) as bus:
        assert [(await bus.bus.inbound.inject("r", item)).id for item in (once, other)] == [first.id, repeat.id]
        assert [state for state, _ in await fates(bus)] == ["done", "unmatched"]
        assert await balanced(bus)


@pytest.mark.slow
@pytest.mark.parametrize(("says", "left"), [("answer", []), ("drop", ["dropped"]), ("park", ["unmatched"])])
async def test_a_repeat_from_another_route_is_kept_too_and_one_with_another_body_is_parked(
    says: str, left: list[Any]
) -> None:
    hands = '[route.a]\nfrom = { memory = "a" }\nto = ["route:r"]\n'
    async with open_harness(config_text(says).replace('{ http = "POST /r" }', "{ route = true }") + hands) as bus:
        for body in ('{"id": 1}', '{"id": 1}', '{"id": 1, "other": true}'):
            await bus.send("a", body)
        await bus.settled()
        query = "SELECT state FROM message WHERE route = 'r' AND made = 'route' ORDER BY id"
        states = await bus.bus.store.query(lambda db: [state for (state,) in db.execute(query)])
        assert states == ["done", *left, "quarantined"]
        assert len(bus.targets["erp"].taken) == 1
        assert await balanced(bus)
