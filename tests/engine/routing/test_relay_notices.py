"""A route honours the reply address, the correlation id and the expiration of a sender, or holds the message."""

from datetime import UTC, datetime

import pytest
from support import amqp_bus

from esb.config.loader import load_with_warnings
from esb.plugin.registry import load_plugins
from esb.testing.harness import open_harness, write_config

SOURCES = {
    "amqp": 'amqp = "amqp://127.0.0.1:1", queue = "in"',
    "mqtt": 'mqtt = "mqtt://127.0.0.1:1", topic = "in", client_id = "esb"',
    "stomp": 'stomp = "stomp://127.0.0.1:1", queue = "in"',
}
TARGETS = {
    "amqp": 'amqp = "amqp://127.0.0.1:1"\nrouting_key = "out"',
    "mqtt": 'mqtt = "mqtt://127.0.0.1:1"\ntopic = "out"',
    "stomp": 'stomp = "stomp://127.0.0.1:1"\nqueue = "out"',
    "kafka": 'kafka = "127.0.0.1:1"\ntopic = "out"',
    "http": 'http = "PUT http://127.0.0.1:1/out"',
}
EXPIRATIONS = {"amqp": "expiration", "mqtt": "expiry", "stomp": "expires"}
REQUEST = {"reply_to": "answers", "correlation_id": "c-1"}
TO = 'to = ["out"]'
LATE = "a message is delivered after its sender's expiration"


def relay(source="amqp", target="amqp", *, keys="", route=TO, reply=""):
    return (
        f'esb = 2\n[defaults]\nowner = "a@example.org"\n[target.out]\n{TARGETS[target]}\n{keys}\n'
        f"[route.in]\nfrom = {{ {SOURCES[source]}{reply} }}\n{route}\n"
    )


def delayed(*steps):
    return f'do = [{", ".join(steps)}{", " * bool(steps)}{{ delay = "10s" }}]\n{TO}'


def expiration(kind, bus, seconds):
    time = datetime.fromtimestamp(bus.clock.now() + seconds, UTC)
    return {EXPIRATIONS[kind]: {"amqp": f"{seconds}000ms", "mqtt": seconds, "stomp": time}[kind]}


async def held(bus):
    """The reasons of the held messages and deliveries."""
    await bus.settled()
    query = (
        "SELECT reason FROM message WHERE state = 'quarantined' "
        "UNION ALL SELECT error FROM delivery WHERE state = 'parked'"
    )
    return await bus.bus.store.query(lambda db: [reason for (reason,) in db.execute(query)])


def warns(text, folder):
    return "W551" in [
        problem.code for problem in load_with_warnings(write_config(folder, text, {}), load_plugins(), {}, folder)[1]
    ]


@pytest.mark.slow
@pytest.mark.parametrize(("source", "target"), [*((kind, kind) for kind in SOURCES), ("amqp", "kafka")])
async def test_a_relay_holds_a_request_until_it_passes_its_reply_address_on(source, target, tmp_path):
    address, _ = request = {"response_topic": "a", "correlation_data": "01"} if source == "mqtt" else REQUEST
    assert warns(relay(source, target), tmp_path) == (source == target != "mqtt")
    async with open_harness(relay(source, target)) as bus:
        await bus.send("in", "plain", about=dict.fromkeys(request, ""))
        await bus.send("in", "held", about=request, can_reject=False)
        [reason] = await held(bus)
        assert f"relayed without its {address}" in reason
        for patterns in ("[]", '["*"]'):
            await bus.apply_config(relay(source, target, keys=f"pass_headers = {patterns}"))
            await bus.send("in", "request", about=request)
            assert len(await held(bus)) == 1


COPY = '[target.copy]\nlike = "out"\nrouting_key = "copy"\n'
WRAP = 'answer = "source.reply_to"\nid = "source.correlation_id"'
FURTHER = '[route.b]\nfrom = { route = true }\nto = ["copy"]'
ROUTES = {
    "no broker": (relay(target="http"), False, False),
    "the source replies": (relay(reply=', reply = "200 after delivered"'), False, False),
    "own values": (relay(keys='reply_to = "mine"\nheaders = { id = "{source.correlation_id}" }'), False, False),
    "like": (relay(keys=f"pass_headers = []\n{COPY}", route='to = ["out", "copy"]'), False, False),
    "a map": (
        relay(route=f'do = [{{ read = "text" }}, {{ map = "m" }}, {{ write = "json" }}]\n{TO}\n[map.m]\n{WRAP}'),
        False,
        False,
    ),
    "a further route passes them": (
        relay(keys=f'{COPY}pass_headers = ["*"]', route=f'to = ["out", "route:b"]\n{FURTHER}'),
        False,
        True,
    ),
    "a remark": (relay(route=f'about = "ignores source.reply_to"\n{TO}'), True, True),
    "own headers": (relay(keys='headers = { a = "b" }'), True, False),
    "other headers": (relay(keys='pass_headers = ["tenant"]'), True, False),
    "a second route": (relay(route=f'to = ["route:b"]\n[route.b]\nfrom = {{ route = true }}\n{TO}'), True, True),
    "a copy": (
        relay(keys=f'{COPY}pass_headers = ["*"]', route='to = ["out", "copy"]'),
        False,
        True,
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", ROUTES)
@pytest.mark.soak(ci_step=3)
async def test_only_a_request_that_nobody_can_answer_is_held(name, tmp_path):
    text, is_held, is_warned = ROUTES[name]
    assert warns(text, tmp_path) == is_warned
    async with open_harness(text) as bus:
        await bus.send("in", "request", about=REQUEST, can_reject=False)
        assert bool(await held(bus)) == is_held


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "keys"), [("amqp", ""), ("mqtt", 'expires = "1h"'), ("stomp", 'batch = { count = 2, wait = "1s" }')]
)
async def test_a_late_delivery_is_held_with_the_step_that_prevents_it(kind, keys):
    step = f'{{ expire = "{{source.{EXPIRATIONS[kind]}}}" }}'
    async with open_harness(relay(kind, "http", keys=keys, route=delayed())) as bus:
        await bus.send("in", "1", about=expiration(kind, bus, 60))
        await bus.advance(20)
        assert await held(bus) == []
        await bus.send("in", "2", about=expiration(kind, bus, 2))
        await bus.advance(20)
        reasons = await held(bus)
        assert [LATE in reason and step in reason for reason in reasons] == ([] if "expires" in keys else [True])

        await bus.apply_config(relay(kind, "http", route=delayed(step)))
        bus.targets["out"].forget()
        await bus.send("in", "late", about=expiration(kind, bus, 2))
        await bus.send("in", "in time", about=expiration(kind, bus, 60))
        await bus.send("in", "null", about={EXPIRATIONS[kind]: None})
        await bus.send("in", "without")
        await bus.advance(20)
        assert sorted(bus.targets["out"].bodies) == [b"in time", b"null", b"without"]
        assert await held(bus) == reasons


@pytest.mark.slow
@pytest.mark.parametrize(
    ("template", "value", "state"),
    [
        ("{body.v}", '"5s"', "expired"),
        ("{body.v}", '""', "done"),
        ("{body.v}s", "15", "done"),
        ("{duration(body.v)}", '"5s"', "expired"),
        ("{body.v}", '"2001-01-01T00:00:00+02:00"', "expired"),
        ("{timestamp(body.v)}", '"2201-01-01T00:00:00Z"', "done"),
        ("{body.v}", '"2201-01-01T00:00:00"', "quarantined"),
        ("{body.v}", "5000", "quarantined"),
        ("{body.other}", '"5s"', "quarantined"),
    ],
)
@pytest.mark.soak(ci_step=4)
async def test_expire_takes_a_duration_or_a_time_and_guesses_no_unit_or_zone(template, value, state):
    async with open_harness(relay(route=delayed('{ read = "json" }', f'{{ expire = "{template}" }}'))) as bus:
        accepted = await bus.send("in", f'{{"v": {value}}}', can_reject=False)
        await bus.advance(20)
        assert await amqp_bus.state(bus.bus, accepted.id) == state


@pytest.mark.parametrize("reply", ["", ', reply = "from:out"'])
async def test_an_expiration_of_0_allows_an_immediate_delivery_and_the_wait_for_room_counts(reply):
    route = f'do = [{{ expire = "{{source.expiration}}" }}]\n{TO}'
    async with open_harness(relay(target="http", route=route, reply=reply)) as bus:
        await bus.send("in", "now", about={"expiration": "0ms"})
        await bus.send("in", "late", about={"expiration": "5000ms", "waited": 6.0})
        await bus.settled()
        assert bus.targets["out"].bodies == [b"now"]


async def test_a_late_delivery_behind_the_first_of_a_batch_is_held():
    async with open_harness(relay(target="http", keys='batch = { count = 3, wait = "10s" }')) as bus:
        await bus.send("in", "1")
        await bus.send("in", "2", about={"expiration": "2000ms"})
        await bus.advance(20)
        assert [LATE in reason for reason in await held(bus)] == [True]
