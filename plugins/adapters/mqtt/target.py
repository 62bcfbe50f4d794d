"""The target `mqtt`: publishes with QoS 1, and waits for the broker's acknowledgement."""

import asyncio
import math
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, aclosing, asynccontextmanager
from functools import partial
from typing import Final, Literal
from uuid import uuid4

from esb_plugins.adapters.broker_headers import add_bus_marks, packing_headers
from esb_plugins.adapters.broker_replies import is_reply_address
from esb_plugins.adapters.mqtt.kept_session import ID_PROPERTY
from esb_plugins.adapters.mqtt.options import NEEDS, BrokerOptions, check_broker
from esb_plugins.adapters.mqtt.packets import ClosedByBroker, ConnectRequest, Publication, Reason, Welcome
from esb_plugins.adapters.mqtt.peers import target_peer
from esb_plugins.adapters.mqtt.topics import text_fault, topic_fault
from esb_plugins.adapters.outcomes import result_or_raise
from esb_plugins.adapters.shared_client import SharedClient
from esb_plugins.cloudevents.bindings import MQTT, data_builder, to_binary
from msgspec.structs import replace
lazy from esb_plugins.adapters.mqtt.client import Answer, Client, open_client

from esb import (
    Component,
    Context,
    Delivery,
    DeliveryError,
    Duration,
    HeaderFilter,
    HeaderTemplate,
    Location,
    MaybeSent,
    OptionError,
    PassedHeader,
    PassedHeaders,
    Reach,
    Receipt,
    Rejected,
    Sample,
    Template,
    Throttled,
    TopicTemplate,
    Unavailable,
    quoted,
)

NO_SUBSCRIBERS: Final = 0x10
TOO_MUCH: Final = (0x96, 0x97)
"""Reason codes for a rate or a quota."""
MESSAGE_FAULTS: Final = (0x81, 0x82, 0x87, 0x90, 0x95, 0x99, 0x9A)
"""Reason codes that the same message would get again."""
CLOSINGS: Final = 3
"""A message after which the broker closes this many connections in a row is a dead letter."""
_PROPERTIES: Final = ("response-topic", "correlation-data")
_NONE_PASSED: Final = PassedHeaders()


class MqttTarget(BrokerOptions, frozen=True, kw_only=True):
    """The options of the target `mqtt`.

    A value in `topic` is one level at most. `subtopic` is appended to it, and its values may have several levels. Each
    connection adds a random end to `client_id`, so that workers and nodes do not displace each other.
    """

    topic: TopicTemplate | None = None
    subtopic: Template | None = None
    headers: dict[str, HeaderTemplate] = {}
    pass_headers: list[str] = []
    retain: bool = False
    expiration: Duration | None = None
    client_id: str = "esb"
    cloudevents: Literal["binary"] | None = None


@asynccontextmanager
async def _connect(options: MqttTarget, context: Context) -> AsyncIterator[Client]:
    async with open_client(options, context, ConnectRequest(client_id=options.client_id + uuid4().hex[:12])) as client:
        if not client.welcome.max_qos or (options.retain and not client.welcome.can_retain):
            lack = "retained messages" if client.welcome.max_qos else "QoS 1, and so acknowledges no message"
            raise Unavailable(f"{options.url} does not offer {lack}", code="D481")
        yield client


def _shared_client(options: MqttTarget, context: Context) -> SharedClient[Client]:
    return SharedClient(partial(_connect, options, context), lambda client: not client.ended.done())


class Publisher:
    """Publishes over a shared connection. A broker may close it because of one message, and the outcome of the others
    is then unknown. Deliveries that may have been sent are therefore repeated one by one on a second connection."""

    def __init__(self, options: MqttTarget, context: Context) -> None:
        self._options = options
        self._context = context
        self._shared = _shared_client(options, context)
        self._single = _shared_client(replace(options, will=None), context)
        self._single_turn = asyncio.Lock()
        self._passing = HeaderFilter(
            options.pass_headers, context.logger("mqtt"), refusal=refusal, repeats=True, properties=_PROPERTIES
        )

    async def deliver(self, delivery: Delivery) -> Receipt:
        """Publishes a delivery, and returns when the broker has acknowledged the message."""
        delivery.exchange.is_unsent = True
        message = self._publication(delivery, await delivery.body())
        if delivery.maybe_sent:
            async with self._single_turn:
                answer = await self._publish_singly(delivery, message)
        else:
            answer = await self._publish(await self._shared.get(), delivery, message)
        return result_or_raise(to_outcome(answer, message.topic, is_sent=not delivery.exchange.is_unsent))

    async def deliver_pipelined(
        self, deliveries: Mapping[int, Delivery], results: dict[int, Receipt | Exception]
    ) -> None:
        """Publishes all deliveries, then waits for their acknowledgements. Each gets its result in `results`."""
        for delivery in deliveries.values():
            delivery.exchange.is_unsent = True
        client = await self._shared.get()
        answers: dict[int, tuple[str, Answer]] = {}
        for key, delivery in deliveries.items():
            try:
                message = self._publication(delivery, delivery.content or b"")
                answers[key] = message.topic, self._begin(client, delivery, message)
            except Rejected as error:
                results[key] = error
        try:
            await _wait(client, [answer for _, answer in answers.values()])
        finally:
            for key, (topic, answer) in answers.items():
                if not answer.cancelled():
                    results[key] = to_outcome(answer.result(), topic, is_sent=not deliveries[key].exchange.is_unsent)

    async def _publish_singly(self, delivery: Delivery, message: Publication) -> Sequence[Reason] | DeliveryError:
        """Publishes a message on the second connection, and again if the broker closes that connection.

        Raises Rejected when the broker takes connections, and closes each after this message.
        """
        client = await self._single.get()
        for _ in range(CLOSINGS):
            answer = await self._publish(client, delivery, message)
            if not isinstance(answer, ClosedByBroker) or answer.reason not in (0, *MESSAGE_FAULTS):
                return answer
            try:
                client = await self._single.get()
            except DeliveryError:
                return answer
        raise Rejected(
            f"{answer}, {CLOSINGS} times after this message to {quoted(message.topic)}. "
            "The broker seems to refuse the message",
            code="D930",
        )

    async def _publish(
        self, client: Client, delivery: Delivery, message: Publication
    ) -> Sequence[Reason] | DeliveryError:
        answer = self._begin(client, delivery, message)
        await _wait(client, [answer])
        return answer.result()

    def _begin(self, client: Client, delivery: Delivery, message: Publication) -> Answer:
        check_message(message, client.welcome)
        return client.publish(message, partial(setattr, delivery.exchange, "is_unsent", False))

    def _publication(self, delivery: Delivery, body: bytes) -> Publication:
        """Makes the message, and records it as the request."""
        options = self._options
        values = delivery.values
        parts = (("topic", options.topic), ("subtopic", options.subtopic))
        topic = "/".join(values.get(name, text) for name, text in parts if text is not None)
        attributes: dict[str, str] = {}
        if options.cloudevents:
            delivery, attributes = to_binary(delivery, body, MQTT)
            body = delivery.content or b""
        is_5 = options.version == "5"
        headers, content_type = (self._headers(delivery) | attributes, delivery.media_type) if is_5 else ({}, "")
        if is_5:
            headers |= packing_headers(delivery, body)
        shown = {"content_type": content_type, **headers} if content_type else headers
        passed = _NONE_PASSED
        if options.pass_headers:
            passed = self._passing.select(delivery, [*headers, "content-type"])
            shown = {**passed.texts, **shown, **passed.remark}
        delivery.exchange.request(f'{options.url} topic "{topic}"', shown)
        if topic.startswith("$") and not (options.topic or options.subtopic or "").startswith("$"):
            raise Rejected(
                f"the topic {quoted(topic)} begins with $, which is for the broker's own topics", code="D930"
            )
        return Publication(
            topic=topic,
            body=body,
            retain=options.retain,
            properties=[*((header.name, header.text) for header in passed.headers), *headers.items()],
            response_topic=_response_topic(passed.properties.get("response-topic", "")),
            correlation_data=_correlation_data(passed.properties.get("correlation-data", "")),
            content_type=content_type,
            expiration_s=None if options.expiration is None else math.ceil(options.expiration),
        )

    def _headers(self, delivery: Delivery) -> dict[str, str]:
        own = {name: delivery.values.get(f"headers.{name}", text) for name, text in self._options.headers.items()}
        headers = {ID_PROPERTY: delivery.id, **delivery.trace_headers, **own}
        add_bus_marks(headers, delivery)
        if self._context.id_header:
            headers[self._context.id_header] = delivery.id
        return headers

    async def aclose(self) -> None:
        try:
            await self._shared.aclose()
        finally:
            await self._single.aclose()


async def _wait(client: Client, answers: Sequence[Answer]) -> None:
    """Waits for the broker's answers.

    A cancellation ends the connection: a message without an answer would keep its place in the broker's window.
    """
    try:
        for answer in answers:
            await answer
    except asyncio.CancelledError:
        for answer in answers:
            answer.cancel()
        client.abort()
        raise


def refusal(header: PassedHeader) -> str:
    """Returns why MQTT cannot carry this header as a user property, or "" if it can."""
    fault = text_fault(header.name) or text_fault(header.text)
    return fault and f"it {fault}"


def _response_topic(text: str) -> str:
    """Checks a response topic, and returns it unchanged.

    Raises Rejected if it would make the broker close the connection.
    """
    if text:
        fault = topic_fault(text)
        if fault:
            raise Rejected(f"the response topic {fault}", code="D930")
    return text


def _correlation_data(text: str) -> bytes:
    """Decodes correlation data from hexadecimal digits. Raises Rejected."""
    try:
        return bytes.fromhex(text)
    except ValueError:
        raise Rejected("the correlation data is not hexadecimal", code="D930") from None


def check_message(message: Publication, limits: Welcome) -> None:
    """Raises Rejected for a message because of which the broker would close the connection."""
    if fault := topic_fault(message.topic):
        raise Rejected(f"the topic {quoted(message.topic[:200])} {fault}", code="D930")
    for name, value in (("content type", message.content_type), *message.properties):
        if fault := text_fault(value):
            raise Rejected(f"the property {name} {fault}", code="D930")
    if (size := message.size()) > limits.max_packet_bytes:
        raise Rejected(f"the packet has {size} bytes, and the broker takes {limits.max_packet_bytes}", code="D930")


def to_outcome(answer: Sequence[Reason] | DeliveryError, topic: str, *, is_sent: bool) -> Receipt | DeliveryError:
    """Returns the receipt or the delivery error for the broker's answer, or for the end of the connection."""
    if isinstance(answer, DeliveryError):
        if is_sent:
            return MaybeSent(f"{answer}, before the acknowledgement", code="D484")
        return Unavailable(str(answer), code="D481")
    [reason] = answer
    if not reason.is_failure:
        return Receipt(
            note="acknowledged; no client has subscribed" if reason.code == NO_SUBSCRIBERS else "acknowledged"
        )
    text = f"the broker refuses the message to {quoted(topic)}: {reason.name}"
    if reason.code in MESSAGE_FAULTS:
        return Rejected(text, code="D930").quoting(reason.words)
    error = Throttled(text) if reason.code in TOO_MUCH else Unavailable(text, code="D487")
    return error.quoting(reason.words)


def check_options(options: MqttTarget) -> None:
    """Raises OptionError for invalid options, without connecting."""
    check_broker(options, options.client_id)
    if options.topic is None and options.subtopic is None:
        raise OptionError("topic", "the topic is missing", 'write for example topic = "plant/{body.machine}/order"')
    for option, text in (("topic", options.topic), ("subtopic", options.subtopic)):
        if text is None:
            continue
        fault = topic_fault(_literal_ends(text))
        if fault:
            raise OptionError(
                option, f"{option} {fault}", "write one plain topic, because + and # are only for subscribers"
            )
    for name in options.headers:
        if fault := text_fault(name):
            raise OptionError("headers", f"the name of a header {fault}", "write a plain name")
    if options.expiration is not None and not 0 < options.expiration < 2**32 - 1:
        raise OptionError("expiration", f"expiration is {options.expiration}", 'write for example "1h"')
    if options.version != "5" and options.cloudevents:
        hint = 'leave it out for the structured mode, or write version = "5"'
        raise OptionError("cloudevents", "MQTT 3.1.1 has no binary mode", hint)
    if options.version != "5" and (options.headers or options.pass_headers or options.expiration):
        option = "headers" if options.headers else "pass_headers" if options.pass_headers else "expiration"
        raise OptionError(
            option, f"MQTT 3.1.1 has no {option.removeprefix('pass_')}", 'leave it out, or write version = "5"'
        )


def _literal_ends(template: str) -> str:
    """Returns a topic template with `x` in place of all from its first to its last placeholder, for a check.

    Within a placeholder, + may be an operator and not an MQTT wildcard.
    """
    return template if "{" not in template else f"{template.partition('{')[0]}x{template.rpartition('}')[2]}"


def _open(options: MqttTarget, context: Context) -> AbstractAsyncContextManager[Publisher]:
    return aclosing(Publisher(options, context))


async def _probe(options: MqttTarget, context: Context) -> str:
    async with _connect(replace(options, will=None), context):
        return f"{options.url} takes connections with MQTT {options.version}"


def _locations(options: MqttTarget) -> list[Location]:
    if is_reply_address(options.topic or options.subtopic):
        return []
    fixed, brace, _ = (options.subtopic or "").partition("{")
    parts = (options.topic, f"{fixed}*/**" if brace else fixed)
    return [Location(options.url, "/".join(filter(None, parts)), "/")]


TARGET = Component(
    kind="target",
    name="mqtt",
    about="Publishes to a topic of an MQTT broker, and waits for its acknowledgement",
    options=MqttTarget,
    main="url",
    calls=BrokerOptions.calls,
    builds_request=lambda options: data_builder if options.cloudevents else None,
    open=_open,
    trusted=True,
    traits=lambda options: ["broker"],
    needs=NEEDS,
    reach=Reach.nothing,
    locations=_locations,
    check=check_options,
    probe=_probe,
    responds=lambda options: "no",
    idempotent="by id",
    overwrites=lambda options: list(filter(None, (options.topic, options.subtopic))) if options.retain else None,
    sample=Sample(
        body=b'{"id":"A-1"}',
        other=b'{"id":"A-2"}',
        media_type="application/json",
        login="broker",
        target_peer=target_peer,
    ),
    example='[target.machine]\nmqtt = "mqtts://broker.example.org:8883"\ntopic = "plant/press/order"',
)
