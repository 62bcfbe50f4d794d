"""The mqtt source and target with a broker that behaves as other makers' do, and their options."""

import asyncio
from pathlib import Path

import pytest
from esb_plugins.adapters.mqtt import SOURCE, TARGET
from esb_plugins.adapters.mqtt import source as source_module
from esb_plugins.adapters.mqtt.odd_publish import parse_publish
from esb_plugins.adapters.mqtt.packets import Publication, Received
from esb_plugins.adapters.mqtt.peers import packet
from support.amqp_bus import BEGIN, codes, running, state
from support.mqtt_bus import health, scripted_broker, send, source, target
from support.plugin_context import FakeAccept, FakeServices, make_context, options_of
from support.plugin_context import running as running_source
from support.waiting import until

from esb import Busy, ConfigError, Delivery, MaybeSent, Share
from esb.config.loader import load
from esb.engine.store.journeys import read_journey
from esb.plugin.registry import load_plugins
from esb.testing.harness import write_config


@pytest.fixture(autouse=True)
def short_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("esb.network.consumer.FIRST_RECONNECT_DELAY_S", 0.02)
    monkeypatch.setattr("esb.network.consumer.RETRY_DELAY_S", 0.02)


@pytest.mark.slow
async def test_a_repeat_after_a_start_is_a_duplicate_and_an_equal_reading_is_not_r2(tmp_path: Path) -> None:
    async with scripted_broker() as broker:
        async with running(tmp_path, source(broker.url)) as (_, before):
            await broker.connection(1)
            for packet_id in (1, 2, 3):
                broker.send(packet_id, b"21.5")
            await until(lambda: len(before["erp"].taken) == len(broker.acknowledged) == 3)
        async with running(tmp_path, source(broker.url)) as (_, after):
            await broker.connection(2)
            for packet_id in (2, 3, 4):
                broker.send(packet_id, b"21.5", again=True)
            broker.send(5, b"last")
            await until(lambda: b"last" in after["erp"].bodies and len(broker.acknowledged) == 7)
    assert sorted(after["erp"].bodies) == [b"21.5", b"last"]
    assert broker.acknowledged == [1, 2, 3, 2, 3, 4, 5]


@pytest.mark.slow
async def test_an_equal_reading_under_a_reused_packet_id_is_held_as_a_possible_duplicate(tmp_path: Path) -> None:
    async with scripted_broker() as broker:
        async with running(tmp_path, source(broker.url)) as (_, doubles):
            await broker.connection(1)
            broker.send(7, b"21.5")
            await until(lambda: doubles["erp"].bodies == [b"21.5"])
        async with running(tmp_path, source(broker.url)) as (bus, doubles):
            await broker.connection(2)
            broker.send(7, b"21.5", again=True)
            broker.send(8, b"21.5", again=True)
            await until(lambda: len(broker.acknowledged) == 3 and doubles["erp"].taken)
            causes = await bus.store.read(lambda db: db.execute("SELECT cause FROM message ORDER BY id").fetchall())
    assert causes == [("",), ("returned",), ("",)]


@pytest.mark.parametrize("is_in_group", [False, True])
async def test_a_node_of_a_group_trusts_no_packet_id_from_before_its_start(is_in_group: bool) -> None:
    share, accept = Share(), FakeAccept()
    share.is_contested = is_in_group
    context = make_context(FakeServices(), share=share)
    async with scripted_broker() as broker:
        options = options_of(SOURCE, url=broker.url, topic="#", client_id="esb")
        for start, packet_ids in enumerate([(1, 2), (2,)], 1):
            async with SOURCE.open(options, context) as opened, running_source(opened, accept):
                await broker.connection(start)
                for packet_id in packet_ids:
                    broker.send(packet_id, b"21.5", again=start == 2)
                await until(lambda start=start: len(broker.acknowledged) == start + 1)
    assert len({item.incoming.source_id for item in accept.taken}) == (3 if is_in_group else 2)


async def test_nothing_is_acknowledged_and_the_connection_stays_while_the_bus_is_full() -> None:
    accept = FakeAccept([Busy("full", retry_after=0.0)] * 10_000)
    async with scripted_broker() as broker:
        options = options_of(SOURCE, url=broker.url, topic="#", client_id="esb")
        async with SOURCE.open(options, make_context(FakeServices())) as opened, running_source(opened, accept):
            await broker.connection(1)
            broker.send(1, b"a")
            await until(lambda: len(accept.answers) < 9997)
            assert broker.acknowledged == []
            accept.answers.clear()
            await until(lambda: broker.acknowledged == [1])
    assert len(broker.writers) == 1


@pytest.mark.slow
async def test_no_time_limit_runs_while_a_full_bus_does_not_read(monkeypatch: pytest.MonkeyPatch) -> None:
    """The broker asks for a keep-alive of one second, and sends its backlog before it confirms the subscription."""
    monkeypatch.setattr(source_module, "MAX_UNREAD", 1)
    monkeypatch.setattr("esb_plugins.adapters.mqtt.client.SUBSCRIBE_TIMEOUT_S", 2.0)
    accept, services = FakeAccept([Busy("full", retry_after=0.0)] * 10_000), FakeServices()
    backlog = b"".join(packet(0x32, b"\0\1a" + n.to_bytes(2) + b"\0x") for n in range(1, 601))
    async with scripted_broker(welcome=b"\1\0\3\x13\0\1", backlog=backlog) as broker:
        options = options_of(SOURCE, url=broker.url, topic="#", client_id="esb")
        async with SOURCE.open(options, make_context(services)) as opened, running_source(opened, accept):
            await until(lambda: broker.pings >= 6)
            assert services.healths[-1][1:] == ("degraded", "the source waits for room: full")
            accept.answers.clear()
            await until(lambda: len(broker.acknowledged) == 600 and services.healths[-1][1] == "up")
    assert len(broker.writers) == 1


async def test_the_journey_names_a_property_that_is_left_out_and_no_repeat_that_esb_has_ruled_out(
    tmp_path: Path,
) -> None:
    async with scripted_broker() as broker, running(tmp_path, source(broker.url)) as (bus, doubles):
        await broker.connection(1)
        broker.send(1, b"doubt", again=True)
        broker.send(2, b"known", again=True, extra=b"\x26\0\x0amessage-id\0\0017")
        broker.send(3, b"new")
        broker.send(4, b"cut", extra=b"\x26\0\1a\0\2b\n")
        await until(lambda: len(doubles["erp"].taken) == 4)
        traces = {}
        for item in doubles["erp"].taken:
            traces[item.body] = (await bus.store.query(read_journey, item.id.partition(".")[0])).trace
    assert [body for body, trace in traces.items() if b"may be a repeat" in trace] == []
    assert [body for body, trace in traces.items() if b"is left out" in trace] == [b"cut"]


async def test_a_retained_message_after_a_lost_session_may_be_a_repeat() -> None:
    accept, context = FakeAccept(), make_context(FakeServices())
    async with scripted_broker(welcome=b"\0\0\0", backlog=packet(0x33, b"\0\1a\0\1\0on")) as broker:
        options = options_of(SOURCE, url=broker.url, topic="#", client_id="esb")
        for start in (1, 2):
            async with SOURCE.open(options, context) as opened, running_source(opened, accept):
                await until(lambda start=start: len(broker.acknowledged) == start)
    assert [list(item.incoming.notes) for item in accept.taken] == [[], [source_module.RETAINED_AGAIN]]


async def test_a_flood_with_qos_0_is_read_in_portions_and_wholly(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(source_module, "MAX_UNREAD", 5)
    async with scripted_broker() as broker, running(tmp_path, source(broker.url)) as (_, doubles):
        await broker.connection(1)
        broker.subscribers[0].write(packet(0x30, b"\0\7plant/a\0" + b"21.5") * 100)
        await until(lambda: len(doubles["erp"].taken) == 100)
    assert broker.acknowledged == []


async def test_odd_topics_and_bodies_are_stored_and_acknowledged_in_order(tmp_path: Path) -> None:
    rest = """do = [{ read = "json" }, { set = { "header.topic" = 'source.topic' } }]\n"""
    async with scripted_broker() as broker, running(tmp_path, source(broker.url, rest=rest)) as (_, doubles):
        await broker.connection(1)
        broker.send(1, b"{no json")
        broker.send(2, b"")
        broker.send(3, b"{}", topic=b"plant/\xe7", extra=b"\x26\0\1a\0\2b\n")
        await until(lambda: doubles["erp"].taken and broker.acknowledged == [1, 2, 3])
    assert [dict(item.headers) for item in doubles["erp"].taken] == [{"topic": "plant/\\xe7"}]


async def test_properties_that_the_library_refuses_hold_up_no_message(tmp_path: Path) -> None:
    extras = [b"\x26\0\1a\0\1\x92", b"\x26\0\1a\0\3\xef\xbb\xbf", b"\x26\0\1a\0\1\0", b"\1\2", b""]
    async with scripted_broker() as broker, running(tmp_path, source(broker.url)) as (_, doubles):
        await broker.connection(1)
        for number, extra in enumerate(extras, 1):
            broker.send(number, b"%d" % number, extra=extra)
        await until(lambda: len(doubles["erp"].taken) == 5 and broker.acknowledged == [1, 2, 3, 4, 5])
    values = dict(zip(doubles["erp"].bodies, (item.headers.get("a") for item in doubles["erp"].taken), strict=True))
    assert values == {b"1": "\\x92", b"2": "\ufeff", b"3": None, b"4": None, b"5": None}


def test_an_odd_message_is_read_with_all_its_fields() -> None:
    properties = b"\1\1" + b"\2\0\0\1\0" + b"\3\0\1t" + b"\x08\0\1r" + b"\x09\0\1\xff" + b"\x26\0\1a\0\1b" * 20
    assert parse_publish(0x3B, b"\0\1q" + b"\1\2" + b"\x9f\1" + properties + b"body") == Received(
        topic="q",
        body=b"body",
        packet_id=258,
        is_redelivered=True,
        is_retained=True,
        properties=[("a", "b")] * 20,
        content_type="t",
        response_topic="r",
        correlation_data=b"\xff",
        expiry_s=256,
    )


@pytest.mark.slow
@pytest.mark.parametrize("extra", [b"\x26\0\1a\0\5b", b"\x7f\0"])
async def test_a_damaged_property_is_reported(tmp_path: Path, extra: bytes) -> None:
    async with scripted_broker() as broker, running(tmp_path, source(broker.url)) as (bus, _):
        await broker.connection(1)
        broker.send(1, b"a", extra=extra)
        await until(lambda: "a packet that cannot be read" in health(bus))
        await broker.connection(2)
    assert broker.acknowledged == []


@pytest.mark.slow
@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        ({"granted": b"\x87\x87"}, "down topic a, b: the broker refuses the subscription to a (not authorized), b"),
        ({"granted": b"\1\x80"}, "degraded the broker refuses the subscription to b"),
        ({"granted": b"\0\1"}, "degraded the broker grants only QoS 0 for a"),
        (
            {"granted": b"\1\1", "welcome": b"\0\0\5\x11\0\0\x0e\x10"},
            "degraded the broker keeps the session only for 1h",
        ),
        ({"welcome": b"\0\1"}, 'unsupported protocol version. Write version = "3.1.1"'),
    ],
)
async def test_a_broker_that_gives_less_than_was_asked_is_reported(
    tmp_path: Path, settings: dict, expected: str
) -> None:
    async with (
        scripted_broker(**settings) as broker,
        running(tmp_path, source(broker.url, topic='["a", "b"]')) as (bus, _),
    ):
        await until(lambda: expected in health(bus))


async def test_a_session_that_was_taken_over_is_named_at_once(tmp_path: Path) -> None:
    async with scripted_broker() as broker, running(tmp_path, source(broker.url)) as (bus, _):
        await broker.connection(1)
        broker.subscribers[0].write(packet(0xE0, b"\x8e\0"))
        await until(lambda: health(bus) == 'degraded D931 another client uses the client id "esb"')


@pytest.mark.slow
async def test_a_silent_connection_is_replaced(tmp_path: Path) -> None:
    async with (
        scripted_broker(answers_pings=False) as broker,
        running(tmp_path, source(broker.url, ', keep_alive = "1s"')) as (_, doubles),
    ):
        await broker.connection(2)
        broker.answers_pings = True
        broker.send(1, b"a")
        await until(lambda: doubles["erp"].taken)


@pytest.mark.slow
async def test_a_value_cannot_add_a_level_or_a_wildcard_or_close_the_connection(tmp_path: Path) -> None:
    more = 'topic = "{header.a}/order"\nsubtopic = "{header.b}"\nheaders = { c = "{header.c}" }'
    async with scripted_broker() as broker, running(tmp_path, target(broker.url, more)) as (bus, _):
        bad = [{"a": a} for a in ("x/y", "+", "#", "", "$SYS", "\b")] + [{"b": "x/#"}, {"b": "x" * 70_000}, {"c": "\t"}]
        for values in bad:
            uid = await send(bus, b"bad", **{"a": "x", "b": "y", "c": "z", **values})

            async def needs_attention(uid: str = uid) -> bool:
                return await state(bus, uid) in ("quarantined", "dead")

            await until(needs_attention, str(values)[:40])
        await send(bus, b"good", a="x", b="y/z", c="z")
        [sent] = await until(lambda: broker.published)
    assert sent.startswith(b"\0\x0bx/order/y/z")
    assert len(broker.writers) == 1


@pytest.mark.slow
@pytest.mark.parametrize(("reason", "code"), [(b"\x87", "D930"), (b"\x97", "D420"), (b"\x80", "D487")])
async def test_the_reason_code_of_an_acknowledgement_is_read(tmp_path: Path, reason: bytes, code: str) -> None:
    async with scripted_broker(reason=lambda _: reason) as broker, running(tmp_path, target(broker.url)) as (bus, _):
        uid = await send(bus, b"a")
        assert (await until(lambda: codes(bus, uid)))[0] == code


def deliveries(count: int) -> dict[int, Delivery]:
    trace = {"traceparent": "00-ab-cd-01"}
    return {n: Delivery(id=f"d{n}", message_id="m", route="r", target="t", content=b"%d" % n, trace_headers=trace) for n in range(count)}  # fmt: skip


async def test_pipelining_keeps_to_the_window_and_knows_what_was_not_sent() -> None:
    def reason(content: bytes) -> bytes | None:
        return b"" if content.endswith(b"0") else None

    async with scripted_broker(welcome=b"\0\0\3\x21\0\2", reason=reason) as broker:
        options, results = options_of(TARGET, url=broker.url, topic="a"), {}
        async with TARGET.open(options, make_context(FakeServices())) as opened:
            sending = asyncio.ensure_future(opened.deliver_pipelined(deliveries(5), results))
            await until(lambda: len(broker.published) == 3)
            broker.writers[0].close()
            await sending
    outcomes = [type(results[n]).__name__ for n in range(5)]
    assert outcomes == ["Receipt", "MaybeSent", "MaybeSent", "Unavailable", "Unavailable"]
    assert b"\0\x0amessage-id\0\2d0\x26\0\x0btraceparent\0\x0b00-ab-cd-01" in broker.published[0]


async def test_a_broker_that_goes_away_makes_no_dead_letter() -> None:
    def reason(content: bytes) -> None:
        broker.welcome = b"\0\x88\0"
        broker.writers[-1].close()

    repeat = Delivery(id="d", message_id="m", route="r", target="t", content=b"a", maybe_sent=True)
    async with (
        scripted_broker(reason=reason) as broker,
        TARGET.open(options_of(TARGET, url=broker.url, topic="a"), make_context(FakeServices())) as opened,
    ):
        with pytest.raises(MaybeSent):
            await opened.deliver(repeat)


@pytest.mark.parametrize("size", [0, 100, 20_000])
async def test_the_size_of_a_packet_is_known_before_it_is_sent(size: int) -> None:
    delivery = Delivery(id="d", message_id="m", route="r", target="t", content=b"x" * size, media_type="a/b")
    async with (
        scripted_broker() as broker,
        TARGET.open(
            options_of(TARGET, url=broker.url, topic="ä", expiration="1s"), make_context(FakeServices())
        ) as opened,
    ):
        await opened.deliver(delivery)
    properties = [("message-id", "d"), ("esb-hops", "1")]
    message = Publication(topic="ä", body=b"x" * size, properties=properties, content_type="a/b", expiration_s=1)
    assert message.size() == len(packet(0x32, broker.published[0]))


URL = "mqtt://127.0.0.1:1"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "problem"),
    [
        (source(URL, topic='"a/#/b"'), "has # before its last level"),
        (source(URL, topic='"a+"'), "not a whole level"),
        (source(URL, topic="[]"), "is empty"),
        (source(URL, topic='"$share/a"'), r"\$share/GROUP/FILTER"),
        (source(URL, client_id=""), "client_id is empty"),
        (source(URL, ", prefetch = 0"), "write 1 to 1000"),
        (source(URL, ', tls = { ca = "ca.pem" }'), "needs an mqtts://"),
        (source(URL, ', will = { topic = "a/+", body = "" }'), "has a wildcard"),
        (source("mqtt://esb:word@127.0.0.1"), "takes no login"),
        (source(URL) + source(f"{URL}/", topic='"b"').partition('"erp"\n')[2].replace(".in", ".b"), "client id esb"),
        (target(URL, ""), "the topic is missing"),
        (target(URL, 'topic = "a/{body.id}/#"'), "has a wildcard"),
        (target(URL, 'topic = "a"\nversion = "3.1.1"\nheaders = { a = "b" }'), "3.1.1 has no headers"),
    ],
)
def test_wrong_options_are_refused_before_the_start(tmp_path: Path, text: str, problem: str) -> None:
    with pytest.raises(ConfigError, match=problem):
        load(write_config(tmp_path, BEGIN + text, {}), load_plugins())
