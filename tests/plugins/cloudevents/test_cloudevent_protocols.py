"""Events of the SDK for Python pass the bus over each protocol, and change their mode on the way."""

import asyncio
import json
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import Any
from uuid import uuid4

import aio_pika
import aiohttp
import pytest
from aiohttp import web
from cloudevents.core.bindings import amqp, http, rabbitmq
from cloudevents.core.bindings import kafka as kafka_binding
from cloudevents.core.formats.json import JSONFormat
from cloudevents.core.v1.event import CloudEvent
from support.amqp_bus import channel, publish, running, waiting
from support.bus_process import is_open
from support.ports import free_port
from support.servers.kafka import Kafka
from support.servers.mosquitto import Mosquitto
from support.servers.rabbit import Rabbit
from support.waiting import until

from esb import ConfigError, Incoming

FORMAT = JSONFormat()
STRUCTURED = "application/cloudevents+json"
BINARY = 'cloudevents = "binary"'
MODES = pytest.mark.parametrize("mode", [BINARY, ""], ids=["binary", "structured"])
ATTRIBUTES = {"source": "/shop", "type": "order", "subject": 'Müller "%41" 😀', "tenant": "7"}
DATA = [("application/json", {"n": 590518626939830271}), ("image/png", b"\x89PNG\0\xff"), ("text/plain", "ü" * 40_000)]
EVENTS = [
    CloudEvent(
        ATTRIBUTES | {"id": f"e{number}", "time": datetime(2026, 3, 1, 8, 30, tzinfo=UTC), "datacontenttype": media},
        data,
    )
    for number, (media, data) in enumerate(DATA * 2)
]


def relay(source: str, target: str, mode: str) -> str:
    return f"""[target.out]
{target}
{mode}
do = [{{ cloudevent_write = {{}} }}]
[route.events]
from = {{ {source} }}
do = [{{ cloudevent_read = true }}]
once = "{{source.event.source}} {{source.event.id}}"
bad = "reply 400"
to = ["out"]
"""


def in_both_modes(binary: Callable[..., Any], structured: Callable[..., Any]) -> Iterator[Any]:
    """The messages of all events, half of them in each mode. The first comes twice."""
    for event in [EVENTS[0], *EVENTS]:
        yield (binary if event in EVENTS[: len(DATA)] else structured)(event, FORMAT)


def assert_all_came(events: list[Any]) -> None:
    def values(some: list[Any]) -> list[Any]:
        return [(event.get_attributes(), event.get_data()) for event in sorted(some, key=CloudEvent.get_id)]

    assert values(events) == values(EVENTS)


@asynccontextmanager
async def receiver(*statuses: int) -> AsyncIterator[tuple[str, list[http.HTTPMessage]]]:
    """A target with these statuses first, and its requests."""
    requests, answers, port = [], iter(statuses), free_port()

    async def handle(request: web.BaseRequest) -> web.Response:
        requests.append(http.HTTPMessage(dict(request.headers), await request.read()))
        return web.Response(status=next(answers, 204))

    runner = web.ServerRunner(web.Server(handle))
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", port).start()
    try:
        yield f'http = "POST http://127.0.0.1:{port}/"', requests
    finally:
        await runner.cleanup()


@pytest.mark.slow
@MODES
async def test_events_pass_over_http(tmp_path: Path, mode: str) -> None:
    port = free_port()
    listener = f'[listener.main]\nbind = "127.0.0.1:{port}"\n'
    async with (
        receiver() as (target, requests),
        running(tmp_path, listener + relay('http = "POST /events", listener = "main"', target, mode)),
        aiohttp.ClientSession(f"http://127.0.0.1:{port}") as client,
    ):
        await until(lambda: is_open(port))
        for message in in_both_modes(http.to_binary, http.to_structured):
            async with client.post("/events", data=message.body, headers=message.headers) as response:
                assert response.status == 202
        async with client.post("/events", json={"id": "1"}) as response:
            assert (response.status, "lacks specversion" in await response.text()) == (400, True)
        await until(lambda: len(requests) >= len(EVENTS))
    assert_all_came([http.from_http(request, FORMAT) for request in requests])
    assert {request.headers["Content-Type"] == STRUCTURED for request in requests} == {not mode}


def announcing(target: str, more: str) -> str:
    return f"""[target.out]
{target}
{more}
do = [{{ cloudevent_write = {{ type = "order", source = "/bus" }} }}]
[route.go]
from = {{ memory = "in" }}
to = ["out"]
"""


async def test_a_binary_event_keeps_its_id_and_time_in_retries(tmp_path: Path) -> None:
    async with (
        receiver(503, 503) as (target, requests),
        running(tmp_path, announcing(target, BINARY)) as (bus, _),
    ):
        await bus.inbound.inject("go", Incoming(body=b"7", media_type="text/plain"))
        await until(lambda: len(requests) == 3)
    events = [http.from_binary(request, FORMAT) for request in requests]
    assert len({(event.get_id(), event.get_time(), event.get_data()) for event in events}) == 1


async def test_a_target_with_batch_sends_a_batch_of_events(tmp_path: Path) -> None:
    media = "application/cloudevents-batch+json"
    more = f'headers = {{ Content-Type = "{media}" }}\nbatch = {{ count = 2, wait = "1m", as = "json-array" }}'
    async with receiver() as (target, requests), running(tmp_path, announcing(target, more)) as (bus, _):
        for body in (b"1", b"2"):
            await bus.inbound.inject("go", Incoming(body=body, media_type="application/json"))
        await until(lambda: requests)
    events = [FORMAT.read(CloudEvent, json.dumps(item)) for item in json.loads(requests[0].body)]
    assert (requests[0].headers["Content-Type"], [event.get_data() for event in events]) == (media, [1, 2])


@pytest.mark.parametrize(
    "target", ['http = "GET http://127.0.0.1:1/"', 'mqtt = "mqtt://127.0.0.1:1"\ntopic = "a"\nversion = "3.1.1"']
)
async def test_a_target_that_cannot_send_the_binary_mode_is_refused(tmp_path: Path, target: str) -> None:
    with pytest.raises(ConfigError, match=r"needs a method with a body|has no binary mode"):
        async with running(tmp_path, announcing(target, BINARY)):
            pass


def amqp_message(made: Any) -> aio_pika.Message:
    if isinstance(made, rabbitmq.RabbitMQMessage):
        return aio_pika.Message(made.body, headers=made.headers, content_type=made.content_type)
    media = made.properties["content-type"]
    return aio_pika.Message(made.application_data, headers=made.application_properties, content_type=media)


@pytest.mark.parametrize("mode", [BINARY, 'cloudevents = "knative"', ""], ids=["binary", "knative", "structured"])
async def test_events_pass_over_amqp(broker: Rabbit, tmp_path: Path, mode: str) -> None:
    first, second, url = uuid4().hex, uuid4().hex, f'amqp = "amqp://127.0.0.1:{broker.port}/"'
    binding = rabbitmq if "knative" in mode else amqp
    await publish(broker, first, *map(amqp_message, in_both_modes(binding.to_binary, binding.to_structured)))
    await publish(broker, second)

    async def have_passed() -> bool:
        return await waiting(broker, second) >= len(EVENTS)

    target = f'{url}\nrouting_key = "{second}"\nconcurrency = 200'
    async with running(tmp_path, relay(f'{url}, queue = "{first}"', target, mode)):
        await until(have_passed)
    async with channel(broker) as made:
        queue = await made.get_queue(second)
        came = [await queue.get(no_ack=True) for _ in range(await waiting(broker, second))]
    if binding is rabbitmq:
        messages = [rabbitmq.RabbitMQMessage(item.headers, item.content_type, item.body) for item in came]
        assert_all_came([rabbitmq.from_binary(message, FORMAT) for message in messages])
    else:
        messages = [amqp.AMQPMessage({"content-type": item.content_type}, item.headers, item.body) for item in came]
        assert_all_came([amqp.from_amqp(message, FORMAT) for message in messages])
    assert {item.content_type == STRUCTURED for item in came} == {not mode}


@MODES
async def test_events_pass_over_kafka(kafka: Kafka, tmp_path: Path, mode: str) -> None:
    first, second = [await asyncio.to_thread(kafka.make_topic) for _ in range(2)]
    made = in_both_modes(kafka_binding.to_binary, kafka_binding.to_structured)
    await asyncio.to_thread(kafka.produce, first, [{"value": item.value, "headers": item.headers} for item in made])
    source = f'kafka = "{kafka.address}", topic = "{first}", group = "{first}", start = "earliest"'
    async with running(tmp_path, relay(source, f'kafka = "{kafka.address}"\ntopic = "{second}"', mode)):
        came = await asyncio.to_thread(kafka.read, second, len(EVENTS))
    messages = [kafka_binding.KafkaMessage(dict(item.headers()), item.key(), item.value()) for item in came]
    assert_all_came([kafka_binding.from_kafka(message, FORMAT) for message in messages])
    assert {message.headers["content-type"] == STRUCTURED.encode() for message in messages} == {not mode}


async def test_passed_headers_add_no_attribute_to_a_new_event_in_kafka(kafka: Kafka, tmp_path: Path) -> None:
    topic = await asyncio.to_thread(kafka.make_topic)
    target = f'kafka = "{kafka.address}"\ntopic = "{topic}"\npass_headers = ["*"]'
    async with running(tmp_path, announcing(target, BINARY)) as (bus, _):
        await bus.inbound.inject("go", Incoming(body=b"7", headers={"ce_subject": "old", "ce_type": "old", "x": "1"}))
        (record,) = await asyncio.to_thread(kafka.read, topic, 1)
    assert [pair for pair in record.headers() if pair[1] == b"old" or pair[0] == "x"] == [("x", b"1")]


def publish_mqtt(mosquitto: Mosquitto, version: str) -> None:
    """The SDK has no binding for MQTT. That of Kafka differs only by its prefix."""
    binary = kafka_binding.to_binary if version == "5" else kafka_binding.to_structured
    for made in in_both_modes(binary, kafka_binding.to_structured):
        headers = {name.removeprefix("ce_"): value.decode() for name, value in made.headers.items()}
        properties = {"ContentType": headers.pop("content-type")}
        mosquitto.publish(
            "in", made.value, **properties, **({"UserProperty": list(headers.items())} if headers else {})
        )


def mqtt_event(message: Any) -> Any:
    media = getattr(message.properties, "ContentType", STRUCTURED)
    if media == STRUCTURED:
        return FORMAT.read(CloudEvent, message.payload)
    headers = {f"ce_{name}": value.encode() for name, value in message.properties.UserProperty if name.isalnum()}
    made = kafka_binding.KafkaMessage({"content-type": media.encode(), **headers}, None, message.payload)
    return kafka_binding.from_binary(made, FORMAT)


@pytest.mark.parametrize(("version", "mode"), [("5", BINARY), ("5", ""), ("3.1.1", "")])
async def test_events_pass_over_mqtt(mosquitto: Mosquitto, tmp_path: Path, version: str, mode: str) -> None:
    source = f'mqtt = "{mosquitto.url}", version = "{version}", topic = "in", client_id = "esb"'
    target = f'mqtt = "{mosquitto.url}"\nversion = "{version}"\ntopic = "out"'
    with mosquitto.subscribed("out") as came:
        async with running(tmp_path, relay(source, target, mode)):
            await until(lambda: "esb 1 in\n" in mosquitto.log)
            await asyncio.to_thread(publish_mqtt, mosquitto, version)
            await until(lambda: len(came) >= len(EVENTS))
    assert_all_came([mqtt_event(message) for message in came])
    assert {b"specversion" in message.payload for message in came} == {not mode}
