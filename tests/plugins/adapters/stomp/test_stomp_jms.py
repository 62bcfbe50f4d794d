"""Each kind of JMS message, sent by the own client of a real Artemis and a real ActiveMQ Classic."""

import asyncio
from contextlib import asynccontextmanager
from weakref import WeakSet

import pytest
from esb_plugins.adapters.stomp import SOURCE, TARGET
from support.plugin_context import FakeAccept, FakeServices, make_context, options_of, running
from support.servers.artemis import PASSWORD, USER
from support.stomp_peers import other_client
from support.waiting import until

from esb import ContentType, Delivery, MaybeSent, Receipt, Rejected

pytestmark = pytest.mark.timeout(600)
FILLED = WeakSet()
CLASSIC = pytest.param("activemq", marks=pytest.mark.activemq)
ARTEMIS = pytest.param("artemis", marks=pytest.mark.artemis)
BOTH = pytest.mark.parametrize("server", [CLASSIC, ARTEMIS], indirect=True)
ON_CLASSIC = pytest.mark.parametrize("server", [CLASSIC], indirect=True)
ON_ARTEMIS = pytest.mark.parametrize("server", [ARTEMIS], indirect=True)


@pytest.fixture
def server(request, monkeypatch):
    """A broker with the queues of JmsSender.java. Each of them serves one test."""
    monkeypatch.setattr("esb.network.consumer.FIRST_RECONNECT_DELAY_S", 0.01)
    monkeypatch.setattr("esb_plugins.adapters.stomp.source.REPORT_EVERY_S", 0.05)
    broker = request.getfixturevalue(request.param)
    if broker not in FILLED:
        broker.send_each_kind()
        FILLED.add(broker)
    return broker


@pytest.fixture
def services():
    return FakeServices(secrets={"mq": PASSWORD})


def options(component, server, kind, **more):
    return options_of(component, url=server.url, user=USER, password="secret:mq", queue=f"jms.{kind}", **more)


@asynccontextmanager
async def reading(server, services, kind, **more):
    context, accept = make_context(services), FakeAccept()
    async with SOURCE.open(options(SOURCE, server, kind, **more), context) as source, running(source, accept):
        yield accept.taken


async def read(server, services, kind, **more):
    """The messages before the text "behind"."""
    async with reading(server, services, kind, **more) as taken:
        await until(lambda: taken and taken[-1].incoming.body == b"behind")
    return [item.incoming for item in taken[:-1]]


async def until_problem(server, services, kind, text):
    services.healths.clear()
    async with reading(server, services, kind) as taken:
        await until(lambda: services.healths and text in services.healths[-1][2])
    assert taken == []


@BOTH
async def test_texts_and_bytes_arrive_as_they_were_sent(server, services):
    for kind, body in {
        "nul": b"\0\0 0042 ACME\0DE 12500\0 EUR\0",
        "nul-lf": b"first\0\nSECOND\0\nthird\n",
        "emoji": "ok \N{GRINNING FACE}".encode(),
        "nul-bytes": b"\0",
        "packed-bytes": b"0123456789" * 30_000,
    }.items():
        [message] = await read(server, services, kind)
        assert message.body == body, kind
        assert not {"transformation", "_AMQ_LARGE_COMPRESSED"} & message.headers.keys()


@BOTH
async def test_the_declaration_of_xml_counts_for_bytes_and_not_for_a_text(server, services):
    for kind, encoding in (("xml-text", "utf-8"), ("xml-bytes", ""), ("xml-bytes-like-utf-8", "")):
        [message] = await read(server, services, kind)
        assert ContentType.parse(message.media_type).encoding == encoding, kind


@ON_CLASSIC
async def test_classic_sends_maps_objects_and_compressed_texts_with_their_content(server, services):
    for kind, part in {
        "map-1": "<string>key0</string>\n    <string>007</string>",
        "object": "<string>A-4711</string>",
        "packed-text": "Müller 789" * 30_000,
    }.items():
        [message] = await read(server, services, kind)
        assert part in message.body.decode(), kind


@pytest.mark.parametrize(
    ("server", "kinds"),
    [
        pytest.param("activemq", "stream-string own-object", marks=pytest.mark.activemq),
        pytest.param("artemis", "map-1 map-2 map-12 object stream-long", marks=pytest.mark.artemis),
    ],
    indirect=["server"],
)
async def test_a_message_without_its_content_stays_at_the_broker_and_the_next_one_is_read(server, kinds):
    for kind in kinds.split():
        services = FakeServices(secrets={"mq": PASSWORD})
        assert await read(server, services, kind) == [], kind
        assert "D570" in services.healths[-1][2]
        await until_problem(server, services, kind, "D570")


@BOTH
async def test_a_held_empty_message_is_taken_with_accept_empty(server, services):
    assert await read(server, services, "empty-text") == []
    async with reading(server, services, "empty-text", accept_empty=True) as taken:
        await until(lambda: taken)
    assert (taken[0].incoming.body, services.healths[-1][1]) == (b"", "up")


@BOTH
async def test_a_message_with_only_headers_is_held(server, services):
    assert await read(server, services, "signal") == []


@BOTH
@pytest.mark.parametrize("message_type", ["bytes", "text"])
async def test_an_empty_message_of_another_bus_is_taken(server, services, message_type):
    kind = f"own-{message_type}"
    async with TARGET.open(options(TARGET, server, kind, message_type=message_type), make_context(services)) as target:
        for body in (b"", b"behind"):
            await target.deliver(Delivery(id=f"d{len(body)}", message_id="m", route="r", target="t", content=body))
    assert [message.body for message in await read(server, services, kind)] == [b""]


async def ask(server, services, kind):
    given = options(TARGET, server, "requests", reply_to=f"jms.{kind}", answer=True)
    async with TARGET.open(given, make_context(services)) as target:
        request = Delivery(id="request", message_id="m", route="r", target="t", content=b"?")
        return (await target.deliver(request)).reply


@BOTH
async def test_a_reply_that_is_a_text_is_utf_8_and_is_acknowledged(server, services):
    assert (await ask(server, services, "reply-xml")).media_type == "application/xml; charset=utf-8"
    assert await read(server, services, "reply-xml") == []


@ON_CLASSIC
async def test_classic_sends_a_reply_that_is_a_map_with_its_content(server, services):
    assert b"<string>007</string>" in (await ask(server, services, "reply-map")).body


@ON_ARTEMIS
@pytest.mark.parametrize("kind", ["reply-map", "reply-object"])
async def test_a_reply_without_its_content_stays_at_the_broker(server, services, kind):
    for _ in range(2):
        with pytest.raises(MaybeSent, match="stays at the broker"):
            await ask(server, services, kind)


@ON_ARTEMIS
async def test_a_held_message_that_artemis_has_moved_to_its_dead_letter_queue_is_reported(server, services):
    await read(server, services, "own-object")
    for _ in range(9):
        await until_problem(server, services, "own-object", "D570")
    await until_problem(server, services, "own-object", "D571")
    async with other_client(server.port) as other:
        await other.subscribe("DLQ")
        await until(lambda: any(item.headers.get("_AMQ_ORIG_QUEUE") == "jms.own-object" for item in other.messages))


@ON_ARTEMIS
async def test_the_lag_counts_a_message_for_which_artemis_sends_no_frame(server, services):
    for kind in ("packed-text", "stream-string"):
        assert await read(server, services, kind) == []
        assert (await SOURCE.lag(options(SOURCE, server, kind), make_context(services))).messages == 1
    assert "AMQ332071" in server.log.read_text()


@ON_CLASSIC
async def test_repeats_find_the_one_message_whose_headers_classic_refuses(server, services):
    def send(name, size):
        values = {"headers.trace": "x" * size}
        repeat = Delivery(id=name, message_id="m", route="r", target="t", content=b"x", values=values, maybe_sent=True)
        return target.deliver(repeat)

    written = options(TARGET, server, "long-headers", headers={"trace": "{body.trace}"})
    async with TARGET.open(written, make_context(services)) as target:
        results = await asyncio.gather(send("a", 1), send("b", 20_000), send("c", 1), return_exceptions=True)
    assert [type(result) for result in results] == [Receipt, Rejected, Receipt]


@ON_CLASSIC
async def test_a_message_with_too_many_bytes_of_headers_is_held_and_the_next_arrives(server, services, monkeypatch):
    monkeypatch.setattr("esb_plugins.adapters.stomp.frames.MAX_HEAD_BYTES", 20_000)
    assert await read(server, services, "long-header") == []
    assert "bytes of headers. It stays at the broker" in services.healths[-1][2]
