"""The frames of STOMP, and the adapter with a broker that misbehaves."""

import asyncio
import ssl
from contextlib import asynccontextmanager

import pytest
from esb_plugins.adapters.stomp import SOURCE, TARGET
from esb_plugins.adapters.stomp.frames import Frame, FrameParser, encode
from hypothesis import given
from hypothesis import strategies as st
from support import amqp_bus
from support.certificates import Authority
from support.plugin_context import FakeAccept, FakeServices, make_context, options_of, running
from support.stomp_peers import scripted_broker
from support.waiting import until

from esb import Accepted, Busy, Delivery, MaybeSent, OptionError, Rejected, Reply, Unauthorized, Unavailable
from esb.admin.monitoring.lag_meter import SourceLags

TEXTS = st.text(st.sampled_from("\\nrc:\r\n ü"), max_size=6)


@pytest.fixture
async def broker():
    async with scripted_broker() as made:
        yield made


@pytest.fixture
def services(tmp_path, monkeypatch):
    monkeypatch.setattr("esb.network.consumer.RETRY_DELAY_S", 0.01)
    monkeypatch.setattr("esb.network.consumer.FIRST_RECONNECT_DELAY_S", 0.01)
    return FakeServices(folder=tmp_path, secrets={"mq": "pa:ss\\c", "lines": "a\nlogin:admin"})


def sending(broker, services, **options):
    return TARGET.open(options_of(TARGET, url=broker.url, **{"queue": "q", **options}), make_context(services))


@asynccontextmanager
async def reading(broker, services, accept, reply=None, **options):
    given = options_of(SOURCE, url=broker.url, **(options if "topic" in options else {"queue": "q", **options}))
    async with SOURCE.open(given, make_context(services, reply=reply)) as source, running(source, accept):
        yield


def delivery(body=b"x", name="d1", **more):
    return Delivery(id=name, message_id="m", route="r", target="t", content=body, **more)


def error(text, frame=None):
    return encode("ERROR", {"message": text, **({"receipt-id": frame.headers["receipt"]} if frame else {})})


def parse(data, size, limit=1000):
    parser = FrameParser(limit)
    return [frame for begin in range(0, len(data), size) for frame in parser.feed(data[begin : begin + size])]


@pytest.mark.slow
@given(st.dictionaries(TEXTS, TEXTS, max_size=3), st.binary(max_size=20), st.integers(1, 40))
def test_headers_and_bodies_survive_any_cutting_of_the_stream(headers, body, size):
    headers = {**headers, "content-length": str(len(body))}
    assert parse((encode("MESSAGE", headers, body) + b"\n") * 2, size) == [Frame("MESSAGE", headers, body)] * 2


@pytest.mark.parametrize("size", [1, 1000])
@pytest.mark.parametrize(
    ("data", "headers", "body"),
    [
        (b"\r\n\nMESSAGE\r\na:1\r\n\r\nx\r\n\0\r\n", {"a": "1"}, b"x\r\n"),
        (b"MESSAGE\na:new\na:old\n\n\0", {"a": "new"}, b""),
        (b"MESSAGE\nid:ID:host:1\n\n\0", {"id": "ID:host:1"}, b""),
        (b"MESSAGE\na:C\\c\\temp\\\\n\\r\n\n\0", {"a": "C:\\temp\\n\r"}, b""),
        (b"MESSAGE\na:M\xfcller\nb: x \n\n\0", {"a": "M\\xfcller", "b": " x "}, b""),
        (b"MESSAGE\n\n\n\nx\0", {}, b"\n\nx"),
        (b"CONNECTED\nserver:a\\cb\n\n\0", {"server": "a\\cb"}, b""),
    ],
)
def test_the_forms_that_brokers_write_are_read(data, headers, body, size):
    [frame] = parse(data, size)
    assert (frame.headers, frame.body) == (headers, body)


@pytest.mark.parametrize("size", [1, 7, 1000])
@pytest.mark.parametrize("headers", [{}, {"content-length": "11"}])
def test_a_body_over_the_limit_is_skipped_and_the_next_frame_is_read(headers, size):
    frames = parse(encode("MESSAGE", headers, b"x" * 11) + encode("MESSAGE", {}, b"y" * 10), size, limit=10)
    assert [(frame.is_too_large, frame.body) for frame in frames] == [(True, b""), (False, b"y" * 10)]


@pytest.mark.parametrize(
    ("answer", "text"),
    [
        (b"\0\0\1\x52\1ActiveMQ", "not STOMP"),
        (b"HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\n\r\n\0", "not STOMP"),
        (b"CONNECTED\ncontent-length:1\n\nxy\0", "content-length"),
        (b"CONNECTED\nsession:1\n\n\0", "speaks STOMP 1.0"),
        (error("Client: esb already connected from tcp://node2"), "already connected"),
    ],
)
async def test_a_peer_that_is_no_usable_broker_is_named_at_once(broker, services, answer, text):
    broker.replies["CONNECT"] = lambda frame: answer
    async with sending(broker, services) as target:
        with pytest.raises(Unavailable, match=text):
            await target.deliver(delivery())
    assert services.open_connections == 0


async def test_a_password_is_not_escaped_and_one_with_a_line_break_is_not_sent(broker, services):
    async with sending(broker, services, user="esb", password="secret:mq") as target:
        await target.deliver(delivery())
    async with sending(broker, services, user="esb", password="secret:lines") as target:
        with pytest.raises(Unauthorized, match="line break") as refusal:
            await target.deliver(delivery())
    assert "admin" not in str(refusal.value)
    assert [frame.headers["passcode"] for frame in broker.got("CONNECT")] == ["pa:ss\\c"]


async def test_deliveries_that_wait_for_a_refused_login_do_not_try_it_again(broker, services):
    broker.replies["CONNECT"] = lambda frame: error("User name [esb] or password is invalid.")
    async with sending(broker, services) as target:
        results = await asyncio.gather(*(target.deliver(delivery()) for _ in range(5)), return_exceptions=True)
    assert [type(result) for result in results] == [Unauthorized] * 5
    assert len(broker.got("CONNECT")) == 1


@pytest.mark.slow
async def test_tls_checks_the_broker_and_shows_the_client_certificate(services, tmp_path):
    authority = Authority(tmp_path)
    secure, _ = authority.issue("broker").server(), authority.issue("esb", "esb")
    secure.verify_mode = ssl.CERT_REQUIRED
    secure.load_verify_locations(authority.cert)
    async with scripted_broker(secure) as broker:
        async with sending(broker, services) as target:
            with pytest.raises(Unavailable, match="not trusted"):
                await target.deliver(delivery())
        async with sending(broker, services, tls={"ca": "ca.pem", "cert": "esb.pem", "key": "esb.key"}) as target:
            await target.deliver(delivery())
            assert broker.writers[-1].get_extra_info("peercert")["subject"] == ((("commonName", "esb"),),)


async def test_classic_gets_prefixes_and_a_length_only_for_bytes(broker, services):
    async with sending(broker, services, message_type="text", reply_to="back") as target:
        await target.deliver(delivery())
    async with sending(broker, services, queue=None, topic="t") as target:
        await target.deliver(delivery())
    text, binary = (frame.headers for frame in broker.got("SEND"))
    assert (text["destination"], text["reply-to"], text.get("content-length")) == ("/queue/q", "/queue/back", None)
    assert (binary["destination"], binary["content-length"], binary["persistent"]) == ("/topic/t", "1", "true")


@pytest.mark.parametrize(
    ("body", "values"),
    [
        (b"M\xfcller", {}),
        (b"a\0b", {}),
        (b"x", {"headers.note": "a\0"}),
        (b"x", {"queue": "a,payments"}),
        (b"x", {"queue": "a.>"}),
        (b"x", {"queue": "/topic/a"}),
        (b"x", {"queue": ""}),
    ],
)
async def test_what_the_broker_would_change_or_misdirect_is_a_dead_letter(broker, services, body, values):
    async with sending(
        broker, services, queue="{body.to}", message_type="text", headers={"note": "{body.n}"}
    ) as target:
        with pytest.raises(Rejected) as refusal:
            await target.deliver(delivery(body, values={"queue": "a", **values}))
    assert refusal.value.code == "D942"
    assert broker.got("SEND") == []


async def test_a_line_break_in_a_value_makes_no_header(broker, services):
    async with sending(broker, services, headers={"note": "{body.n}"}) as target:
        await target.deliver(delivery(values={"headers.note": "a\npersistent:false"}))
    headers = broker.got("SEND")[0].headers
    assert (headers["note"], headers["persistent"]) == ("a\npersistent:false", "true")


async def test_an_error_is_the_outcome_of_its_own_message_only(broker, services):
    def answer(frame):
        sent = broker.got("SEND")
        if len(sent) < 3:
            return b""
        return broker.last(error("AMQ339031 Error handling send", sent[1]) + broker.confirm(sent[0]))

    broker.replies["SEND"] = answer
    async with sending(broker, services) as target:
        results = await asyncio.gather(*(target.deliver(delivery()) for _ in range(3)), return_exceptions=True)
    assert [type(result).__name__ for result in results] == ["Receipt", "Rejected", "MaybeSent"]


@pytest.mark.parametrize(
    ("text", "outcome"), [("AMQ229014: Did not receive data", MaybeSent), ("maximum header length", Rejected)]
)
async def test_an_error_without_a_receipt_id_is_an_outcome_only_when_it_names_a_cause(broker, services, text, outcome):
    broker.replies["SEND"] = lambda frame: broker.last(error(text))
    async with sending(broker, services) as target:
        with pytest.raises(outcome):
            await target.deliver(delivery())


async def test_a_delivery_after_a_timeout_gets_a_new_connection(broker, services):
    broker.replies["SEND"] = lambda frame: b"" if frame.body == b"stuck" else broker.confirm(frame)
    async with sending(broker, services) as target:
        stuck = asyncio.create_task(target.deliver(delivery(b"stuck")))
        await until(lambda: broker.got("SEND"))
        stuck.cancel()
        await asyncio.wait([stuck])
        await target.deliver(delivery())
    assert len(broker.got("CONNECT")) == 2


async def test_artemis_is_not_told_to_drop_another_body_with_the_same_delivery_id(broker, services):
    """A `once` key that is used again after its lifetime gives the same delivery id."""
    broker.connected["server"] = "ActiveMQ-Artemis/2.40.0"
    async with sending(broker, services) as target:
        for body in (b"1", b"1", b"2"):
            await target.deliver(delivery(body))
    first, repeat, other = (frame.headers["_AMQ_DUPL_ID"] for frame in broker.got("SEND"))
    assert first == repeat != other


@pytest.mark.parametrize("headers", [{}, {"_AMQ_DUPL_ID": "order-1"}])
async def test_only_a_refusal_changes_the_duplicate_id_also_over_restarts_and_releases(broker, services, headers):
    def refuse(frame):
        return broker.last(encode("ERROR", {"receipt-id": frame.headers["receipt"], "message": "no queue"}))

    broker.connected["server"] = "ActiveMQ-Artemis/2.40.0"
    for error in (MaybeSent, Unavailable, MaybeSent, Unavailable, MaybeSent):
        broker.replies["SEND"] = refuse if error is Unavailable else lambda _: broker.last(b"")
        async with sending(broker, services, headers=headers) as target:
            with pytest.raises(error):
                await target.deliver(delivery())
    ids = [frame.headers["_AMQ_DUPL_ID"] for frame in broker.got("SEND")]
    assert [ids.index(name) for name in ids] == [0, 0, 2, 2, 4]
    assert broker.got("SEND")[0].headers.items() >= headers.items()
    assert {frame.headers["esb_delivery_id"] for frame in broker.got("SEND")} == {"d1"}


async def test_a_request_whose_connection_ends_before_the_reply_may_have_been_sent(broker, services):
    broker.connected["server"] = "ActiveMQ-Artemis/2.40.0"
    async with sending(broker, services, reply_to="back", answer=True) as target:
        asking = asyncio.create_task(target.deliver(delivery()))
        await until(lambda: broker.got("SEND"))
        broker.writers[-1].close()
        with pytest.raises(MaybeSent):
            await asking
    assert "_AMQ_DUPL_ID" not in broker.got("SEND")[0].headers


async def test_the_failure_that_another_bus_replies_with_is_a_refusal(broker, services):
    async with sending(broker, services, reply_to="back", answer=True) as target:
        asking = asyncio.create_task(target.deliver(delivery()))
        await until(lambda: broker.got("SEND"))
        subscription = broker.got("SUBSCRIBE")[0].headers["id"]
        broker.writers[-1].write(encode("MESSAGE", {"subscription": subscription, "esb_status": "422"}, b"no article"))
        with pytest.raises(Rejected) as refusal:
            await asking
    assert refusal.value.evidence == b"no article"
    assert len(broker.got("UNSUBSCRIBE")) == 1


async def test_heart_beats_go_on_while_the_bus_is_full(broker, services):
    broker.connected["heart-beat"] = "0,10"
    accept = FakeAccept([Busy("full", retry_after=0)] * 100_000)
    async with reading(broker, services, accept, heartbeat="10ms"):
        await broker.deliver("1")
        await accept.arrived.wait()
        before = broker.heartbeats
        await until(lambda: broker.heartbeats > before + 5)
    assert (len(broker.got("CONNECT")), broker.got("ACK"), broker.got("NACK")) == (1, [], [])


async def test_a_silent_broker_is_reported_and_subscribed_to_again_and_never_unsubscribed(broker, services):
    broker.connected["heart-beat"] = "50,0"
    async with reading(broker, services, FakeAccept(), heartbeat="10ms", topic="t", subscription="s"):
        await until(lambda: len(broker.got("SUBSCRIBE")) >= 2)
    assert any("no heart-beat for 0.1 s" in reason for _, _, reason in services.healths)
    assert broker.got("SUBSCRIBE")[1].headers["activemq.subscriptionName"] == "s"
    assert broker.got("CONNECT")[1].headers["client-id"] == "s"
    assert broker.got("UNSUBSCRIBE") == []


async def test_a_stop_before_the_receipt_of_a_durable_subscription_does_not_end_it(broker, services):
    broker.replies["SUBSCRIBE"] = lambda frame: b""
    async with reading(broker, services, FakeAccept(), topic="t", subscription="s"):
        await until(lambda: broker.got("SUBSCRIBE"))
    await until(lambda: all(writer.is_closing() for writer in broker.writers))
    assert broker.got("UNSUBSCRIBE") == []


async def test_a_full_bus_does_not_connect_again_before_it_has_stored_a_redelivered_message(broker, services):
    accept = FakeAccept([Busy("full", retry_after=0)] * 100_000)
    async with reading(broker, services, accept):
        await broker.deliver("1", redelivered="true")
        await accept.arrived.wait()
        broker.writers[-1].close()
        await until(lambda: "until there is room" in services.healths[-1][2])
        assert len(broker.got("CONNECT")) == 1
        accept.answers.clear()
        await until(lambda: len(broker.got("CONNECT")) == 2)
        assert len(accept.taken) == 1


async def test_a_stop_stores_the_redelivered_messages_that_wait_behind_others(broker, services):
    accept = FakeAccept([Busy("full", retry_after=60)])
    async with reading(broker, services, accept, prefetch=2):
        for name in "1234":
            await broker.deliver(name, redelivered=str(name > "1").lower())
        await accept.arrived.wait()
    assert broker.acknowledged() == ["2", "3", "4"]


async def test_a_message_that_another_bus_has_sent_twice_has_one_source_id(broker, services):
    async with reading(broker, services, accept := FakeAccept()):
        for name, sent_as in (("1", "d1"), ("2", "d1"), ("3", "d2")):
            await broker.deliver(name, esb_delivery_id=sent_as)
        await until(lambda: len(accept.taken) == 3)
    first, repeat, other = (item.incoming.source_id for item in accept.taken)
    assert first == repeat != other


async def test_only_a_source_with_lag_asks_for_it_and_classic_is_named_as_unable(broker, tmp_path):
    text = f"""[target.erp]
memory = "erp"
[route]
asks = {{ from = {{ stomp = "{broker.url}", queue = "a", lag = true }}, to = ["erp"] }}
quiet = {{ from = {{ stomp = "{broker.url}", queue = "b" }}, to = ["erp"] }}
"""
    async with amqp_bus.running(tmp_path, text) as (bus, _):
        await bus.parts[SourceLags].ask_due()
        await until(lambda: "is not Artemis" in bus.parts[SourceLags].reading("route.asks").error)
        assert bus.parts[SourceLags].reading("route.quiet").error == ""


async def test_messages_that_a_system_has_made_of_one_delivery_are_told_apart_by_their_headers(broker, services):
    changing = {"traceparent": "t", "redelivered": "true", "JMSXDeliveryCount": "2", "expires": "9"}
    async with reading(broker, services, accept := FakeAccept()):
        for name, headers in (
            ("1", {"state": "taken"}),
            ("2", {"state": "taken", **changing}),
            ("3", {"state": "done"}),
        ):
            await broker.deliver(name, esb_delivery_id="d1", **headers)
        await until(lambda: len(accept.taken) == 3)
    first, repeat, other = (item.incoming.source_id for item in accept.taken)
    assert first == repeat != other


async def test_a_message_over_the_limit_is_reported_and_not_acknowledged(broker, services):
    async with reading(broker, services, FakeAccept(), max_body="10B"):
        await broker.deliver("large", b"x" * 11)
        await broker.deliver("small")
        await until(broker.acknowledged)
    assert broker.acknowledged() == ["small"]
    assert "large is larger than max_body" in services.healths[-1][2]


@pytest.mark.slow
async def test_a_broker_that_ignores_the_prefetch_is_not_read_without_end(broker, services, monkeypatch):
    monkeypatch.setattr("esb_plugins.adapters.stomp.client.MAX_UNREAD_BYTES", 100_000)
    accept = FakeAccept([Busy("full", retry_after=0)] * 100_000)
    async with reading(broker, services, accept, prefetch=2):
        for number in range(200):
            await broker.deliver(str(number), b"x" * 100_000)
        await until(lambda: len(accept.answers) < 100_000 - 20)
        assert broker.writers[-1].transport.get_write_buffer_size() > 0
        accept.answers.clear()
        await until(lambda: len(broker.acknowledged()) == 200)


@pytest.mark.slow
async def test_the_time_in_which_a_full_bus_does_not_read_is_no_silence_of_the_broker(broker, services, monkeypatch):
    monkeypatch.setattr("esb_plugins.adapters.stomp.client.MAX_UNREAD_BYTES", 0)
    broker.connected["heart-beat"] = "250,10"
    accept = FakeAccept([Busy("full", retry_after=0)] * 100_000)
    async with reading(broker, services, accept, heartbeat="10ms", prefetch=2):
        for number in range(9):
            await broker.deliver(str(number))
        await until(lambda: broker.heartbeats > 150)
        assert services.healths[-1][1:] == ("degraded", "queue q: the source waits for room: full")
        assert len(broker.got("CONNECT")) == 1
        accept.answers.clear()
        await until(lambda: len(broker.acknowledged()) == 9 and services.healths[-1][1] == "up")


async def test_a_request_is_acknowledged_only_after_the_broker_has_its_reply(broker, services):
    broker.replies["SEND"] = lambda frame: broker.last(b"")
    accept = FakeAccept([Accepted(id="a", reply=Reply(body=b"42"))] * 2)
    async with reading(broker, services, accept, reply="from:erp"):
        await broker.deliver("1", reply_to="/temp-queue/r")
        await until(lambda: "a reply waits" in services.healths[-1][2])
        assert broker.acknowledged() == []
        del broker.replies["SEND"]
        await until(broker.acknowledged)
    assert len(broker.got("SUBSCRIBE")) == 1
    reply = broker.got("SEND")[-1]
    assert (reply.headers["destination"], reply.headers["correlation-id"], reply.body) == ("/temp-queue/r", "1", b"42")


@pytest.mark.parametrize(
    ("component", "options", "text"),
    [
        (SOURCE, {"url": "tcp://mq:61616"}, "not the address"),
        (SOURCE, {"url": "stomp://esb:pw@mq"}, "takes no login"),
        (SOURCE, {"url": "stomp://mq:70000"}, "not the address"),
        (SOURCE, {"tls": {"ca": "ca.pem"}}, "stomps://"),
        (SOURCE, {"topic": "t"}, "either a queue or a topic"),
        (SOURCE, {"queue": None, "topic": "t"}, "durable subscription"),
        (SOURCE, {"subscription": "s"}, "for a topic"),
        (SOURCE, {"lag": True, "selector": "a = 1"}, "also counts"),
        (SOURCE, {"prefetch": 0}, "prefetch"),
        (TARGET, {"queue": None}, "either a queue or a topic"),
        (TARGET, {"answer": True}, "queue for the replies"),
        (TARGET, {"answer": True, "reply_to": "r", "correlation_id": "c"}, "is the delivery id"),
        (TARGET, {"headers": {"Content-Length": "1"}}, "itself"),
        (TARGET, {"priority": 10}, "priority"),
    ],
)
def test_wrong_options_are_refused_before_anything_connects(component, options, text):
    with pytest.raises(OptionError, match=text):
        component.check(options_of(component, **{"url": "stomp://mq", "queue": "q", **options}))


@pytest.mark.parametrize(
    ("declared", "sent", "headers"),
    [
        ("ISO-8859-1", "utf-8", {}),
        ("utf-16", "utf-8", {}),
        ("ISO-8859-1", "utf-8", {"content_type": "text/xml; charset=ISO-8859-1"}),
        ("ISO-8859-1", "latin-1", {}),
    ],
)
async def test_a_text_message_is_utf_8_whatever_its_xml_declaration_says(broker, tmp_path, declared, sent, headers):
    text = f"""[target.erp]
memory = "erp"
[route.in]
from = {{ stomp = "{broker.url}", queue = "a" }}
do = [{{ read = "xml" }}, {{ write = "json" }}]
to = ["erp"]
"""
    async with amqp_bus.running(tmp_path, text) as (_, doubles):
        await broker.deliver("1", f'<?xml version="1.0" encoding="{declared}"?><a>Müller</a>'.encode(sent), **headers)
        await until(broker.acknowledged)
        [body] = await until(lambda: doubles["erp"].bodies)
    assert "Müller" in body.decode()


async def test_a_property_with_the_name_of_a_header_of_the_broker_is_kept(broker, services):
    """Artemis writes it behind its own header."""
    async with reading(broker, services, accept := FakeAccept()):
        name = (await until(lambda: broker.got("SUBSCRIBE")))[0].headers["id"]
        own = "subscription:gold\ntimestamp:08\\c30\npriority:high\nack:1"
        broker.writers[-1].write(f"MESSAGE\nsubscription:{name}\ntimestamp:1000\npriority:4\n{own}\n\nx\0".encode())
        [taken] = await until(lambda: accept.taken)
    assert taken.incoming.headers == {"subscription": "gold", "timestamp": "08:30", "priority": "high"}
    assert (taken.incoming.about["priority"], taken.incoming.about["timestamp"].timestamp()) == (4, 1)


async def test_a_repeat_is_sent_alone_and_needs_no_second_connection(broker, services):
    def confirm_later(frame):
        unconfirmed.append(frame)
        return b""

    unconfirmed = []
    broker.replies["SEND"] = confirm_later
    deliveries = [delivery(body, maybe_sent=body == b"repeat") for body in (b"a", b"b", b"repeat", b"c", b"d")]
    async with sending(broker, services) as target:
        sent = asyncio.gather(*map(target.deliver, deliveries))
        for together in ([b"a", b"b"], [b"repeat"], [b"c", b"d"]):
            await until(lambda together=together: len(unconfirmed) >= len(together))
            assert len(broker.writers) == 1
            assert [frame.body for frame in unconfirmed] == together
            broker.writers[0].write(b"".join(map(broker.confirm, unconfirmed)))
            unconfirmed.clear()
        await sent
