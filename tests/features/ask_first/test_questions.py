"""A delivery whose outcome is unknown is asked about before it is repeated (R16)."""

import asyncio
import json
import sqlite3
from contextlib import closing
from functools import partial

import pytest
from support.held_items import release_deliveries
from support.held_items import resend_deliveries as resend
from support.list_apis import serving
from support.waiting import until

from esb import MaybeSent, Receipt, Rejected, Reply, Unavailable
from esb.admin.store.backup import back_up_open
from esb.admin.store.dead_letters import retry_now
from esb.config.loader import load
from esb.engine.store.journal_chain import OperatorAction
from esb.engine.store.journeys import read_journey
from esb.engine.store.restored_copy import mark_copy
from esb.engine.store.sqlite.inflight_journal import encode_key
from esb.engine.store.startup import count_crashes
from esb.plugin.registry import load_plugins
from esb.testing.harness import open_config_harness, open_harness, write_config

WAIT_S = 20
OPERATOR = OperatorAction(what="release")
FOUND, NONE = Reply(body=b'{"total": 1, "first": {"number": 17}}'), Reply(body=b'{"total": 0}')
TOTAL = 'arrived = "reply.total > 0", not_arrived = "reply.total == 0"'
FIND = 'http = "GET http://shop.example.org/orders?id={body.id}"'


def config(shop="", question=TOTAL, find=FIND, route='to = ["shop"]', steps="", source="", bus=""):
    question += "" if "after" in question else f', after = "{WAIT_S}s"'
    return f"""
esb = 2
[bus]
{bus}
[defaults]
owner = "tests@example.org"
[target.find]
{find}
[target.shop]
http = "POST http://shop.example.org/orders"
ask_first = {{ target = "find", {question} }}
{shop}
[route.orders]
from = {{ http = "POST /orders"{source} }}
do = [{{ read = "json" }}{steps}]
{route}
"""


async def lost(bus, *answers, first="timeout", body='{"id": "A 1"}'):
    """Sends a message whose response is lost. `answers` are those to its questions."""
    bus.targets["shop"].answer(first)
    bus.targets["find"].answer(*answers)
    uid = (await bus.send("orders", body)).id
    await bus.settled()
    return uid


async def delivery(bus, uid):
    return (await bus.bus.store.query(read_journey, uid)).deliveries[-1]


async def operate(bus, action, uid):
    rows = [(await delivery(bus, uid)).row]
    await bus.bus.store.write(partial(action, rows=rows, act=OPERATOR))
    bus.bus.outbound.wake()
    await bus.advance(1)


def counts(bus):
    return len(bus.targets["shop"].received), len(bus.targets["find"].received)


def codes(row):
    return [attempt.code for attempt in row.attempt_rows]


def accepted_refusal(request):
    """A 404 that `ok` or `classes` of the asked target accepts."""
    request.exchange.response(404, NONE.body)
    return Receipt(reply=Reply(status=404, body=NONE.body))


def refusal(status, body=b"", kind=Rejected):
    def answer(request):
        request.exchange.response(status, body)
        raise kind(f"answered {status}")

    return answer


def cut_off(request):
    request.exchange.response(200, b'{"total": 0')
    return Receipt(note="200, the answer was cut off")


@pytest.mark.slow
@pytest.mark.parametrize(
    "first", ["timeout", MaybeSent("too long", is_answered=True), refusal(502, kind=Unavailable)], ids=str
)
async def test_a_delivery_that_has_arrived_is_not_sent_again_and_is_asked_about_only_after_the_wait(first):
    async with open_harness(config()) as bus:
        uid = await lost(bus, FOUND, first=first)
        await bus.advance(WAIT_S - 1)
        assert counts(bus) == (1, 0)
        await bus.advance(2)
        row = await delivery(bus, uid)
        assert (counts(bus), row.state, row.note) == ((1, 1), "delivered", "it has arrived: find answered 200")
        assert bus.targets["find"].received[0].values["http"] == "GET http://shop.example.org/orders?id=A%201"


@pytest.mark.slow
async def test_a_delivery_that_has_not_arrived_is_sent_again_and_each_lost_response_gets_its_own_question():
    async with open_harness(config()) as bus:
        uid = await lost(bus, NONE, NONE)
        bus.targets["shop"].answer("down", "timeout")
        await bus.advance(WAIT_S + 10)
        assert counts(bus) == (3, 1), "a refused connection needs no question"
        await bus.advance(WAIT_S)
        row = await delivery(bus, uid)
        assert (counts(bus), row.state) == ((4, 2), "delivered")
        assert codes(row) == ["D450", "D560", "D561", "D411", "D450", "D560", "D561"]
        assert len({request.id for request in bus.targets["find"].received}) == 2


@pytest.mark.slow
@pytest.mark.parametrize(
    ("question", "answer"),
    [
        (TOTAL, Reply(body=b"")),
        (TOTAL, Reply(body=b'{"total": 0')),
        (TOTAL, Reply(body=b"<html>Please sign in</html>", media_type="text/html")),
        (TOTAL, Reply(body=b'{"count": 0}')),
        (TOTAL, refusal(404, b'{"total": 0}')),
        (TOTAL, accepted_refusal),
        ("""arrived = "has(reply.id)", not_arrived = 'reply.text != "a status"' """, refusal(404, b'{"text": ""}')),
        (TOTAL, Rejected("no such column")),
        (TOTAL, ValueError("a bug")),
        (TOTAL, "ok"),
        ('arrived = "has(reply.entry)", not_arrived = "!has(reply.entry)"', refusal(404, b'{"issue": []}')),
        ('arrived = "has(reply.entry)", not_arrived = "!has(reply.entry)"', Reply(body=b" ")),
        ('arrived = "has(reply.entry)", not_arrived = "!has(reply.entry)"', Reply(body=b'{"entry": [')),
        ('arrived = "reply.total >= 0", not_arrived = "reply.total == 0"', NONE),
    ],
)
@pytest.mark.soak(ci_step=3)
async def test_an_answer_that_decides_nothing_parks_the_delivery(question, answer):
    async with open_harness(config(question=question)) as bus:
        uid = await lost(bus, answer)
        await bus.advance(3 * WAIT_S)
        row = await delivery(bus, uid)
        assert (counts(bus), row.state, codes(row)[-1]) == ((1, 1), "parked", "D562")
        assert row.reason.startswith("outcome unknown: find ")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("not_arrived", "answer"),
    [
        ("status == 404", refusal(404)),
        ("status == 404 && reply.Error.Code == 'NoOrder'", refusal(404, b"<Error><Code>NoOrder</Code></Error>")),
        ("reply == 'none'", Reply(body=b"none\n", media_type="text/plain")),
    ],
)
async def test_the_condition_says_which_answer_means_not_arrived(not_arrived, answer):
    async with open_harness(config(question=f'arrived = "reply.id != 0", not_arrived = "{not_arrived}"')) as bus:
        await lost(bus, answer)
        await bus.advance(WAIT_S + 1)
        assert counts(bus) == (2, 1)


@pytest.mark.slow
@pytest.mark.parametrize("failure", ["down", "timeout", "500", "429", "401", cut_off])
async def test_a_question_without_an_answer_is_asked_again(failure):
    async with open_harness(config()) as bus:
        uid = await lost(bus, failure, failure, FOUND)
        await bus.advance(WAIT_S + 10)
        row = await delivery(bus, uid)
        assert (counts(bus), row.state, codes(row)[1:]) == ((1, 3), "delivered", ["D560", "D563", "D563"])


@pytest.mark.slow
async def test_a_question_that_is_never_answered_parks_at_the_end_of_the_policy():
    shop = 'retry = "short"\n[retry.short]\ntransient = { max_age = "30s" }'
    async with open_harness(config(shop, find=f'{FIND}\noff = "moves"')) as bus:
        uid = await lost(bus)
        await bus.advance(120)
        assert (counts(bus), (await delivery(bus, uid)).state) == ((1, 0), "parked")


@pytest.mark.slow
@pytest.mark.parametrize(("answer", "state"), [(FOUND, "delivered"), (NONE, "dead")])
async def test_the_last_attempt_is_asked_about_too_whatever_the_policy_says_of_unknown(answer, state):
    shop = 'retry = "once"\n[retry.once]\ntransient = { attempts = 1 }\nunknown = { as = "park" }'
    async with open_harness(config(shop)) as bus:
        uid = await lost(bus, answer)
        await bus.advance(3 * WAIT_S)
        assert (counts(bus), (await delivery(bus, uid)).state) == ((1, 1), state)


@pytest.mark.slow
@pytest.mark.parametrize(("answer", "state"), [(FOUND, "delivered"), (NONE, "expired")])
async def test_a_delivery_expires_only_if_it_has_not_arrived(answer, state):
    async with open_harness(config('expires = "10s"')) as bus:
        uid = await lost(bus, answer)
        await bus.advance(WAIT_S + 1)
        assert (counts(bus), (await delivery(bus, uid)).state) == ((1, 1), state)


async def test_later_deliveries_of_the_key_wait_and_other_keys_go_on_r14():
    async with open_harness(config('order_by = "{body.id}"')) as bus:
        await lost(bus, NONE, body='{"id": "a", "n": 1}')
        await bus.send("orders", '{"id": "a", "n": 2}')
        await bus.send("orders", '{"id": "b", "n": 3}')
        await bus.advance(WAIT_S + 1)
        assert [json.loads(body)["n"] for body in bus.targets["shop"].bodies] == [3, 1, 2]


@pytest.mark.slow
async def test_each_delivery_of_a_batch_is_asked_about_and_only_the_missing_ones_are_sent_again():
    def find(request):
        return FOUND if request.values["http"].endswith("2") else NONE

    async with open_harness(config("batch = { count = 3 }")) as bus:
        await lost(bus, "down", find, find, find, body='{"id":1}')
        for number in (2, 3):
            await bus.send("orders", f'{{"id":{number}}}')
        await bus.advance(WAIT_S + 30)
        assert [json.loads(item.body) for item in bus.targets["shop"].received] == [
            [{"id": 1}, {"id": 2}, {"id": 3}],
            [{"id": 1}, {"id": 3}],
        ]


async def test_retrying_now_does_not_shorten_the_wait_but_asks_again_at_once():
    async with open_harness(config()) as bus:
        await lost(bus, "down")
        assert await bus.bus.store.write(partial(retry_now, target="shop", limit=10)) == 0
        await bus.advance(WAIT_S + 1)
        assert await bus.bus.store.write(partial(retry_now, target="shop", limit=10)) == 1


@pytest.mark.slow
@pytest.mark.parametrize(("answer", "sent"), [(FOUND, 1), (NONE, 2), (Reply(), 2)])
async def test_a_released_delivery_is_asked_about_at_once_and_sent_unless_it_has_arrived(answer, sent):
    async with open_harness(config()) as bus:
        uid = await lost(bus, Reply(), "down", answer)
        await bus.advance(WAIT_S + 1)
        await operate(bus, release_deliveries, uid)
        await bus.advance(20)
        assert (counts(bus), (await delivery(bus, uid)).state) == ((sent, 3), "delivered")


@pytest.mark.slow
async def test_a_replay_is_sent_without_a_question_and_the_first_delivery_is_no_proof_of_its_arrival():
    async with open_harness(config()) as bus:
        uid = await lost(bus, FOUND, first="ok")
        bus.targets["shop"].answer("timeout")
        await operate(bus, resend, uid)
        assert counts(bus) == (2, 0)
        await bus.advance(WAIT_S)
        row = await delivery(bus, uid)
        assert row.state == "parked"
        assert "cannot tell this replay from the first delivery" in row.reason


@pytest.mark.slow
@pytest.mark.parametrize(
    ("given", "body"),
    [
        ("", {"id": 'A "1"', "n": 2}),
        (', with = "{body.id}"', 'A "1"'),
        (', with = "{{{body.id}}}-{body.n}"', '{A "1"}-2'),
        (""", with = "{ {'order': body.id, 'n': body.n} }" """, {"order": 'A "1"', "n": 2}),
    ],
)
async def test_the_question_has_the_body_of_the_delivery_or_its_own(given, body):
    find = 'http = "POST http://shop.example.org/search"\nonly_reads = true'
    async with open_harness(config(question=TOTAL + given, find=find)) as bus:
        await lost(bus, FOUND, body=json.dumps({"id": 'A "1"', "n": 2}))
        await bus.advance(WAIT_S + 1)
        assert json.loads(bus.targets["find"].bodies[0]) == body


async def test_a_delivery_that_was_planned_without_the_values_of_its_question_is_parked():
    async with open_harness(config()) as bus:
        uid = await lost(bus, NONE)
        await bus.apply_config(config(find=FIND.replace("body.id", "body.number")))
        await bus.advance(WAIT_S + 1)
        assert (counts(bus), (await delivery(bus, uid)).state) == ((1, 0), "parked")


async def test_a_step_gets_the_response_from_the_answer_to_the_question():
    text = config(
        question=f'{TOTAL}, after = "5s", response = "reply.first"',
        steps=', { enrich = "shop", with = "{body}", into = "body.order" }, { write = "json" }',
        route='to = ["erp"]\n[target.erp]\nmemory = "erp"',
    )
    async with open_harness(text) as bus:
        await lost(bus, FOUND)
        await bus.advance(6)
        assert json.loads(bus.targets["erp"].bodies[0]) == {"id": "A 1", "order": {"number": 17}}
        assert counts(bus) == (1, 1)


async def test_a_waiting_sender_gets_the_response_from_the_answer_to_the_question():
    text = config(question=f'{TOTAL}, after = "5s", response = "reply.first"', source=', reply = "from:shop"')
    async with open_harness(text) as bus:
        bus.targets["shop"].answer("timeout")
        bus.targets["find"].answer(FOUND)
        sender = asyncio.ensure_future(bus.send("orders", '{"id": 1}'))
        await until(lambda: counts(bus) == (1, 0))
        await bus.advance(6)
        assert (await sender).reply.body == b'{"number":17}'


@pytest.mark.slow
async def test_the_journey_has_no_hidden_value_and_nothing_of_the_answer():
    text = config(bus='hide = ["id"]')
    async with open_harness(text) as bus:
        answers = Unavailable("the index of DE0212 is gone"), Reply(body=b'{"total": 0, "name": "Doe"}')
        uid = await lost(bus, *answers, body='{"id": "DE0212"}')
        await bus.advance(WAIT_S + 10)
        row = await delivery(bus, uid)
        assert codes(row)[-2:] == ["D563", "D561"]
        assert "the index of" in repr(row)
        assert "DE0212" not in repr(row.attempt_rows)
        assert "Doe" not in repr(row)


async def test_a_target_that_only_reads_is_asked_again_and_never_parks():
    text = config().replace("ask_first =", 'only_reads = true\nretry = "careful"\n#')
    async with open_harness(text + '[retry.careful]\nunknown = { as = "park" }') as bus:
        uid = await lost(bus)
        bus.targets["shop"].answer(MaybeSent("too long", is_answered=True))
        await bus.advance(10)
        assert (counts(bus), (await delivery(bus, uid)).state) == ((3, 0), "delivered")


def opened(folder, text, **more):
    registry = load_plugins()
    return open_config_harness(load(write_config(folder, text, {}), registry), registry, folder, **more)


@pytest.mark.slow
async def test_the_wait_counts_on_through_a_restart(tmp_path):
    async with opened(tmp_path, config()) as bus:
        await lost(bus, FOUND)
        await bus.advance(WAIT_S - 10)
    async with opened(tmp_path, config(), clock=bus.clock, doubles=bus.targets) as bus:
        await bus.advance(9)
        assert counts(bus) == (1, 0)
        await bus.advance(2)
        assert counts(bus) == (1, 1)


async def test_questions_do_not_end_the_count_of_crashes_r15():
    async with open_harness(config()) as bus:
        uid = await lost(bus, NONE, NONE)
        row = (await delivery(bus, uid)).row
        crash = partial(count_crashes, deliveries=[row], others=[("active", encode_key(row).hex())])
        assert await bus.bus.store.write(crash) == 0
        await bus.advance(WAIT_S + 1)
        assert counts(bus) == (1, 0), "after a crash the wait begins anew"
        assert [await bus.bus.store.write(crash) for _ in range(2)] == [0, 1]


@pytest.mark.slow
@pytest.mark.parametrize("event", ["restore", "power failure"])
async def test_all_waiting_deliveries_are_asked_about_after_one_wait_when_attempts_are_lost_r29(tmp_path, event):
    shop, folder = 'order_by = "all"', tmp_path / "copy" if event == "restore" else tmp_path
    async with opened(tmp_path, config(f'{shop}\noff = "later"')) as bus:
        for number in range(3):
            await bus.send("orders", f'{{"id":{number}}}')
        if event == "restore":
            await back_up_open(bus.bus.store, folder / "var")
    with closing(sqlite3.connect(folder / "var" / "esb.db")) as db, db:
        if event == "restore":
            mark_copy(db, bus.clock.now())
        else:
            db.execute("UPDATE node SET clean = 0, boot = 'another'")
    bus.clock.advance(5)
    bus.targets["find"].answer(FOUND, FOUND, NONE)
    async with opened(folder, config(shop), clock=bus.clock, doubles=bus.targets) as bus:
        for name in ("shop", "find") if event == "restore" else ():
            await bus.bus.pauses.resume("target", name)
        await bus.advance(WAIT_S - 1)
        assert counts(bus) == (0, 0)
        await bus.advance(5)
        await bus.send("orders", '{"id":3}')
        await bus.settled()
        assert (counts(bus), bus.targets["shop"].bodies) == ((2, 3), [b'{"id":2}', b'{"id":3}'])


@pytest.mark.slow
@pytest.mark.parametrize(("total", "state"), [(0, "parked"), (1, "delivered")])
async def test_the_first_page_of_a_list_can_show_an_arrival_but_no_absence(total, state):
    page = {"total": total, "@odata.nextLink": "/orders?page=2"}
    with serving(lambda _: page) as api:
        async with open_harness(config(find=FIND.replace("http://shop.example.org", api.url)), real=["find"]) as bus:
            bus.targets["shop"].answer("timeout")
            uid = (await bus.send("orders", '{"id": "A"}')).id
            await bus.settled()
            await bus.advance(WAIT_S + 1)
            assert ((await delivery(bus, uid)).state, len(bus.targets["shop"].received)) == (state, 1)


@pytest.mark.slow
@pytest.mark.parametrize("more", ["", "open_after = 3\nprobe_every = '5s'"])
async def test_a_question_does_not_use_up_the_probe_of_a_paused_target(more):
    async with open_harness(config(shop=f'timeout = "10m"\n{more}')) as bus:
        bus.targets["shop"].answer(*["timeout"] * 3)
        bus.targets["find"].answer(NONE, NONE, NONE)
        for number in range(3):
            await bus.send("orders", json.dumps({"id": number}))
        await bus.settled()
        await bus.advance(WAIT_S + 6)
        assert counts(bus) == (6, 3)
