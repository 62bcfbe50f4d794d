"""The target `amqp`: publishes to an exchange of an external broker, with publisher confirms."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Final

from esb_plugins.adapters.amqp.client import Client, ConnectionEnded, PublishRefused, Unroutable
from esb_plugins.adapters.amqp.connection import (
    SharedConnection,
    check_address,
    check_short_strings,
    delivery_error,
    open_client,
    translate_setup_errors,
)
from esb_plugins.adapters.amqp.methods import DeclareExchange
from esb_plugins.adapters.amqp.properties import HeaderPattern, Properties, TooLong, encode_short_string
from msgspec import Struct
from pamqp import commands

from esb import (
    Component,
    Context,
    Delivery,
    DeliveryError,
    Duration,
    HeaderTemplate,
    MaybeSent,
    OptionError,
    Receipt,
    Rejected,
    Sample,
    Secret,
    Template,
    Unavailable,
    lazy_peer,
)

MAX_EXPIRATION_S: Final = 315_360_000.0
"""The broker refuses a message with a longer expiration."""
MESSAGE_ERROR_CODES: Final = (403, 404, 406)
"""Reply codes with which a broker closes the channel because of a single message."""
PUBLISH_ERRORS: Final = (Unroutable, PublishRefused, ConnectionEnded)


class AmqpTarget(Struct, frozen=True, forbid_unknown_fields=True):
    """With the default exchange ("") the routing key is the name of a queue. The delivery id is sent as
    `message_id`."""

    url: str
    routing_key: Template
    exchange: str = ""
    headers: dict[str, HeaderTemplate] = {}
    user: str = "guest"
    password: Secret | None = None
    persistent: bool = True
    priority: int | None = None
    expiration: Duration | None = None
    correlation_id: Template | None = None
    reply_to: str | None = None
    type: str | None = None
    ca: str | None = None
    cert: str | None = None
    key: str | None = None


class Envelope(Struct, frozen=True):
    """Everything about a published message but its body, id and time. `made_of` are the values of the delivery that it
    depends on."""

    made_of: tuple[object, ...]
    header: HeaderPattern
    key: bytes
    address: str
    shown_headers: Mapping[str, str]
    where: str
    receipt: Receipt


class AmqpPublisher:
    """Publishes deliveries over a shared connection. A broker closes the connection when it refuses one message; the
    outcome of all other unconfirmed messages is then unknown. Deliveries that may have been sent are therefore repeated
    one by one on a second connection, where each gets an outcome of its own."""

    def __init__(self, options: AmqpTarget, context: Context) -> None:
        self._options = options
        self._context = context
        self._exchange = encode_short_string("exchange", options.exchange)
        self._shared_connection = SharedConnection(self._open_client)
        self._retry_connection = SharedConnection(self._open_client)
        self._retry_lock = asyncio.Lock()
        self._last_envelope: Envelope | None = None

    async def deliver(self, delivery: Delivery) -> Receipt:
        """Returns when the broker has confirmed the message. Raises Unavailable, Unauthorized, Rejected or
        MaybeSent."""
        delivery.exchange.is_unsent = True
        if not delivery.maybe_sent:
            return await self._publish(await self._shared_connection.client(), delivery)
        async with self._retry_lock:
            return await self._publish(await self._retry_connection.client(), delivery)

    async def deliver_pipelined(self, deliveries: Sequence[Delivery], results: dict[int, Receipt | Exception]) -> None:
        """Publishes all deliveries, then waits for their confirms. Each gets its result in `results`."""
        for delivery in deliveries:
            delivery.exchange.is_unsent = True
        client = await self._shared_connection.client()
        await self._wait_ready(client)
        sent: list[tuple[int, Envelope, asyncio.Future[None]]] = []
        try:
            for index, delivery in enumerate(deliveries):
                try:
                    sent.append((index, *self._send(client, delivery, delivery.content or b"")))
                except Rejected as error:
                    results[index] = error
            for _, _, confirmed in reversed(sent):  # the last one is usually confirmed last
                if not confirmed.done():
                    with suppress(*PUBLISH_ERRORS):
                        await confirmed
        finally:
            for index, envelope, confirmed in sent:
                if not confirmed.cancel() and not confirmed.cancelled():
                    failure = confirmed.exception()
                    results[index] = envelope.receipt if failure is None else _publish_error(failure, envelope.where)

    async def _publish(self, client: Client, delivery: Delivery) -> Receipt:
        body = await delivery.body()
        await self._wait_ready(client)
        envelope, confirmed = self._send(client, delivery, body)
        try:
            await confirmed
        except PUBLISH_ERRORS as error:
            raise _publish_error(error, envelope.where) from error
        return envelope.receipt

    async def _wait_ready(self, client: Client) -> None:
        """Waits until the broker takes messages. Raises Unavailable; then nothing was sent."""
        if client.blocked_reason:
            raise Unavailable(f"the broker takes no messages now: {client.blocked_reason}", code="D487")
        try:
            await client.wait_writable()
        except ConnectionEnded as end:
            raise Unavailable(f"{self._options.url}: {end}", code="D481") from end

    def _send(self, client: Client, delivery: Delivery, body: bytes) -> tuple[Envelope, asyncio.Future[None]]:
        """Publishes one delivery; returns the future of its confirm. Raises Rejected for values that AMQP cannot carry,
        because the broker would close the connection."""
        try:
            envelope = self._envelope(delivery)
            header = envelope.header.encode(len(body), delivery.id, int(delivery.created))
        except TooLong as error:
            raise Rejected(str(error), code="D486") from error
        if len(header) > client.max_header_bytes:
            text = f"the headers have {len(header)} bytes, the broker takes {client.max_header_bytes}"
            raise Rejected(text, code="D486")
        delivery.exchange.is_unsent = False
        return envelope, client.publish(self._exchange, envelope.key, header, body, delivery.id)

    def _envelope(self, delivery: Delivery) -> Envelope:
        """The envelope of a delivery; it also records the request. Deliveries in a row usually share one."""
        exchange, last = delivery.exchange, self._last_envelope
        made_of = (
            delivery.values, delivery.hops, delivery.probe, delivery.trace_headers, delivery.media_type,
            delivery.replayed, self._context.id_header and delivery.id,
        )  # fmt: skip
        if last is not None and last.made_of == made_of:
            exchange.address, exchange.headers = last.address, last.shown_headers
            return last
        key, properties = delivery.values.get("routing_key", self._options.routing_key), self._properties(delivery)
        named = {"content_type": properties.content_type, "correlation_id": properties.correlation_id}
        exchange.request(
            f'{self._options.url} exchange "{self._options.exchange}" routing key "{key}"',
            {**{name: text for name, text in named.items() if text}, **properties.headers},
        )
        where = f'exchange "{self._options.exchange}" with routing key "{key}"'
        self._last_envelope = Envelope(
            made_of, HeaderPattern(properties), encode_short_string("the routing key", key), exchange.address,
            exchange.headers, where, Receipt(note=f"confirmed by {where}"),
        )  # fmt: skip
        return self._last_envelope

    def _properties(self, delivery: Delivery) -> Properties:
        options, values = self._options, delivery.values
        headers = {name: values.get(f"headers.{name}", text) for name, text in options.headers.items()}
        for name, value in delivery.trace_headers.items():
            headers.setdefault(name, value)
        headers["esb-hops"] = str(delivery.hops + 1)
        if delivery.replayed:
            headers["esb-replay"] = "1"
        if delivery.probe:
            headers["esb-probe"] = delivery.probe
        if self._context.id_header:
            headers[self._context.id_header] = delivery.id
        return Properties(
            content_type=delivery.media_type,
            headers=headers,
            delivery_mode=2 if options.persistent else 1,
            priority=options.priority,
            correlation_id=values.get("correlation_id", options.correlation_id or ""),
            reply_to=options.reply_to or "",
            expiration="" if options.expiration is None else str(int(options.expiration * 1000)),
            type=options.type or "",
        )

    @asynccontextmanager
    async def _open_client(self) -> AsyncIterator[Client]:
        """Opens a connection with publisher confirms. The exchange must exist; it is never declared."""
        options = self._options
        async with open_client(options, self._context) as client:
            async with translate_setup_errors(options.url, self._context):
                await client.call(commands.Confirm.Select(), commands.Confirm.SelectOk)
                if options.exchange:
                    declare = DeclareExchange(exchange=options.exchange, passive=True)
                    await client.call(declare, commands.Exchange.DeclareOk)
            yield client

    async def check_connection(self) -> str:
        """Connects, logs in, and checks that the exchange exists. Raises DeliveryError."""
        async with self._open_client():
            exchange = f', exchange "{self._options.exchange}" is there' if self._options.exchange else ""
            return f"{self._options.url} takes connections{exchange}"

    async def close(self) -> None:
        await self._shared_connection.close()
        await self._retry_connection.close()


def _publish_error(error: BaseException, where: str) -> DeliveryError:
    """The meaning of one of PUBLISH_ERRORS."""
    if isinstance(error, Unroutable):
        return Unavailable(f"no queue takes what goes to {where}", code="D482")
    if isinstance(error, PublishRefused):
        return Unavailable(f"a queue behind {where} refuses: it is full", code="D483")
    if isinstance(error, ConnectionEnded) and error.unconfirmed == 1 and error.code in MESSAGE_ERROR_CODES:
        return delivery_error(error, where)
    return MaybeSent(f"{where}: {error}, before the confirm", code="D484")


def check_options(options: AmqpTarget) -> None:
    """Raises OptionError for invalid options, without connecting."""
    check_address(options)
    if options.priority is not None and not 0 <= options.priority <= 255:
        raise OptionError("priority", f"is {options.priority}", "it is 0 to 255", code="E242")
    if options.expiration is not None and options.expiration > MAX_EXPIRATION_S:
        raise OptionError("expiration", f"is {options.expiration}", "a broker takes 3650 days at most", code="E242")
    texts = {"exchange": options.exchange, "reply_to": options.reply_to, "type": options.type}
    check_short_strings([*texts.items(), *(("headers", name) for name in options.headers)])


@asynccontextmanager
async def _open(options: AmqpTarget, context: Context) -> AsyncIterator[AmqpPublisher]:
    publisher = AmqpPublisher(options, context)
    try:
        yield publisher
    finally:
        await publisher.close()


async def _probe(options: AmqpTarget, context: Context) -> str:
    return await AmqpPublisher(options, context).check_connection()


TARGET = Component(
    kind="target",
    name="amqp",
    about="Publishes to a RabbitMQ exchange (AMQP 0-9-1), with publisher confirms and persistent messages",
    options=AmqpTarget,
    main="url",
    open=_open,
    check=check_options,
    probe=_probe,
    sample=Sample(
        body=b'{"id":"A-1"}',
        other=b'{"id":"A-2"}',
        media_type="application/json",
        target_peer=lazy_peer("esb_plugins.adapters.amqp.peers:target_peer"),
    ),
    example='[target.events]\namqp = "amqp://mq.example.org/shop"\nexchange = "events"\nrouting_key = "order.created"',
    idempotent="yes",
)
