"""The source and the target `stomp` with a real Artemis."""

import asyncio
import json
from contextlib import asynccontextmanager, suppress
from uuid import uuid4

import pytest
import stompman
from esb_plugins.adapters.stomp import SOURCE, TARGET
from support import amqp_bus
from support.plugin_context import FakeAccept, FakeServices, make_context, options_of, running
from support.servers.artemis import PASSWORD, USER
from support.stomp_peers import other_client
from support.waiting import record_calls, until

from esb import Busy, Delivery, DeliveryError, Incoming, Rejected, Unauthorized, Unavailable

pytestmark = pytest.mark.timeout(600)
LOGIN = {"user": USER, "password": "secret:mq"}
ERP = '[target.erp]\nmemory = "erp"\n'


@pytest.fixture
def queue():
    return f"q{uuid4().hex[:10]}"


@pytest.fixture
async def other(artemis):
    async with other_client(artemis.port) as client:
        yield client


@pytest.fixture
def bus(artemis, tmp_path, monkeypatch):
    """Opens a bus. BROKER in its text stands for the address and the login in an inline table, LINES for them in lines."""
    monkeypatch.setenv("MQ_PASSWORD", PASSWORD)
    keys = [f'stomp = "{artemis.url}"', f'user = "{USER}"', 'password = "secret:mq"']
    secrets = '[secrets]\nmq = "env:MQ_PASSWORD"\n'
    return lambda text: amqp_bus.running(
        tmp_path, secrets + text.replace("BROKER", ", ".join(keys)).replace("LINES", "\n".join(keys))
    )


def reading(options):
    return f'{ERP}[route.in]\nfrom = {{ BROKER, {options} }}\nto = ["erp"]\n'


@asynccontextmanager
async def opened(component, url, password=PASSWORD, **options):
    context = make_context(FakeServices(secrets={"mq": password}))
    async with component.open(options_of(component, url=url, **LOGIN, **options), context) as made:
        yield made


def delivery(body=b"x", name="d1", **more):
    return Delivery(id=name, message_id="m", route="r", target="t", content=body, **more)


async def has_subscribed(running_bus, selector=""):
    async def is_saved():
        saved = await running_bus.services.checkpoint("route.in", "")
        return saved and selector.encode() in saved

    await until(is_saved)


async def test_messages_of_a_queue_are_stored_in_order_with_their_headers_and_acknowledged(bus, other, queue):
    bodies = [b"M\xfcller\0", b"", b"y" * 200_000, *(b"%d" % number for number in range(20))]
    for body in bodies:
        await other.send(queue, body, Note="a:b\\c", ack="of an earlier delivery", traceparent="00-1-2-01")
    async with bus(reading(f'queue = "{queue}"').replace('"erp"\n', '"erp"\nconcurrency = 1\n', 1)) as (_, doubles):
        await until(lambda: len(doubles["erp"].taken) == len(bodies))
        assert doubles["erp"].bodies == bodies
        assert doubles["erp"].taken[0].headers["note"] == "a:b\\c"
        assert doubles["erp"].taken[0].headers["traceparent"] == "00-1-2-01"
    assert await other.rest_of(queue) == []


async def test_a_selector_leaves_other_messages_in_the_queue(bus, other, queue):
    for country in ("FR", "DE"):
        await other.send(queue, country.encode(), country=country)
    async with bus(reading(f"""queue = "{queue}", selector = "country = 'DE'" """)) as (_, doubles):
        await until(lambda: doubles["erp"].bodies == [b"DE"])
    assert await other.rest_of(queue) == [b"FR"]


async def test_a_changed_selector_of_a_durable_subscription_is_reported_and_works_under_a_new_name(bus, other, queue):
    text = reading(f"""topic = "{queue}", subscription = "old", selector = "country = 'DE'" """)
    async with bus(text) as (running_bus, _):
        await has_subscribed(running_bus)
    async with bus(text.replace("DE", "FR")) as (running_bus, _):
        await until(lambda: "D943" in running_bus.services.healths["route.in"].reason)
    async with bus(text.replace("DE", "FR").replace('"old"', '"new"')) as (running_bus, doubles):
        await has_subscribed(running_bus, "FR")
        for country in ("DE", "FR"):
            await other.send(queue, country.encode(), "MULTICAST", country=country)
        await until(lambda: doubles["erp"].bodies == [b"FR"])


async def test_queues_and_durable_subscriptions_lose_nothing_over_a_stop_of_esb_and_a_kill_of_the_broker(
    artemis, bus, queue
):
    text = reading(f'topic = "{queue}.t", subscription = "{queue}"')
    text += f'[route.queue]\nfrom = {{ BROKER, queue = "{queue}" }}\nto = ["erp"]\n'
    async with bus(text) as (running_bus, _):
        await has_subscribed(running_bus)
    async with (
        opened(TARGET, artemis.url, topic=f"{queue}.t") as topic,
        opened(TARGET, artemis.url, queue=queue) as direct,
        opened(TARGET, artemis.url, queue=f"{queue}.kept") as kept,
    ):
        for target in (topic, direct, kept):
            await target.deliver(delivery(b"while esb is disconnected"))
        async with bus(text) as (_, doubles):
            await until(lambda: len(doubles["erp"].taken) == 2)
            await asyncio.to_thread(artemis.restart)
            for target in (topic, direct):
                await target.deliver(delivery(b"after the restart", "d2"))
            await until(lambda: doubles["erp"].bodies.count(b"after the restart") == 2)
            assert len(doubles["erp"].taken) == 4
        await kept.deliver(delivery(b"while esb is disconnected"))
    async with other_client(artemis.port) as other:
        assert await other.rest_of(f"{queue}.kept") == [b"while esb is disconnected"]


async def test_a_message_has_the_same_id_for_each_consumer_r2(artemis, other, queue):
    await other.send(queue, b"same")
    await other.send(queue, b"same")
    seen = []
    for _ in range(2):
        async with opened(SOURCE, artemis.url, queue=queue) as source:
            accept = FakeAccept([Busy("full")] * 1000)
            with record_calls(accept, "many") as calls:
                async with running(source, accept):
                    await until(lambda: calls.ended)
        seen.append(calls.begun[0][0][0].source_id)
    async with opened(SOURCE, artemis.url, queue=queue) as source, running(source, accept := FakeAccept()):
        await until(lambda: len(accept.taken) == 2)
    first, second = (item.incoming.source_id for item in accept.taken)
    assert seen == [first, first]
    assert first != second


async def test_a_full_bus_does_not_use_up_the_ten_deliveries_of_a_message(artemis, other, queue):
    await other.send(queue, b"patient")
    accept = FakeAccept([Busy("full", retry_after=0)] * 15)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("esb.network.consumer.RETRY_DELAY_S", 0.01)
        async with opened(SOURCE, artemis.url, queue=queue) as source, running(source, accept):
            await until(lambda: accept.taken)
    assert not accept.taken[0].incoming.about["redelivered"]
    assert await other.rest_of(queue) == []


async def test_a_message_to_a_new_queue_waits_with_its_headers_and_a_repeat_is_dropped(artemis, other, queue):
    options = {"headers": {"note": "a:b"}, "priority": 4, "type": "order", "correlation_id": "c", "expiration": "1h"}
    async with opened(TARGET, artemis.url, queue=queue, **options) as target:
        for name in ("d1", "d1", "d2"):
            await target.deliver(delivery(b"\xff\0", name, trace_headers={"traceparent": "00-1-2-01"}))
    assert await other.rest_of(queue) == [b"\xff\0"] * 2
    expected = {"note": "a:b", "type": "order", "correlation-id": "c", "persistent": "true", "traceparent": "00-1-2-01"}
    assert other.messages[0].headers.items() >= {**expected, "esb_delivery_id": "d1"}.items()
    assert 3_500_000 < int(other.messages[0].headers["expires"]) - int(other.messages[0].headers["timestamp"]) <= 3.6e6


async def test_a_jms_consumer_gets_a_text_message_or_a_bytes_message_as_chosen(artemis, queue):
    for message_type in ("text", "bytes"):
        async with opened(TARGET, artemis.url, queue=queue, message_type=message_type) as target:
            await target.deliver(delivery("Müller".encode(), message_type))
    words = ("consumer", "--destination", f"queue://{queue}", "--message-count", "2", "--verbose")
    output = await asyncio.to_thread(artemis.jms, *words)
    assert output.count("Received Müller") == 1, output
    assert (output.count("Received text sized at 6"), output.count("Consumed: 2 messages")) == (1, 2), output


async def test_messages_for_an_address_without_a_queue_arrive_later_also_from_another_node(artemis, other, queue):
    async def manage(operation, *arguments):
        headers = {"destination": "activemq.management", "_AMQ_ResourceName": "broker", "_AMQ_OperationName": operation}
        await other.call(stompman.SendFrame, headers, body=json.dumps(arguments).encode())

    name = f"missing.{queue}"
    orders = [delivery(b"%d" % number, f"d{number}") for number in range(6)]
    await manage("createAddress", name, "ANYCAST")
    async with opened(TARGET, artemis.url, queue=name) as first, opened(TARGET, artemis.url, queue=name) as second:
        errors = await asyncio.gather(*map(first.deliver, orders), return_exceptions=True)
        assert all(isinstance(error, DeliveryError) for error in errors)
        await manage("createQueue", json.dumps({"name": name, "address": name, "routing-type": "ANYCAST"}))
        for node, order in zip((first, second) * 3, orders, strict=True):
            await node.deliver(order)
    assert await other.rest_of(name) == [order.content for order in orders]


async def test_a_message_that_a_full_queue_has_refused_is_not_taken_for_a_duplicate_later(artemis, other, queue):
    async with opened(TARGET, artemis.url, queue=f"small.{queue}", headers={"key": "hidden"}) as target:
        await target.deliver(delivery(b"1" * 1500))
        with pytest.raises(Unavailable) as refusal:
            await target.deliver(delivery(b"second", "d2"))
        assert refusal.value.code == "D941"
        assert "hidden" not in str(refusal.value)
        await other.subscribe(f"small.{queue}")

        async def is_taken():
            with suppress(Unavailable):
                return await target.deliver(delivery(b"second", "d2"))

        await until(is_taken)
    assert (await other.received(2))[1].body == b"second"


@pytest.mark.parametrize(
    ("name", "password", "error", "text"),
    [
        ("orders", "wrong-7Qx2", Unauthorized, "password is invalid"),
        ("forbidden.orders", PASSWORD, Unauthorized, "permission"),
        ("missing.orders", PASSWORD, Unavailable, "does not exist"),
    ],
)
async def test_a_refusal_of_the_broker_has_its_class_and_its_cause(artemis, name, password, error, text):
    async with opened(TARGET, artemis.url, password, queue=name) as target:
        with pytest.raises(error, match=text) as refusal:
            await target.deliver(delivery())
    assert password not in str(refusal.value)


async def test_artemis_tells_the_lag_of_a_queue_and_of_a_durable_subscription(artemis, other, queue):
    async def lag(**options):
        context = make_context(FakeServices(secrets={"mq": PASSWORD}))
        return (await SOURCE.lag(options_of(SOURCE, url=artemis.url, **LOGIN, **options), context)).messages

    durable = {"topic": f"{queue}.t", "subscription": f"{queue}.s"}
    with pytest.raises(Unavailable, match="does not tell the lag"):
        await lag(**durable)
    with record_calls(FakeServices, "save_checkpoint") as calls:
        async with opened(SOURCE, artemis.url, **durable) as source, running(source, FakeAccept()):
            await until(lambda: calls.ended)
    for name, kind in ((queue, "ANYCAST"), (queue, "ANYCAST"), (f"{queue}.t", "MULTICAST")):
        await other.send(name, b"x", kind)
    assert (await lag(queue=queue), await lag(**durable)) == (2, 1)


async def test_a_wrong_selector_is_named_in_the_health_of_the_source(bus, queue):
    async with bus(reading(f'queue = "{queue}", selector = "a = = 1"')) as (running_bus, _):
        await until(lambda: "Invalid selector" in running_bus.services.healths["route.in"].reason)


async def test_each_request_gets_its_own_reply_also_out_of_order_and_over_two_connections(artemis, other, queue):
    await other.subscribe(queue)
    options = {"queue": queue, "reply_to": f"{queue}.replies", "answer": True}
    async with opened(TARGET, artemis.url, **options) as one, opened(TARGET, artemis.url, **options) as two:
        calls = [(one, "a"), (two, "b'"), (one, "c")]
        asking = asyncio.gather(*(target.deliver(delivery(name.encode(), name)) for target, name in calls))
        for request in reversed(await other.received(3)):
            headers = request.headers
            await other.send(headers["reply-to"], request.body.upper(), correlation_id=headers["correlation-id"])
        assert [receipt.reply.body for receipt in await asking] == [b"A", b"B'", b"C"]


async def test_the_headers_of_a_reply_are_named_as_left_out(artemis, other, queue):
    await other.subscribe(queue)
    async with opened(TARGET, artemis.url, queue=queue, reply_to=f"{queue}.replies", answer=True) as target:
        asking = asyncio.ensure_future(target.deliver(sent := delivery(b"a", "a")))
        headers = (await other.received(1))[0].headers
        await other.send(headers["reply-to"], b"A", correlation_id=headers["correlation-id"], total="7")
        await asking
    assert sent.exchange.headers["(left out of the response)"] == "total"


async def test_a_route_replies_to_a_request_and_tells_the_status_of_an_invalid_one(bus, other, queue):
    text = f"""
[route.price]
from = {{ BROKER, queue = "{queue}", reply = "from:route:price" }}
do = [{{ read = "json" }}, {{ reply = "{{body.amount * 2}}" }}]
to = ["erp"]
{ERP}[target.ask]
LINES
queue = "{queue}"
reply_to = "{queue}.own"
answer = true
[route.front]
from = {{ memory = "in", reply = "from:ask" }}
to = ["ask"]
"""
    await other.subscribe(f"{queue}.replies")
    await other.send(queue, b'{"amount":1}', reply_to="forbidden.replies")
    await other.send(queue, b'{"amount":2}', reply_to=f"queue://{queue}.replies", correlation_id="good")
    await other.send(queue, b"{", reply_to=f"{queue}.replies", correlation_id="bad")
    async with bus(text) as (running_bus, _):
        good, bad = await other.received(2)
        assert (good.headers["correlation-id"], good.headers["esb_status"], good.body) == ("good", "200", b"4")
        assert (bad.headers["correlation-id"], bad.headers["esb_status"]) == ("bad", "502")
        accepted = await running_bus.inbound.inject("front", Incoming(body=b'{"amount":21}'))
        assert accepted.reply.body == b"42"
    assert await other.rest_of(queue) == []


@pytest.mark.parametrize("kind", ["queue", "topic"])
async def test_a_held_message_that_fills_the_window_holds_up_nobody(bus, other, queue, kind):
    durable = f', subscription = "{queue}"' if kind == "topic" else ""
    async with bus(reading(f'{kind} = "{queue}"{durable}, max_body = "10kB", prefetch = 5')) as (running_bus, doubles):
        if durable:
            await has_subscribed(running_bus)
        for body in (b"x" * 200_000, b"1", b"x" * 20_000, b"2"):
            await other.send(queue, body, "MULTICAST" if durable else "ANYCAST")
        await until(lambda: sorted(doubles["erp"].bodies) == [b"1", b"2"])
        await until(lambda: "stays at the broker with 1 more" in running_bus.services.healths["route.in"].reason)


async def test_headers_that_artemis_cannot_save_are_rejected(artemis, other, queue):
    async with opened(TARGET, artemis.url, queue=queue, headers={"trace": "{body.trace}"}) as target:
        with pytest.raises(Rejected, match="Its headers have 251"):
            await target.deliver(delivery(b"long", "d1", values={"headers.trace": "x" * 251_000}))
        await target.deliver(delivery(b"fitting", "d2", values={"headers.trace": "x" * 249_000}))
    assert await other.rest_of(queue) == [b"fitting"]
