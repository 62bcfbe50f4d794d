"""Headers, properties, keys and order from broker to broker."""

import asyncio
import gzip
import logging
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from uuid import uuid4

import aio_pika
import pytest
from esb_plugins.adapters.amqp.target import TARGET as AMQP
from esb_plugins.adapters.memory import acceptors
from support import amqp_bus
from support.plugin_context import FakeServices, make_context, options_of
from support.servers import artemis as artemis_server
from support.servers.moto import AwsServer
from support.stomp_peers import other_client
from support.waiting import until

from esb import ConfigError, Delivery, HeaderFilter, HeaderType, Incoming, Rejected
from esb.config.loader import load, load_with_warnings
from esb.plugin.registry import load_plugins

ERP = '[target.erp]\nmemory = "erp"\n'
FIXTURES = {"amqp": "broker", "kafka": "kafka", "mqtt": "mosquitto", "sqs": "moto", "stomp": "artemis"}
BROKERS = [
    pytest.param(name, marks=getattr(pytest.mark, "rabbitmq" if name == "amqp" else FIXTURES[name]))
    for name in FIXTURES
]
REFUSED = {"amqp": "CC", "mqtt": "a\x01", "sqs": "a b", "stomp": "_AMQ_DUPL_ID", "kafka": "Deep"}


@pytest.fixture
def mq_password(monkeypatch):
    monkeypatch.setenv("MQ_PASSWORD", artemis_server.PASSWORD)


@pytest.fixture
def server(request, kind):
    return request.getfixturevalue(FIXTURES[kind])


async def ends(kind, server, folder, *, fifo=False):
    """A new queue or topic: the options of its target and of its source, and the sections that they need."""
    name = f"q{uuid4().hex[:10]}"
    if kind == "amqp":
        await amqp_bus.publish(server, name)
        url = f'amqp = "amqp://127.0.0.1:{server.port}/"'
        return f'{url}, routing_key = "{name}"', f'{url}, queue = "{name}"', ""
    if kind == "kafka":
        both = f'kafka = "{server.address}", topic = "{await asyncio.to_thread(server.make_topic, name, 3)}"'
        return both, f'{both}, group = "{name}"', ""
    if kind == "mqtt":
        both = f'mqtt = "mqtt://127.0.0.1:{server.port}", topic = "{name}"'
        return f"{both}, retain = true", f'{both}, client_id = "{name}"', ""
    if kind == "sqs":
        both = f'sqs = "{await server.new_queue(fifo=fifo)}", {server.access()}'
        return both, both, server.secrets(folder)
    both = f'stomp = "{server.url}", user = "{artemis_server.USER}", password = "secret:mq", queue = "{name}"'
    return both, both, '[secrets]\nmq = "env:MQ_PASSWORD"\n'


def target(name, options):
    return f"[target.{name}]\n" + options.replace('", ', '"\n') + "\n"


async def send(message):
    await until(lambda: "in" in acceptors)
    await acceptors["in"](message)


def test_every_target_of_a_broker_passes_headers_and_is_tested_here():
    targets = [item for (kind, _), item in load_plugins().components.items() if kind == "target"]
    passing = {item.name for item in targets if "pass_headers" in item.options.__struct_fields__}
    assert passing - {"http", "soap"} == FIXTURES.keys()


@pytest.mark.soak(ci_step=3)
@pytest.mark.parametrize("kind", BROKERS)
async def test_headers_come_back_from_a_broker_and_one_that_it_cannot_carry_is_named(
    kind, server, mq_password, tmp_path, caplog
):
    out, back, sections = await ends(kind, server, tmp_path)
    text = f"""{sections}{ERP}{target("out", out)}pass_headers = ["*"]\nheaders = {{ own = "target" }}
[route.go]\nfrom = {{ memory = "in" }}\ndo = [{{ set = {{ "header.Run" = '"7"' }} }}]\nto = "out"
[route.back]\nfrom = {{ {back} }}\nto = "erp"\n"""
    headers = {"Tenant": "Köln", "attempt": "3", "raw": "base64:AP8=", "Own": "source"}
    types = {"attempt": HeaderType("number"), "raw": HeaderType("bytes"), "Deep": HeaderType("lost")}
    headers |= {} if kind == "kafka" else {REFUSED[kind]: "x"}
    async with amqp_bus.running(tmp_path, text) as (_, doubles):
        await send(
            Incoming(
                body=b"{}", headers=headers, header_types=types, properties={"correlation-id": "c"}, about={"c": "c1"}
            )
        )
        [arrived] = await until(lambda: doubles["erp"].taken)
    delivery = Delivery(id="d", message_id="m", route="r", target="t", headers=arrived.headers)
    found = {item.name: item for item in HeaderFilter(["*"], logging.getLogger()).select(delivery).headers}
    texts = {name: found[name].text for name in ("Tenant", "attempt", "Run", "own", "correlation-id")}
    assert texts == {"Tenant": "Köln", "attempt": "3", "Run": "7", "own": "target", "correlation-id": "c1"}
    assert found["attempt"].kind == ("number" if kind in ("amqp", "sqs") else "text")
    assert found["raw"].data == (b"base64:AP8=" if kind in ("mqtt", "stomp") else b"\0\xff")
    assert f'D550 the header "{REFUSED[kind].replace(chr(1), "?")}" is left out' in caplog.text
    assert delivery.hops == 1


@pytest.mark.parametrize("kind", BROKERS)
async def test_the_time_of_a_message_is_passed_on_by_its_name_and_else_named(
    kind, server, mq_password, tmp_path, caplog
):
    """MQTT has no time, so there it stays a header."""
    out, back, sections = await ends(kind, server, tmp_path)
    text = f"""{sections}{ERP}{target("out", out)}pass_headers = ["*", "source-timestamp"]
[route.go]\nfrom = {{ memory = "in" }}\nto = "out"\n[route.back]\nfrom = {{ {back} }}\nto = "erp"\n"""
    time = datetime.now(UTC).replace(microsecond=0) - timedelta(hours=1)
    async with amqp_bus.running(tmp_path, text) as (_, doubles):
        await send(Incoming(body=b"{}", properties={"source-timestamp": "at"}, about={"at": time}))
        [arrived] = await until(lambda: doubles["erp"].taken)
    assert "D550" not in caplog.text
    delivery = Delivery(id="d", message_id="m", route="r", target="t", headers=arrived.headers)
    named, star = (HeaderFilter([it], logging.getLogger()).select(delivery) for it in ("source-*", "*"))
    assert named.texts["source-timestamp"] == time.isoformat()
    assert ("source-timestamp" in star.left_out) == (kind != "mqtt")


@pytest.mark.parametrize("kind", [item for item in BROKERS if item.values[0] in ("kafka", "sqs", "stomp")])
async def test_a_relay_keeps_keys_and_their_order(kind, server, mq_password, tmp_path):
    first_out, first_in, sections = await ends(kind, server, tmp_path, fifo=True)
    second_out, second_in, _ = await ends(kind, server, tmp_path, fifo=True)
    key = {"kafka": "source.key", "sqs": "source.group", "stomp": 'header["JMSXGroupID"]'}[kind]
    text = f"""{sections}{ERP}order_by = "all"\n{target("first", first_out)}{"key" if kind == "kafka" else "group"} = "{{header.k}}"
{target("second", second_out)}[route.go]\nfrom = {{ memory = "in" }}\nto = "first"
[route.relay]\nfrom = {{ {first_in} }}\nto = "second"
[route.back]\nfrom = {{ {second_in} }}\ndo = [{{ set = {{ "header.key" = '{key}' }} }}]\nto = "erp"\n"""
    sent = [("AB"[number % 2], b"%d" % number) for number in range(12)]
    async with amqp_bus.running(tmp_path, text) as (_, doubles):
        for name, body in sent:
            await send(Incoming(body=body, headers={"k": name}))
        await until(lambda: len(doubles["erp"].taken) == len(sent))
    arrived = [(item.headers["key"], item.body) for item in doubles["erp"].taken]
    assert sorted(arrived, key=lambda pair: pair[0]) == sorted(sent, key=lambda pair: pair[0])


@pytest.mark.parametrize(
    "options", ["", 'priority = "{source.priority}"\nexpiration = "{source.expiration}"\ntype = "{source.type}"']
)
async def test_from_queue_to_queue_types_properties_and_the_packing_stay(broker, mq_password, tmp_path, options):
    first, second, url = uuid4().hex, uuid4().hex, f"amqp://127.0.0.1:{broker.port}/"
    headers = {
        "__TypeId__": "shop.Order", "n": 3, "big": 2**40, "yes": True, "none": None, "price": Decimal("1.50"), "f": 0.5,
        "at": datetime(2026, 1, 1, tzinfo=UTC), "lines": "a\nb", "raw": bytearray(b"\xff\\x80"), "id": bytearray(b"\xfe"),
        "tree": {"a": [1, "x"]}, "type": "a header",
    }  # fmt: skip
    properties = {
        "correlation_id": "c1",
        "reply_to": "answers",
        "type": "order",
        "priority": 7,
        "content_encoding": "gzip",
    }
    await amqp_bus.publish(broker, second)
    await amqp_bus.publish(
        broker,
        first,
        aio_pika.Message(gzip.compress(b"{}"), headers=headers, expiration=600, app_id="shop", **properties),
    )
    text = f"""[target.out]\namqp = "{url}"\nrouting_key = "{second}"\npass_headers = ["*", "source-app-id"]\n{options}
[route.relay]\nfrom = {{ amqp = "{url}", queue = "{first}", unpack = false }}\nto = "out"\n"""
    async with amqp_bus.running(tmp_path, text), amqp_bus.channel(broker) as channel:
        queue = await channel.get_queue(second)
        got = await until(lambda: queue.get(no_ack=True, fail=False), pause=0.05)
    assert got.headers == {**headers, "esb-hops": "1", "source-app-id": "shop"}
    assert ({name: getattr(got, name) for name in properties}, got.expiration) == (properties, 600)


async def test_the_headers_of_esb_have_names_that_jms_accepts(artemis, mq_password, tmp_path):
    out, _, sections = await ends("stomp", artemis, tmp_path)
    text = f'{sections}{target("out", out)}[route.go]\nfrom = {{ memory = "in" }}\nto = "out"\n'
    async with amqp_bus.running(tmp_path, text), other_client(artemis.port) as other:
        await other.subscribe(out.rpartition('= "')[2].rstrip('"'))
        await send(Incoming(body=b"x"))
        [frame] = await until(lambda: other.messages)
    assert sorted(name for name in frame.headers if name.startswith("esb")) == ["esb_delivery_id", "esb_hops"]


AWS = 'endpoint = "http://127.0.0.1:1", access_key = "secret:aws-access", secret_key = "secret:aws-secret"'
KAFKA = 'kafka = "k.example.org:9092", topic = "a"'
SOURCES = {
    "kafka": f'{KAFKA}, group = "g"',
    "sqs": f'sqs = "a.fifo", {AWS}',
    "stomp": 'stomp = "stomp://mq.example.org", queue = "a"',
}
TARGETS = {
    "kafka": 'kafka = "k.example.org:9092", topic = "b"',
    "sqs": f'sqs = "b.fifo", {AWS}, id_header = "id"',
    "stomp": 'stomp = "stomp://mq.example.org", queue = "b"',
}


def relay(folder, source, out, more="", route=""):
    text = f'esb = 2\n[defaults]\nowner = "a@example.org"\nsafe_to_repeat = true\n{target("out", out)}{more}\n'
    text += AwsServer.secrets(folder) if "secret:" in source + out else ""
    (folder / "routes.toml").write_text(f'{text}[route.in]\nfrom = {source}\n{route}\nto = "out"\n')
    return folder / "routes.toml", load_plugins()


def codes(file, plugins):
    return [problem.code for problem in load_with_warnings(file, plugins, {}, file.parent)[1]]


@pytest.mark.slow
@pytest.mark.parametrize("source", SOURCES)
@pytest.mark.parametrize("out", TARGETS)
def test_the_key_of_any_source_is_the_default(source, out, tmp_path):
    made = relay(tmp_path, f"{{ {SOURCES[source]} }}", TARGETS[out], "pass_headers = []")
    spec = load(*made).targets["out"]
    assert (codes(*made), spec.order_by) == ([], spec.options.key if out == "kafka" else spec.options.group)
    assert spec.order_by is not None


def test_an_empty_key_says_that_none_is_meant(tmp_path):
    made = relay(tmp_path, f"{{ {SOURCES['kafka']} }}", TARGETS["kafka"], 'key = ""')
    assert (codes(*made), load(*made).targets["out"].order_by) == ([], None)


def test_a_delay_keeps_the_key_without_an_order_and_a_batch_is_warned_of(tmp_path):
    sources = "[" + ", ".join(f"{{ {text} }}" for text in SOURCES.values()) + "]"
    made = relay(tmp_path, sources, TARGETS["kafka"], route='do = [{ delay = "1s" }]')
    spec = load(*made).targets["out"]
    assert (codes(*made), spec.order_by, "JMSXGroupID" in spec.options.key) == (["W784"], None, True)
    assert codes(*relay(tmp_path, sources, TARGETS["kafka"], "batch = { count = 5 }")) == ["W550"]


def test_mqtt_3_refuses_to_pass_headers(tmp_path):
    out = 'mqtt = "mqtt://b.example.org", topic = "a", version = "3.1.1"'
    with pytest.raises(ConfigError, match=r"MQTT 3\.1\.1 has no headers"):
        load(*relay(tmp_path, '{ memory = "in" }', out, 'pass_headers = ["*"]'))


@pytest.mark.parametrize(
    ("option", "value"), [("priority", "256"), ("priority", "high"), ("expiration", "5"), ("type", "x" * 256)]
)
async def test_a_value_that_amqp_has_no_property_for_is_a_dead_letter(broker, option, value):
    options = options_of(AMQP, url=f"amqp://127.0.0.1:{broker.port}/", routing_key="a", **{option: "{body.x}"})
    delivery = Delivery(id="d", message_id="m", route="r", target="t", content=b"x", values={option: value})
    async with AMQP.open(options, make_context(FakeServices())) as opened:
        with pytest.raises(Rejected, match=option):
            await opened.deliver(delivery)
