"""Request and reply with RabbitMQ: by `reply` of the source, and by a target."""

import asyncio
import json
from contextlib import asynccontextmanager
from uuid import uuid4

import aio_pika
import pytest
from esb_plugins.adapters import broker_replies
from esb_plugins.adapters.amqp.client import Client, Login, publish_frame
from esb_plugins.adapters.amqp.methods import Consume, DeclareQueue
from esb_plugins.adapters.amqp.properties import Properties, encode_content_header
from esb_plugins.adapters.broker_replies import ReplyingAccept
from pamqp import commands
from support.amqp_bus import channel, running, short, source, state, waiting
from support.plugin_context import FakeServices, make_context
from support.small_configs import HEAD, lint_messages
from support.waiting import delay_fault, record_calls, until

from esb import Accepted, Closing, Incoming, Reply, Unavailable

DIRECT = "amq.rabbitmq.reply-to"
REPLY = ', reply = "from:route:in"'
STEPS = 'do = [{ read = "json" }, { reply = "{body.n}", headers = { x-kind = "price" } }]\n'


@pytest.fixture
def queue():
    return f"q{uuid4().hex[:10]}"


@asynccontextmanager
async def caller(broker, queue, *, is_direct=True, kind="classic"):
    """Yields a function that sends a request, and the list of replies."""
    client, replies, own = Client(), [], DIRECT if is_direct else f"{queue}.replies"
    client.on_message = replies.append
    await client.open(Login("127.0.0.1", broker.port, "/", "guest", "guest", 30, "tests"))
    await client.call(
        DeclareQueue(queue=queue, durable=True, arguments={"x-queue-type": kind}), commands.Queue.DeclareOk
    )
    if not is_direct:
        await client.call(DeclareQueue(queue=own, exclusive=True), commands.Queue.DeclareOk)
    await client.call(Consume(queue=own, no_ack=True), commands.Basic.ConsumeOk)

    def ask(body, reply_to=own, **properties):
        header = encode_content_header(len(body), Properties(reply_to=reply_to, **properties))
        client.publish([(publish_frame(short(b""), short(queue.encode())), header, body, "")])

    try:
        yield ask, replies
    finally:
        await client.close()


@pytest.mark.parametrize(
    ("is_direct", "kind", "more"),
    [(True, "classic", ""), (False, "classic", ', keep = "undelivered"'), (False, "stream", ', start = "earliest"')],
)
async def test_each_request_gets_one_reply_with_its_correlation_id(
    broker, queue, tmp_path, caplog, is_direct, kind, more
):
    async with caller(broker, queue, is_direct=is_direct, kind=kind) as (ask, replies):
        ask(b'{"n":0}', reply_to="")
        ask(b'{"n":1}', correlation_id="ä\\xff", message_id="a")
        ask(b'{"n":2}', message_id="b")
        ask(b'{"n":3}')
        async with running(tmp_path, source(broker, queue, REPLY + more, STEPS)) as (_, doubles):
            await until(lambda: len(replies) == 3 and len(doubles["erp"].taken) == 4)
    assert {one.body: one.properties.correlation_id for one in replies} == {b"1": "ä\\xff", b"2": "b", b"3": ""}
    assert replies[0].properties.headers == {"x-kind": "price", "esb_status": "200"}
    assert replies[0].properties.content_type == "application/json"
    assert "M781" not in caplog.text


async def test_a_repeat_gets_the_stored_reply_and_a_binary_correlation_id_keeps_its_bytes(broker, queue, tmp_path):
    async with caller(broker, queue) as (ask, replies), running(tmp_path, source(broker, queue, REPLY, STEPS)):
        ask(b'{"n":1}', message_id="a", correlation_id="first")
        await until(lambda: replies)
        ask(b'{"n":1}', message_id="a", correlation_id="?", correlation_data=b"\xff\0" * 100)
        await until(lambda: len(replies) == 2)
    assert (replies[1].body, replies[1].properties.correlation_data) == (b"1", b"\xff\0" * 100)


@pytest.mark.parametrize(("bad", "status"), [("quarantine", "502"), ("reply 400", "400")])
async def test_an_invalid_request_is_answered(broker, queue, tmp_path, bad, status):
    text = source(broker, queue, f'{REPLY}, refused = "reject"', f'bad = "{bad}"\n{STEPS}')
    async with caller(broker, queue) as (ask, replies), running(tmp_path, text):
        ask(b"{no json")
        await until(lambda: replies)
    assert replies[0].properties.headers["esb_status"] == status
    assert json.loads(replies[0].body)["state"]


async def test_a_reply_that_the_broker_refuses_is_logged_and_holds_up_no_other(broker, queue, tmp_path, caplog):
    async with channel(broker) as made:
        await made.declare_queue(
            f"{queue}.full", durable=True, arguments={"x-max-length": 0, "x-overflow": "reject-publish"}
        )
    async with caller(broker, queue) as (ask, replies), running(tmp_path, source(broker, queue, REPLY, STEPS)):
        ask(b'{"n":1}', reply_to="gone", message_id="a")
        ask(b'{"n":2}', reply_to=f"{queue}.full", message_id="b")
        ask(b'{"n":3}')
        await until(lambda: replies)
    assert caplog.text.count("caller is gone") == caplog.text.count("caller has not taken it") == 1


@pytest.mark.parametrize("alarm", ["disk", "memory"])
async def test_during_an_alarm_replies_wait_on_one_connection_and_a_start_takes_no_request(
    broker, queue, tmp_path, monkeypatch, alarm
):
    """At a limit of 0 the first return deletes a request."""
    monkeypatch.setattr(broker_replies, "RETRY_DELAY_S", 0.05)
    monkeypatch.setattr("esb_plugins.adapters.amqp.connection.CONNECT_TIMEOUT_S", 2.0)
    monkeypatch.setattr("esb_plugins.adapters.amqp.client.CLOSE_TIMEOUT_S", 0.5)
    answers, text = f"{queue}.answers", source(broker, f"{queue}.in", REPLY, STEPS)
    text = text.replace('memory = "erp"\n', 'memory = "erp"\nbacklog = { rows = 1 }\npaused = "test"\n')

    def reports(bus, words):
        return until(lambda: words in str(bus.services.healths.get("route.in")))

    async def ask(*numbers):
        for n in numbers:
            request = aio_pika.Message(b'{"n":%d}' % n, message_id=f"m{n}", reply_to=answers)
            await made.default_exchange.publish(request, f"{queue}.in")

    async def has_answers(count):
        return await waiting(broker, answers) == count

    async with channel(broker) as made:
        await made.declare_queue(
            f"{queue}.in", durable=True, arguments={"x-queue-type": "quorum", "x-delivery-limit": 0}
        )
        await made.declare_queue(answers, durable=True)
        await ask(0)
        with broker.alarm(alarm), record_calls(Client, "open") as opened:
            async with running(tmp_path, text) as (bus, _):
                await reports(bus, "takes no requests")
            assert {client.ended.done() for client, _ in opened.begun} == {True}
        async with running(tmp_path, text) as (bus, _):
            await until(lambda: has_answers(1))
        await ask(1, 2, 3)
        async with running(tmp_path, text) as (bus, doubles):
            await reports(bus, "takes no messages until there is room")
            with broker.alarm(alarm):
                await bus.pauses.resume("target", "erp")
                await reports(bus, "a reply waits")
                await delay_fault(2.5)
            await until(lambda: len(doubles["erp"].taken) == 4)
            await until(lambda: has_answers(4))
            await reports(bus, "'up'")
    assert await has_answers(4)


async def test_a_reply_waits_for_its_broker_and_at_a_stop_only_a_request_with_an_id_returns(caplog, monkeypatch):
    monkeypatch.setattr(broker_replies, "RETRY_DELAY_S", 0.005)
    accepted, context, waits = Accepted(id="m1", reply=Reply()), make_context(FakeServices()), []

    class Store:
        async def many(self, messages):
            return [accepted] * len(messages)

    async def send(request, reply):
        raise Unavailable("lost")

    requests = [Incoming(body=b"", about={"reply_to": "q"}, source_id=name) for name in ("a", None)]
    replying = asyncio.ensure_future(ReplyingAccept(Store(), send, context, "amqp", waits.append).many(requests))
    await until(lambda: waits.count("a reply waits: lost") > 2)
    context.stopping.set()
    with_id, without_id = await replying
    assert (type(with_id), without_id) == (Closing, accepted)
    assert "M781 the reply to m1 was not sent: the source stops while a reply waits: lost" in caplog.text


async def test_a_target_replies_once_with_its_content_type_and_gives_up_on_a_caller_that_has_gone(
    broker, queue, tmp_path, caplog
):
    text = source(broker, queue).replace('["erp"]', '["erp", "caller"]') + (
        f'[target.caller]\namqp = "amqp://127.0.0.1:{broker.port}/"\nrouting_key = "{{source.reply_to}}"\n'
        'content_type = "text/{source.type}"\npass_headers = ["*"]\n'
    )
    async with caller(broker, queue) as (ask, replies), running(tmp_path, text) as (bus, doubles):
        ask(b"here", type="csv", content_type="application/json")
        ask(b"gone", reply_to="gone")
        await until(lambda: replies and len(doubles["erp"].taken) == 2)

        async def have_ended():
            states = {one.body: await state(bus, one.id.partition(".")[0]) for one in doubles["erp"].taken}
            return states[b"here"] == "done" and "is dead: the message is refused (D971" in caplog.text

        await until(have_ended)
    assert [one.properties.content_type for one in replies] == ["text/csv"]


def test_a_header_for_the_content_type_is_a_warning_until_the_property_is_set():
    text = f'{HEAD}[target.out]\namqp = "amqp://mq"\nrouting_key = "q"\nheaders = {{ Content-Type = "text/csv" }}\n'
    assert "W971" in "".join(lint_messages(text))
    assert "W971" not in "".join(lint_messages(f'{text}content_type = "text/csv"\n'))
