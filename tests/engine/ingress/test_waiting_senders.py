"""Senders that wait for an outcome (R6)."""

import asyncio
import json
from pathlib import Path

import pytest
from support.three_targets import with_three_targets

from esb import Incoming
from esb.config.loader import load
from esb.engine.ingress.acceptor import Acceptor
from esb.errors import ConfigError
from esb.plugin.registry import load_plugins
from esb.plugin.targets import Reply
from esb.testing.harness import open_harness

CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.erp]
http = "POST http://127.0.0.1:1/orders"
[route.orders]
from = { http = "POST /orders", reply = "%s" }
do = [{ read = "json" }]
once = "{body.id}"
to = ["erp"]
"""


async def test_200_after_delivered_waits_for_the_target() -> None:
    async with open_harness(CONFIG % "200 after delivered") as bus:
        accepted = await bus.send("orders", '{"id": "1"}')
        assert accepted.reply is not None
        assert accepted.reply.status == 200
        assert len(bus.targets["erp"].taken) == 1


async def test_a_dead_delivery_answers_502_with_the_id() -> None:
    async with open_harness(CONFIG % "200 after delivered") as bus:
        bus.targets["erp"].answer("400")
        accepted = await bus.send("orders", '{"id": "1"}')
        assert accepted.reply is not None
        assert accepted.reply.status == 502
        assert json.loads(accepted.reply.body)["id"] == accepted.id


async def test_when_the_time_is_over_first_the_answer_is_202_and_never_a_5xx() -> None:
    async with open_harness(CONFIG % "200 after delivered") as bus:
        bus.targets["erp"].answer("down")
        sent = asyncio.ensure_future(bus.send("orders", '{"id": "1"}'))
        bus.targets["erp"].answer(*["down"] * 20)
        await bus.advance(40)
        accepted = await sent
        assert accepted.reply is not None
        assert accepted.reply.status == 202


async def test_the_answer_of_a_target_is_the_answer_to_the_sender_and_to_its_resend() -> None:
    async with open_harness(CONFIG % "from:erp") as bus:
        bus.targets["erp"].answer(Reply(status=201, body=b'{"made": 1}'))
        first = await bus.send("orders", '{"id": "1"}')
        again = await bus.send("orders", '{"id": "1"}')
        assert first.reply is not None
        assert again.reply is not None
        assert (first.reply.status, first.reply.body) == (201, b'{"made": 1}')
        assert (again.reply.status, again.reply.body) == (201, b'{"made": 1}')
        assert again.duplicate
        assert len(bus.targets["erp"].taken) == 1


async def test_a_resend_of_a_key_in_progress_waits_for_the_same_answer_r3() -> None:
    async with open_harness(CONFIG % "200 after delivered") as bus:
        both = await asyncio.gather(bus.send("orders", '{"id": "1"}'), bus.send("orders", '{"id": "1"}'))
        assert [item.reply.status for item in both if item.reply is not None] == [200, 200]
        assert len(bus.targets["erp"].taken) == 1


async def test_after_delivered_means_all_targets_for_a_resend_too_r6() -> None:
    text = with_three_targets(
        "[route.r]\nfrom = { http = 'POST /r', reply = '200 after delivered' }\ndo = [{ read = 'json' }]\n"
        "once = '{body.id}'\nto = ['x', 'y']\n"
    )
    async with open_harness(text) as bus:
        bus.targets["y"].answer("down", "422")
        first = asyncio.ensure_future(bus.send("r", '{"id": 1}'))
        await bus.settled()
        again = asyncio.ensure_future(bus.send("r", '{"id": 1}'))
        await bus.settled()
        assert not first.done()
        assert not again.done()
        await bus.advance(10)
        for sent in (await first, await again, await bus.send("r", '{"id": 1}')):
            assert sent.reply is not None
            assert sent.reply.status == 502


async def test_a_parked_message_is_not_reported_as_delivered_r6() -> None:
    text = with_three_targets(
        "[route.r]\nfrom = { http = 'POST /r', reply = '200 after delivered' }\ndo = [{ read = 'json' }]\nto = ['x']\n"
        "[[route.r.cases]]\nname = 'b'\nwhen = 'true'\npark = 'look at it'\n"
    )
    async with open_harness(text) as bus:
        sent = await bus.send("r", "{}")
        assert sent.reply is not None
        assert sent.reply.status == 502


async def test_a_route_that_hands_over_or_splits_has_no_single_outcome_to_answer_with(tmp_path: Path) -> None:
    for do, to in (("[]", '["route:b"]'), ("[{ read = 'csv' }, { split = 'rows' }]", '["x"]')):
        (tmp_path / "routes.toml").write_text(
            with_three_targets(
                "[route.b]\nfrom = { route = true }\nto = ['y']\n"
                f"[route.a]\nfrom = {{ http = 'POST /a', reply = '200 after delivered' }}\ndo = {do}\nto = {to}\n"
            )
        )
        with pytest.raises(ConfigError, match="E184"):
            load(tmp_path / "routes.toml", load_plugins())


async def test_the_reply_of_a_second_source_counts_too_r6() -> None:
    text = with_three_targets(
        "[route.r]\nfrom = [{ memory = 'r' }, { http = 'POST /r', reply = '200 after delivered' }]\nto = ['x']\n"
    )
    async with open_harness(text) as bus:
        spec = bus.bus.config.routes["r"].sources[1].reply
        intake = Acceptor("r", bus.bus.planners.current, spec, bus.bus.inbound._context)
        sent = await intake(Incoming(body=b"1"))
        assert sent.reply is not None
        assert sent.reply.status == 200


ANSWERED_IN_OWN_ROUTE = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.erp]
http = "POST http://127.0.0.1:1/orders"
[target.archive]
http = "POST http://127.0.0.1:1/confirmations"
do = [%(target)s]
[route.orders]
from = { http = "POST /orders", reply = { from = "route:orders", timeout = "20s" } }
do = [{ read = "json" }]
keys = { order = "{body.id}" }
cases = [
  { when = "has(body.about)", do = [%(case)s], to = ["archive"] },
  { when = "!has(body.about)", to = ["erp"] },
]
"""


@pytest.mark.parametrize("place", ["case", "target"])
async def test_a_sender_waits_for_an_answer_from_its_own_route_wherever_the_step_is(place: str) -> None:
    steps = {"case": "", "target": "", place: '{ answers = "{body.about}", status = 201 }'}
    async with open_harness(ANSWERED_IN_OWN_ROUTE % steps) as bus:
        order = asyncio.ensure_future(bus.send("orders", '{"id": "1"}'))
        await bus.advance(1)
        confirmation = asyncio.ensure_future(bus.send("orders", '{"id": "2", "about": "1"}'))
        await bus.advance(30)
        accepted, _ = await asyncio.gather(order, confirmation)
        assert accepted.reply is not None
        assert accepted.reply.status == 201
