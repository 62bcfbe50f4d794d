"""A route takes the responses of a target. Each is committed with its outcome, so no request is sent again for it."""

import asyncio
import json
from pathlib import Path
from typing import Any

import pytest
from support import held_items
from support.message_outcomes import balanced, fate
from support.small_configs import HEAD, lint_messages, registry

from esb import Reply
from esb.admin.store.dead_letter_queries import Selection
from esb.clock import VirtualClock
from esb.config.loader import load
from esb.engine.staged.splitter import Splitter
from esb.engine.store.journal_chain import OperatorAction
from esb.testing.harness import Harness, open_config_harness, open_harness, write_config

CONFIG = f"""{HEAD}[target.erp]
http = "POST http://127.0.0.1:1/orders"
id_header = "Idempotency-Key"
[target.ids]
memory = "ids"
[route.orders]
from = {{ memory = "in" }}
do = [{{ read = "json" }}, {{ set = {{ "local.order" = 'body.id' }} }}]
to = [{{ target = "erp", response = "route:booked" }}]
[route.booked]
from = {{ route = true }}
keys = {{ order = "{{local.order}}" }}
do = [{{ read = "json" }}, {{ map = "pair" }}, {{ write = "json" }}, {{ reply = "{{body}}" }}]
to = ["ids"]
[map.pair]
ours = 'local.order'
theirs = 'body.number'
status = 'source.status'
"""
WAITING = CONFIG.replace('memory = "in"', 'memory = "in", reply = "from:route:booked"')
BOOKED = Reply(status=201, body=b'{"number": 7}')
PAIR = {"ours": "A", "theirs": 7, "status": 201}


async def sent(bus: Harness, body: str = '{"id": "A"}') -> str:
    uid = (await bus.send("orders", body)).id
    await bus.settled()
    return uid


def pairs(bus: Harness) -> list[Any]:
    return [json.loads(body) for body in bus.targets["ids"].bodies]


@pytest.mark.slow
async def test_a_response_enters_its_route_once_with_the_variables_of_the_request() -> None:
    async with open_harness(CONFIG) as bus:
        bus.targets["erp"].answer("down", BOOKED)
        uid = await sent(bus)
        await bus.advance(60)
        assert (pairs(bus), await fate(bus, uid)) == ([PAIR], ("done", ""))
        assert await bus.bus.store.query(lambda db: db.execute("SELECT name, value FROM keyed").fetchall()) == [
            ("order", "A")
        ]
        assert await balanced(bus)


async def test_a_step_that_fails_on_a_response_holds_it_and_repeats_no_request() -> None:
    async with open_harness(CONFIG) as bus:
        bus.targets["erp"].answer(Reply(status=201, body=b'{"nr": 7}'))
        uid = await sent(bus)
        (held,) = await held_items.found(bus.bus.store, "quarantine")
        assert (held.route, await fate(bus, uid)) == ("booked", ("done", ""))
        await bus.apply_config(CONFIG.replace("body.number", "body.nr"))
        await held_items.release(bus.bus.store, "quarantine", Selection(), OperatorAction(what="release"))
        bus.bus.outbound.wake()
        await bus.settled()
        assert pairs(bus) == [PAIR]
        assert await bus.bus.store.query(
            lambda db: db.execute("SELECT attempts FROM delivery WHERE target = 'erp'").fetchall()
        ) == [(1,)]
        assert await balanced(bus)


async def test_a_delivery_without_a_response_is_not_silent() -> None:
    async with open_harness(CONFIG) as bus:
        await sent(bus)
        (held,) = await held_items.found(bus.bus.store, "quarantine")
        assert held.reason == "erp has the delivery, but there is no response for this route"
        assert await balanced(bus)


async def test_a_response_outlives_a_stop_before_its_steps(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    loaded, clock = load(write_config(tmp_path, CONFIG, {}), registry()), VirtualClock()
    with monkeypatch.context() as patch:
        patch.setattr(Splitter, "_start_all", lambda self, tasks: asyncio.sleep(0))
        async with open_config_harness(loaded, registry(), tmp_path, clock=clock) as bus:
            bus.targets["erp"].answer(BOOKED)
            await sent(bus)
            assert (len(bus.targets["erp"].taken), pairs(bus)) == (1, [])
    async with open_config_harness(loaded, registry(), tmp_path, clock=clock) as bus:
        await bus.settled()
        assert (bus.targets["erp"].received, pairs(bus)) == ([], [PAIR])


@pytest.mark.slow
@pytest.mark.parametrize(
    "text",
    [
        CONFIG.replace("""'body.id' } }]""", """'"A"' } }, { split = "body", keep = "undelivered" }]"""),
        CONFIG.replace(
            """{ set = { "local.order" = 'body.id' } }]""",
            """{ split = "body" }, { set = { "local.order" = 'body.id' } }]""",
        ).replace("[target.ids]", 'order_by = "all"\n[target.ids]'),
    ],
    ids=["parts that are only counted", "parts in order"],
)
async def test_each_part_has_its_response(text: str) -> None:
    async with open_harness(text) as bus:
        bus.targets["erp"].answer(BOOKED, BOOKED, BOOKED)
        await sent(bus, '[{"id": "A"}, {"id": "A"}, {"id": "A"}]')
        assert pairs(bus) == [PAIR] * 3
        assert await balanced(bus)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("answer", "status", "field", "value"),
    [
        (BOOKED, 200, "theirs", 7),
        (Reply(body=b"<"), 502, "state", "quarantined"),
        ("422", 502, "state", "dead"),
        ("ok", 502, "state", "quarantined"),
    ],
)
async def test_a_waiting_sender_gets_the_reply_of_that_route_or_the_failure(
    answer: Any, status: int, field: str, value: Any
) -> None:
    async with open_harness(WAITING) as bus:
        bus.targets["erp"].answer(answer)
        reply = (await asyncio.wait_for(bus.send("orders", '{"id": "A"}'), 30)).reply
        assert reply is not None and (reply.status, json.loads(reply.body)[field]) == (status, value)


@pytest.mark.slow
async def test_a_request_expires_with_the_sender_that_waits_for_its_response() -> None:
    async with open_harness(WAITING) as bus:
        bus.targets["erp"].answer("down for 10m")
        sending = asyncio.ensure_future(bus.send("orders", '{"id": "A"}'))
        await bus.run_until_done(900, sending)
        assert (await fate(bus, (await sending).id))[0] == "expired"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("old", "new", "code"),
    [
        ('"route:booked" }', '"booked" }', "response names a route"),
        ('"route:booked" }', '"route:boked" }', "E212"),
        ('target = "erp"', 'target = "route:booked"', "only a target has a response"),
        ("from = { route = true }", 'from = { memory = "other" }', "E183"),
        ('keys = { order = "{local.order}" }', 'once = "{local.order}"', "E622"),
        ('http = "POST http://127.0.0.1:1/orders"\nid_header = "Idempotency-Key"', 'file = "out"', "E820"),
        (
            "ours = 'local.order'",
            "ours = 'local.orders'",
            'E821 route "booked": no step sets local.orders before it is read; did you mean "order"?',
        ),
    ],
)
def test_the_check_finds_a_response_that_cannot_arrive(old: str, new: str, code: str) -> None:
    assert lint_messages(WAITING, whole=True) == []
    assert code in "\n".join(lint_messages(CONFIG.replace(old, new)))
