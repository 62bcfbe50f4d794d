"""The steps for CloudEvents against the SDK for Python, and against the faults of other senders."""

import json
from collections.abc import Mapping
from contextlib import AbstractAsyncContextManager
from datetime import UTC, datetime
from typing import Any
from uuid import UUID

import pytest
from cloudevents.core.bindings import amqp, http, kafka, rabbitmq
from cloudevents.core.formats.json import JSONFormat
from cloudevents.core.v1.event import CloudEvent
from esb_plugins.cloudevents.bindings import HTTP, receive_event, to_binary
from esb_plugins.cloudevents.event import Event
from esb_plugins.cloudevents.json_format import decode_event, encode_event

from esb import ConfigError, Conflict, Delivery, MessageError, Rejected
from esb.admin.store import message_queries
from esb.testing.harness import Harness, open_harness

FORMAT = JSONFormat()
BASE = {"specversion": "1.0", "id": "a1", "source": "/shop", "type": "order"}
HEADERS = {f"ce-{name}": value for name, value in BASE.items()}
SUBJECT = 'Müller & "Söhne" 100% %41 😀'
READ = "{ cloudevent_read = true }"
NEW = '{ cloudevent_write = { type = "order", source = "/bus" } }'
ONCE = 'once = "{source.event.source} {source.event.id}"'


def running(do: str, more: str = "") -> AbstractAsyncContextManager[Harness]:
    return open_harness(f"""esb = 2
defaults.owner = "tests@example.org"
target.out.memory = "out"
[route.events]
from = [{{ memory = "in" }}, {{ route = true }}]
do = [{do}]
to = ["out"]
{more}""")


def structured(**members: Any) -> bytes:
    return json.dumps(BASE | members).encode()


async def sent(bus: Harness) -> list[Any]:
    await bus.settled()
    return [FORMAT.read(CloudEvent, body) for body in bus.targets["out"].bodies]


async def reasons(bus: Harness) -> str:
    await bus.settled()
    return " ".join(row.reason for row in await bus.bus.store.query(message_queries.messages, limit=100))


def as_received(binding: Any, mode: str, event: CloudEvent) -> tuple[bytes, dict[str, Any]]:
    """The message of the SDK, as a source hands it over."""
    made = getattr(binding, f"to_{mode}")(event, FORMAT)
    if binding is amqp:
        return made.application_data, {
            "headers": {name: str(value) for name, value in made.application_properties.items()},
            "media_type": made.properties["content-type"],
        }
    if binding is kafka:
        return made.value, {"headers": {name: value.decode() for name, value in made.headers.items()}}
    if binding is rabbitmq:
        return made.body, {"headers": made.headers, "media_type": made.content_type, "about": {"routing_key": "q"}}
    return made.body, {"headers": made.headers}


@pytest.mark.slow
@pytest.mark.parametrize("mode", ["binary", "structured"])
@pytest.mark.parametrize("binding", [http, kafka, amqp, rabbitmq], ids=lambda module: module.__name__)
async def test_an_event_of_the_sdk_is_sent_on_with_its_attributes_and_data(binding: Any, mode: str) -> None:
    kinds = {
        "application/json": {"n": 590518626939830271, "name": "Müller"},
        "application/vnd.shop+json; charset=utf-8": {"a": []},
        "text/xml": "<a>ü</a>",
        "image/png": b"\x89PNG\0\xff",
    }
    time = {"time": datetime(2026, 3, 1, 8, 30, tzinfo=UTC)}
    async with running(f"{READ}, {{ cloudevent_write = {{}} }}") as bus:
        for media, data in kinds.items():
            event = CloudEvent(BASE | time | {"subject": SUBJECT, "tenant": "7", "datacontenttype": media}, data)
            body, more = as_received(binding, mode, event)
            await bus.send("events", body, **more)
            came = (await sent(bus))[-1]
            assert came.get_data() == data
            assert came.get_attributes() == event.get_attributes()


@pytest.mark.parametrize("prefix", ["ce-", "ce_", "cloudevents_", "cloudevents:", ""])
def test_each_prefix_of_the_binary_mode_is_read(prefix: str) -> None:
    headers = {prefix + name: value for name, value in BASE.items()} | {"x-other": "1"}
    assert receive_event(headers, "", b"text", escapes=True) == Event(BASE, b"text")


@pytest.mark.parametrize(
    ("header", "value"),
    [
        ("a%20b", "a b"),
        ("100%", "100%"),
        ("a b+c", "a b+c"),
        ("%2541", "%41"),
        ("%c3%BC", "ü"),
        (r'"a \"b\""', 'a "b"'),
    ],
)
def test_a_header_of_http_is_unquoted_and_decoded_once(header: str, value: str) -> None:
    assert receive_event(HEADERS | {"ce-subject": header}, "", b"", escapes=True).attributes["subject"] == value


def test_the_content_type_of_a_structured_event_outweighs_headers() -> None:
    event = receive_event(HEADERS, "Application/CloudEvents+JSON; charset=UTF-8", structured(id="b2"), escapes=True)
    assert event.attributes["id"] == "b2"


@pytest.mark.parametrize(
    ("members", "data", "media_type"),
    [
        ({}, b"", ""),
        ({"data": None}, b"null", "application/json"),
        ({"data": False}, b"false", "application/json"),
        ({"data": '{"a": 1}', "datacontenttype": "application/json"}, rb'"{\"a\": 1}"', "application/json"),
        ({"data": None, "datacontenttype": "text/plain"}, b"", "text/plain"),
        ({"data": "ü", "datacontenttype": "text/plain; charset=latin1"}, "ü".encode(), "text/plain; charset=utf-8"),
        ({"data": None, "data_base64": "AP8="}, b"\0\xff", ""),
        ({"data_base64": "e30=", "datacontenttype": "application/json"}, b"{}", "application/json"),
    ],
)
def test_the_data_of_a_structured_event_follows_its_content_type(
    members: Mapping[str, Any], data: bytes, media_type: str
) -> None:
    event = decode_event(structured(**members))
    assert (event.data, event.media_type) == (data, media_type)


@pytest.mark.parametrize(
    ("media_type", "data"),
    [
        ("application/json", b'{"n": 1.10, "big": 123456789012345678901234567890}'),
        ("application/json", b"{broken"),
        ("application/json", b'"\xff"'),
        ("text/plain; charset=latin1", b"\xc3\xbc"),
        ("text/xml", b'<?xml version="1.0" encoding="latin1"?><a>\xc3\xbc</a>'),
        ("text/plain", b"1\r\n\0"),
        ("", b"{}"),
    ],
)
def test_data_keeps_its_bytes_in_the_structured_mode(media_type: str, data: bytes) -> None:
    event = Event(BASE | ({"datacontenttype": media_type} if media_type else {}), data)
    assert decode_event(encode_event(event)) == event


def test_attributes_are_texts_with_names_in_lower_case_and_null_is_absent() -> None:
    time = "2020-10-17T19:04:25.007937812Z"
    event = decode_event(structured(Tenant=5, urgent=True, subject=None, tracestate="", time=time))
    assert event.attributes == BASE | {"tenant": "5", "urgent": "true", "tracestate": "", "time": time}


@pytest.mark.parametrize(
    ("headers", "body", "reason"),
    [
        ({}, structured(id="", source=None), "it lacks id, source"),
        ({}, structured(specversion=3), "specversion is"),
        ({}, structured(specversion="0.3"), "not 1.0"),
        ({}, structured(**{"my-extension": "1"}), "my-extension"),
        ({}, structured(tenant={"a": 1}), "an object or a list"),
        ({}, structured(ID="other"), "two values"),
        ({}, structured()[:-1] + b', "id": "b"}', "occurs twice"),
        ({}, structured(time="2026-02-30T08:00:00Z"), "time is"),
        ({}, structured(time="2026-03-01T08:00:00"), "time is"),
        ({}, structured(datacontenttype="a/b\r\nX: 1"), "control character"),
        ({}, structured(data=1, data_base64="AA=="), "both"),
        ({}, structured(data_base64="A*=="), "not base64"),
        ({}, b"[" + structured() + b"]", "a batch"),
        ({}, b'{"data":' + b"[" * 100_000, "no JSON object"),
        ({}, b"<order/>", "no JSON object"),
        ({"ce-id": "1", "ce-type": "order", "ce-source": "/"}, b"{}", "it lacks specversion"),
        (HEADERS | {"ce-subject": "%C0%A0"}, b"", "percent-encoded UTF-8"),
        ({"content-type": "application/cloudevents+avro"}, b"", "only JSON"),
    ],
    ids=range(18),
)
def test_an_invalid_event_is_refused_with_its_fault(headers: Mapping[str, str], body: bytes, reason: str) -> None:
    with pytest.raises(MessageError, match=reason) as caught:
        receive_event(headers, headers.get("content-type", ""), body, escapes=True)
    assert caught.value.code == "M970"


async def test_id_and_source_together_recognise_a_repeat() -> None:
    async with running(f"{READ}, {{ cloudevent_write = {{}} }}", ONCE) as bus:
        for changes in ({}, {}, {"ce-id": "a2"}, {"ce-source": "/other"}, {"ce-id": "a2"}):
            await bus.send("events", b"same", headers=HEADERS | changes)
        came = sorted((event.get_source(), event.get_id()) for event in await sent(bus))
        assert came == [("/other", "a1"), ("/shop", "a1"), ("/shop", "a2")]
        with pytest.raises(Conflict):
            await bus.send("events", b"different", headers=HEADERS)


async def test_a_new_event_has_the_same_id_in_each_attempt() -> None:
    async with running(NEW) as bus:
        bus.targets["out"].answer("down", "down")
        await bus.send("events", b"one")
        await bus.run_until_done(3600)
        await bus.send("events", b"one")
        await bus.settled()
        ids = [UUID(json.loads(item.body)["id"]) for item in bus.targets["out"].received]
        assert ids[0] == ids[1] == ids[2] != ids[3]


async def test_two_events_of_one_message_have_different_ids() -> None:
    cases = ", ".join(
        f"{{ name = 'c{n}', when = 'true', do = [{{ set = {{ 'body.n' = '{n}' }} }}, {NEW}], to = ['out'] }}"
        for n in (1, 2)
    )
    async with running('{ read = "json" }', f'match = "all"\ncases = [{cases}]') as bus:
        await bus.send("events", b"{}")
        await bus.settled()
        assert len({json.loads(body).get("id") for body in bus.targets["out"].bodies} - {None}) == 2


async def test_attributes_come_from_the_message_and_a_mapped_body_is_json() -> None:
    attributes = 'type = "t", source = "/bus", id = "{body.n}", subject = "{body.name}", tenant = "{header.tenant}"'
    do = f'{{ read = "xml" }}, {{ map = "m" }}, {{ cloudevent_write = {{ {attributes}, time = "{{now}}" }} }}'
    async with running(do, "[map.m]\nn = 'decimal(body.a.n)'\nname = 'body.a.name'") as bus:
        await bus.send("events", "<a><n>1.5</n><name>Jo</name></a>", media_type="text/xml")
        (event,) = await sent(bus)
        assert (event.get_id(), event.get_subject(), event.get_extension("tenant")) == ("1.5", "Jo", None)
        assert (event.get_datacontenttype(), event.get_data()) == ("application/json", {"n": 1.5, "name": "Jo"})
        assert event.get_time().tzinfo is not None


@pytest.mark.slow
async def test_the_data_of_a_binary_event_can_be_split_and_each_part_has_its_own_id() -> None:
    parts = f'{READ}, {{ read = "json" }}, {{ split = "body.data" }}'
    async with running(
        f'{parts}, {{ cloudevent_write = {{ type = "line", source = "{{source.event.source}}" }} }}'
    ) as bus:
        await bus.send("events", structured(data=[7, 7]), headers=HEADERS, media_type="application/json")
        events = await sent(bus)
        assert [(event.get_source(), event.get_data()) for event in events] == [("/shop", 7)] * 2
        assert events[0].get_id() != events[1].get_id()
    async with running(f"{parts}, {{ cloudevent_write = {{}} }}") as bus:
        await bus.send("events", structured(data={"data": [7, 7]}))
        assert "would share one id" in await reasons(bus)
        assert not await sent(bus)


async def test_each_event_of_a_batch_is_read_checked_and_recognised_alone() -> None:
    batches = """[route.batches]
from = { memory = "batches" }
do = [{ read = "json" }, { split = "body" }]
to = ["route:events"]"""
    events = [structured(data=1), structured(id=None), structured(id="a2", data=2), structured(data=1)]
    async with running(f"{READ}, {{ cloudevent_write = {{}} }}", f"{ONCE}\n{batches}") as bus:
        await bus.send("batches", b"[" + b",".join(events) + b"]", media_type="application/cloudevents-batch+json")
        assert sorted((event.get_id(), event.get_data()) for event in await sent(bus)) == [("a1", 1), ("a2", 2)]
        assert "it lacks id" in await reasons(bus)


async def test_no_event_is_sent_on_that_was_not_read() -> None:
    async with running("{ cloudevent_write = {} }") as bus:
        await bus.send("events", b"text")
        assert "put cloudevent_read before it" in await reasons(bus)


@pytest.mark.parametrize(
    "attributes", ['type = "t"', 'my-name = "1"', 'Tenant = "1"', 'specversion = "2"', 'data = "1"']
)
async def test_wrong_attributes_are_refused_before_the_start(attributes: str) -> None:
    with pytest.raises(ConfigError, match="not an attribute|only one of"):
        async with running(f"{{ cloudevent_write = {{ {attributes} }} }}"):
            pass


def test_a_target_in_the_binary_mode_rejects_a_body_that_is_no_event() -> None:
    with pytest.raises(Rejected) as caught:
        to_binary(Delivery(id="1", message_id="1", route="r", target="t"), b"{}", HTTP)
    assert caught.value.code == "D970"
