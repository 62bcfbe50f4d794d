"""A sender waits for an answer from other routes or from a later message. A late answer is not lost (R6)."""

import asyncio
import json
from pathlib import Path
from typing import Any

import pytest

from esb.clock import VirtualClock
from esb.config.loader import load
from esb.engine.store.outbox.accounting import check_accounting_now
from esb.engine.store.outbox.engine_queries import message_state
from esb.errors import Rejected
from esb.plugin.registry import load_plugins
from esb.plugin.targets import Reply
from esb.testing.harness import Harness, open_config_harness, open_harness, write_config

HEAD = """esb = 2
[defaults]
owner = "tests@example.org"
[target.erp]
http = "POST http://127.0.0.1:1/orders"
[target.log]
http = "POST http://127.0.0.1:1/log"
[target.crm]
http = "GET http://127.0.0.1:1/customers/{body}"
"""
HOPS = """[route.orders]
from = { http = "POST /r", reply = { from = "FROM", timeout = "20s" } }
to = ["route:check", "log"]
[route.check]
from = { route = true }
do = [{ read = "json" }, STEPS { write = "json" }]
to = ["route:erp"]
[route.erp]
from = { route = true }
do = [{ read = "json" }, { reply = '{ {"seen": body.n} }', if = "body.n > 0" }]
to = ["erp"]
"""
ASKS = '{ enrich = "crm", with = "{body.n}", into = "body.told", miss = "null" },'
PARTS = '{ split = "body.items", carry = { n = "body.n" } }, { gather = "split", into = "list" },'
LATER = """[route.orders]
from = { http = "POST /r", reply = { from = "route:confirmed", timeout = "20s" } }
do = [{ read = "json" }]
keys = { order = "{body.order}" }
to = ["erp"]
[route.confirmed]
from = { http = "POST /confirmed" }
do = [{ read = "json" }, { answers = "KEY", with = "{body.result}" }]
"""


def config_text(text: str, **words: str) -> str:
    for word, value in words.items():
        text = text.replace(word, value)
    return HEAD + text


def output(reply: Reply | None) -> tuple[int, Any]:
    assert reply is not None
    return reply.status, json.loads(reply.body)


async def asked(bus: Harness, seconds: float = 30, **body: Any) -> tuple[str, int, Any]:
    """The message's id, and what its sender hears."""
    sender = asyncio.ensure_future(bus.send("orders", json.dumps(body)))
    await bus.advance(seconds)
    await asyncio.wait([sender], timeout=30)  # it may still read the store; the clock of the bus stands still
    assert sender.done()
    return sender.result().id, *output(sender.result().reply)


async def state(bus: Harness, uid: str) -> tuple[str, str]:
    found = await bus.bus.store.read(message_state, uid)
    assert found is not None
    return found.state, found.reason


@pytest.mark.slow
@pytest.mark.parametrize("steps", ["", ASKS])
async def test_the_answer_of_a_target_comes_back_over_several_routes_r6(steps: str) -> None:
    async with open_harness(config_text(HOPS, FROM="erp", STEPS=steps)) as bus:
        bus.targets["erp"].answer("down", Reply(status=201, body=b'{"order": 7}', headers={"location": "/7"}))
        bus.targets["crm"].answer("down", Reply(status=200, body=b"{}"))
        uid, status, body = await asked(bus, n=1)
        assert (status, body) == (201, {"order": 7})
        found = await bus.bus.store.sources.sender_status(uid)
        assert found is not None and found.answer is not None and found.answer.headers == {"location": "/7"}
        assert (await bus.bus.store.query(check_accounting_now)).balanced


@pytest.mark.slow
@pytest.mark.parametrize("steps", ["", ASKS])
async def test_a_reply_in_a_following_route_answers_the_first_sender(steps: str) -> None:
    async with open_harness(config_text(HOPS, FROM="route:erp", STEPS=steps)) as bus:
        bus.targets["erp"].answer("down for 1h")
        bus.targets["crm"].answer("down", Reply(status=200, body=b"{}"))
        assert (await asked(bus, n=3))[1:] == (200, {"seen": 3})


@pytest.mark.slow
async def test_the_answer_comes_back_through_parts_that_come_together() -> None:
    text = config_text(HOPS, FROM="erp", STEPS="").replace(
        'to = ["route:check", "log"]', f'do = [{{ read = "json" }}, {PARTS} {{ write = "json" }}]\nto = ["erp"]'
    )
    async with open_harness(text) as bus:
        bus.targets["erp"].answer(Reply(status=200, body=b'{"order": 7}'))
        assert (await asked(bus, n=1, items=[1, 2]))[1:] == (200, {"order": 7})


@pytest.mark.parametrize("steps", ["", ASKS])
@pytest.mark.parametrize("wanted", ["erp", "route:erp"])
@pytest.mark.slow
async def test_a_sender_learns_at_once_that_its_message_was_set_aside_on_its_way(wanted: str, steps: str) -> None:
    async with open_harness(config_text(HOPS, FROM=wanted, STEPS=steps)) as bus:
        bus.targets["crm"].answer(Reply(status=200, body=b"{}"))
        uid, status, body = await asked(bus, 1, n="x")
        assert (status, body["id"], body["state"]) == (502, uid, "quarantined")


@pytest.mark.slow
async def test_a_dead_delivery_behind_other_routes_is_reported_with_the_id_that_the_sender_knows() -> None:
    async with open_harness(config_text(HOPS, FROM="erp", STEPS="")) as bus:
        bus.targets["erp"].answer(Rejected("status 400"))
        uid, status, body = await asked(bus, n=1)
        assert (status, body["id"], body["state"]) == (502, uid, "dead")


@pytest.mark.slow
async def test_no_answer_in_time_is_a_202_and_the_late_one_stands_at_the_address_of_the_message_r6() -> None:
    text = config_text(HOPS, FROM="route:erp", STEPS=ASKS)
    async with open_harness(text) as bus:
        bus.targets["crm"].answer("down for 1m", Reply(status=200, body=b"{}"))
        uid, status, body = await asked(bus, n=3)
        assert (status, body) == (202, {"id": uid, "state": "open"})
        await bus.advance(600)
        found = await bus.bus.store.sources.sender_status(uid)
        assert found is not None and found.answer is not None
        assert json.loads(found.answer.body) == {"seen": 3}


async def test_an_answer_that_comes_as_a_message_of_its_own_finds_the_sender_by_a_business_key_or_an_id() -> None:
    async with open_harness(config_text(LATER, KEY="{body.about}")) as bus:
        for about in (lambda: "4711", lambda: bus.targets["erp"].taken[-1].id):
            sender = asyncio.ensure_future(bus.send("orders", '{"order": 4711}'))
            await bus.settled()
            assert not sender.done()
            answer = await bus.send("confirmed", json.dumps({"about": about(), "result": {"ok": True}}))
            assert await bus.run_until_done(1, sender)
            assert output(sender.result().reply) == (200, {"ok": True})
            assert (await state(bus, answer.id))[0] == "done"
        assert (await bus.bus.store.query(check_accounting_now)).balanced


@pytest.mark.slow
async def test_an_answer_that_is_late_or_for_nobody_is_parked_with_the_reason_r6() -> None:
    async with open_harness(config_text(LATER, KEY="{body.about}")) as bus:
        uid, status, _ = await asked(bus, order=4711)
        assert status == 202
        reasons = []
        for about in ("4711", "4711", "4712"):
            answer = await bus.send("confirmed", json.dumps({"about": about, "result": 1}))
            await bus.settled()
            reasons.append(await state(bus, answer.id))
        assert reasons == [
            ("unmatched", f"late: the sender of {uid} does not wait any more"),
            ("unmatched", f"{uid} already had its reply"),
            ("unmatched", "no caller waits for a reply to '4712'"),
        ]
        found = await bus.bus.store.sources.sender_status(uid)
        assert found is not None and found.answer is not None and found.answer.body == b"1"
        assert (await bus.bus.store.query(check_accounting_now)).balanced


@pytest.mark.slow
async def test_after_a_restart_a_repeat_of_the_request_gets_the_answer_that_came_meanwhile_r3(tmp_path: Path) -> None:
    registry, clock = load_plugins(), VirtualClock()
    text = config_text(LATER, KEY="{body.about}").replace(
        "[route.confirmed]", 'once = "{body.order}"\n[route.confirmed]'
    )
    loaded = load(write_config(tmp_path, text, {}), registry)
    async with open_config_harness(loaded, registry, tmp_path, clock=clock) as bus:
        sender = asyncio.ensure_future(bus.send("orders", '{"order": 4711}'))
        await bus.settled()
        assert len(bus.targets["erp"].taken) == 1
        sender.cancel()
    async with open_config_harness(loaded, registry, tmp_path, clock=clock) as bus:
        await bus.send("confirmed", '{"about": "4711", "result": "yes"}')
        assert (await asked(bus, order=4711))[1:] == (200, "yes")
        assert bus.targets["erp"].taken == []


@pytest.mark.parametrize(("late", "taken"), [("expire", 0), ("deliver", 1)])
@pytest.mark.parametrize("steps", ["", ASKS])
@pytest.mark.slow
async def test_a_message_whose_sender_no_longer_waits_is_not_sent_over_other_routes_either_r6(
    steps: str, late: str, taken: int
) -> None:
    text = config_text(HOPS, FROM="erp", STEPS=steps).replace('"20s" }', f'"20s", late = "{late}" }}')
    async with open_harness(text) as bus:
        bus.targets["crm"].answer(Reply(status=200, body=b"{}"))
        bus.targets["erp"].answer("down for 1m")
        _, status, _ = await asked(bus, n=1)
        await bus.advance(600)
        assert (status, len(bus.targets["erp"].taken)) == (202, taken)
        assert (await bus.bus.store.query(check_accounting_now)).balanced


async def test_an_answer_that_is_handed_on_twice_under_one_key_is_joined_once_r3() -> None:
    text = config_text(LATER, KEY="{body.about}").replace(
        'from = { http = "POST /confirmed" }', 'from = { route = true }\nonce = "{body.about}"'
    )
    text += '[route.inbox]\nfrom = { http = "POST /inbox" }\nto = ["route:confirmed"]\n'
    async with open_harness(text) as bus:
        sender = asyncio.ensure_future(bus.send("orders", '{"order": 4711}'))
        await bus.settled()
        for _ in range(2):
            await bus.send("inbox", '{"about": "4711", "result": 1}')
            await bus.settled()
        assert output(sender.result().reply) == (200, 1)
        assert (await bus.bus.store.query(check_accounting_now)).balanced


@pytest.mark.slow
async def test_a_late_answer_of_a_target_of_the_route_itself_stands_at_the_address_too_r6() -> None:
    text = """[route.orders]
from = { http = "POST /r", reply = { from = "erp", timeout = "20s", late = "deliver" } }
to = "erp"
"""
    async with open_harness(HEAD + text) as bus:
        bus.targets["erp"].answer("down for 1m", Reply(status=200, body=b'{"order": 7}'))
        uid, status, _ = await asked(bus, n=1)
        await bus.advance(600)
        found = await bus.bus.store.sources.sender_status(uid)
        assert status == 202 and found is not None and found.answer is not None
        assert found.answer.body == b'{"order": 7}'


async def test_an_answer_for_nobody_is_set_aside_also_before_steps_that_make_requests() -> None:
    text = config_text(LATER, KEY="{body.about}").replace(
        'with = "{body.result}" }]',
        'with = "{body.result}" }, { enrich = "crm", with = "{body.about}", into = "body.told" }]',
    )
    async with open_harness(text) as bus:
        answer = await bus.send("confirmed", '{"about": "4712", "result": 1}')
        await bus.advance(5)
        assert await state(bus, answer.id) == ("unmatched", "no caller waits for a reply to '4712'")
        assert bus.targets["crm"].received == []
        assert (await bus.bus.store.query(check_accounting_now)).balanced


async def test_a_repeat_waits_for_the_answer_that_the_first_request_waits_for_r3() -> None:
    once = 'do = [{ read = "json" }]\nonce = "{body.n}"\nto = ["route:check", "log"]'
    text = config_text(HOPS, FROM="erp", STEPS="").replace('to = ["route:check", "log"]', once)
    async with open_harness(text) as bus:
        bus.targets["erp"].answer("down", Reply(status=200, body=b'{"order": 7}'))
        both = [asyncio.ensure_future(bus.send("orders", '{"n": 1}'))]
        await bus.settled()
        both.append(asyncio.ensure_future(bus.send("orders", '{"n": 1}')))
        await bus.advance(15)
        assert [output(answer.reply) for answer in await asyncio.gather(*both)] == [(200, {"order": 7})] * 2
        assert len(bus.targets["erp"].taken) == 1


SPLITS = """[route.orders]
from = { http = "POST /r", reply = { from = "FROM", timeout = "20s" } }
do = [{ read = "json" }]
once = "{body.n}"
to = ["route:parts"]
[route.parts]
from = { route = true }
do = [{ read = "json" }, { split = "body.items" }, STEPS { write = "json" }]
to = ["erp"]
"""
RIGHT = '{ keep = "body.v > 0", reason = "returned" },'
TOGETHER = '{ gather = "split", into = "list" },'
TOLD = '{ enrich = "crm", with = "{body.v}", into = "body.told", miss = "null" },'


AFTER = '{ set = { "body.n" = "body[0].v / 2" } },'
ITEMS = [{"v": "a"}, {"v": "b"}]


@pytest.mark.parametrize(
    ("wanted", "steps"),
    [
        ("erp", RIGHT),
        ("erp", TOLD + RIGHT),
        ("erp", TOGETHER + AFTER),
        ("erp", TOLD + TOGETHER + AFTER),
        ("route:parts", RIGHT + '{ reply = "{body}" },'),
        ("route:parts", TOGETHER + AFTER + '{ reply = "{body}" },'),
    ],
)
@pytest.mark.slow
async def test_a_sender_and_a_repeat_learn_at_once_that_all_parts_of_the_message_were_set_aside_r6(
    wanted: str, steps: str
) -> None:
    async with open_harness(config_text(SPLITS, FROM=wanted, STEPS=steps)) as bus:
        bus.targets["crm"].answer(*[Reply(status=200, body=b"{}")] * 2)
        for _ in range(2):
            uid, status, body = await asked(bus, 0, n=1, items=ITEMS)
            assert (status, body["id"], body["state"]) == (502, uid, "quarantined")
            assert body["detail"]
        assert (await bus.bus.store.query(check_accounting_now)).balanced


@pytest.mark.slow
async def test_a_sender_waits_while_one_part_may_still_be_answered_r6() -> None:
    async with open_harness(config_text(SPLITS, FROM="erp", STEPS="")) as bus:
        bus.targets["erp"].answer(Rejected("status 400"), "down", Reply(status=200, body=b'{"order": 7}'))
        for _ in range(2):
            assert (await asked(bus, 15, n=1, items=ITEMS))[1:] == (200, {"order": 7})


async def test_a_sender_and_a_repeat_learn_that_the_last_part_is_dead_r6() -> None:
    async with open_harness(config_text(SPLITS, FROM="erp", STEPS=RIGHT)) as bus:
        bus.targets["erp"].answer(Rejected("status 400"), Rejected("status 422"))
        for _ in range(2):
            uid, status, body = await asked(bus, 0, n=1, items=[{"v": 1}, {"v": 2}])
            assert (status, body["id"], body["state"]) == (502, uid, "dead")


async def test_a_broken_list_of_parts_is_reported_to_the_sender_r6() -> None:
    async with open_harness(config_text(SPLITS, FROM="erp", STEPS="")) as bus:
        for _ in range(2):
            uid, status, body = await asked(bus, 0, n=1, items=7)
            assert (status, body["id"], body["state"]) == (502, uid, "quarantined")


@pytest.mark.slow
async def test_parts_are_gathered_as_soon_as_the_last_was_set_aside_after_a_request() -> None:
    async with open_harness(
        config_text(SPLITS, FROM="erp", STEPS=TOLD + RIGHT + TOGETHER.replace('"split"', '"split", whole = false'))
    ) as bus:
        bus.targets["crm"].answer(*[Reply(status=200, body=b"{}")] * 2)
        assert (await asked(bus, 0, n=1, items=ITEMS))[1] == 200
        assert bus.targets["erp"].bodies == [b"[]"]


@pytest.mark.slow
async def test_a_repeat_waits_for_the_answer_to_the_gathered_message_r3() -> None:
    text = config_text(SPLITS, FROM="erp", STEPS=TOGETHER).replace(
        'do = [{ read = "json" }]\nonce = "{body.n}"\nto = ["route:parts"]\n[route.parts]\nfrom = { route = true }',
        'once = "{body.n}"',
    )
    async with open_harness(text) as bus:
        bus.targets["erp"].answer("down", Reply(status=200, body=b'{"order": 7}'))
        first = asyncio.ensure_future(bus.send("orders", json.dumps({"n": 1, "items": ITEMS})))
        await bus.settled()
        assert (await asked(bus, 15, n=1, items=ITEMS))[1:] == (200, {"order": 7})
        assert output((await first).reply) == (200, {"order": 7})


@pytest.mark.slow
async def test_a_repeat_learns_that_the_awaited_message_has_expired_r3() -> None:
    async with open_harness(config_text(SPLITS, FROM="erp", STEPS=TOGETHER)) as bus:
        bus.targets["erp"].answer("down for 1h")
        assert (await asked(bus, 60, n=1, items=ITEMS))[1] == 202
        uid, status, body = await asked(bus, 0, n=1, items=ITEMS)
        assert (status, body["id"], body["state"]) == (502, uid, "expired")
