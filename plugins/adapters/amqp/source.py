"""The source `amqp`: consumes a queue of an external broker and acknowledges each message after it is stored."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any, Final, Literal, Protocol

from esb_plugins.adapters.amqp.client import Client, ConnectionEnded, ReceivedMessage
from esb_plugins.adapters.amqp.connection import (
    ConnectionOptions,
    check_address,
    check_short_strings,
    open_client,
    translate_setup_errors,
)
from esb_plugins.adapters.amqp.methods import BindQueue, Consume, DeclareQueue
from esb_plugins.adapters.amqp.peers import source_peer
from esb_plugins.adapters.amqp.session import QueueSession, UnacknowledgedMessages
from msgspec import Struct
from pamqp import commands

from esb import (
    Component,
    Consumer,
    Context,
    Lag,
    OptionError,
    Reach,
    Remote,
    Sample,
    Secret,
    Unavailable,
)

MAX_BATCH: Final = 256
"""Maximum number of messages in one commit."""
NOT_FOUND: Final = 404
QUEUE_ARGUMENTS: Final[dict[str, Any]] = {
    "x-queue-type": "quorum",
    # By default RabbitMQ 4 drops a message after 20 redeliveries; RabbitMQ 3.10 drops it at once if this is -1.
    "x-delivery-limit": 1_000_000,
}


class LagOptions(ConnectionOptions, Protocol):
    @property
    def queue(self) -> str: ...


async def read_lag(options: LagOptions, context: Context) -> Lag:
    """Messages that a consumer has and has not acknowledged are not counted: AMQP does not report them."""
    place = f"queue {options.queue} at {options.url}"
    async with open_client(options, context) as client, translate_setup_errors(place, context):
        reply = await client.call(DeclareQueue(queue=options.queue, passive=True), commands.Queue.DeclareOk)
    if reply.message_count is None:
        raise Unavailable(f"{place}: the broker has not counted its messages", code="D481")
    return Lag(messages=reply.message_count)


class AmqpSource(Struct, frozen=True, forbid_unknown_fields=True):
    """The options of the source `amqp`."""

    url: str
    queue: str
    user: str = "guest"
    password: Secret | None = None
    prefetch: int = 100
    refused: Literal["keep", "reject"] = "keep"
    """The handling of a message that the route rejects permanently. `keep` leaves it in the queue, unacknowledged, and
    quarantines it before a quorum queue could delete it. `reject` sends it to the queue's dead letter exchange, or
    deletes it when there is none."""
    keep: Literal["all", "undelivered"] = "all"
    """With "undelivered" a message that is delivered at once is only counted, not stored."""
    declare: bool = False
    """Creates a missing queue (durable, quorum) and binds it to `exchange` with each of `bindings`."""
    exchange: str | None = None
    bindings: list[str] = []
    ca: str | None = None
    cert: str | None = None
    key: str | None = None
    unpack: bool | None = None
    """By default a packed body is unpacked, unless the first step of the route may do so."""


class Queue:
    """Opens the sessions of a source, and remembers over them which messages are stored but not acknowledged."""

    def __init__(self, options: AmqpSource, context: Context) -> None:
        self._options = options
        self._context = context
        self._unacknowledged = UnacknowledgedMessages()

    @asynccontextmanager
    async def connect(self) -> AsyncIterator[QueueSession]:
        options = self._options
        create = options.declare and await self._is_queue_missing()
        async with open_client(options, self._context) as client:
            session = QueueSession(client, options, self._context, self._unacknowledged)
            async with translate_setup_errors(f"queue {options.queue} at {options.url}", self._context):
                await client.call(commands.Basic.Qos(0, options.prefetch, False), commands.Basic.QosOk)
                await self._declare(client, create=create)
                await client.call(Consume(queue=options.queue), commands.Basic.ConsumeOk)
            yield session

    async def _is_queue_missing(self) -> bool:
        """Asks on a connection of its own, because a negative reply ends the connection."""
        options = self._options
        async with open_client(options, self._context) as client, translate_setup_errors(options.url, self._context):
            try:
                await client.call(DeclareQueue(queue=options.queue, passive=True), commands.Queue.DeclareOk)
            except ConnectionEnded as end:
                if end.code != NOT_FOUND:
                    raise
                return True
        return False

    async def _declare(self, client: Client, *, create: bool) -> None:
        """Creates the queue, or else checks that it exists, and binds it."""
        options, arguments = self._options, QUEUE_ARGUMENTS if create else None
        queue = DeclareQueue(queue=options.queue, passive=not create, durable=create, arguments=arguments)
        await client.call(queue, commands.Queue.DeclareOk)
        for key in options.bindings:
            bind = BindQueue(queue=options.queue, exchange=options.exchange or "", routing_key=key)
            await client.call(bind, commands.Queue.BindOk)


def make_consumer(options: AmqpSource, context: Context) -> Consumer[ReceivedMessage]:
    """A batch is half the prefetch, so that the broker sends the other half meanwhile."""
    batch = min(MAX_BATCH, max(1, options.prefetch // 2))
    return Consumer(context, Queue(options, context).connect, f"queue {options.queue}", batch)


def check_options(options: AmqpSource) -> None:
    """Raises OptionError for invalid options, without connecting."""
    check_address(options)
    names = [("queue", options.queue), ("exchange", options.exchange)]
    check_short_strings([*names, *(("bindings", key) for key in options.bindings)])
    if not 1 <= options.prefetch <= 65_535:
        raise OptionError("prefetch", f"is {options.prefetch}", "it is 1 to 65535", code="E242")
    if options.bindings and not (options.declare and options.exchange):
        hint = 'write declare = true and exchange = "NAME" beside it'
        raise OptionError("bindings", "bindings need declare and exchange", hint, code="E242")


@asynccontextmanager
async def _open(options: AmqpSource, context: Context) -> AsyncIterator[Consumer[ReceivedMessage]]:
    yield make_consumer(options, context)


_SOURCE_FIELDS = (
    "queue", "exchange", "routing_key", "redelivered", "message_id", "correlation_id", "reply_to", "type",
    "content_type", "content_encoding", "timestamp",
)  # fmt: skip
SOURCE = Component(
    kind="source",
    name="amqp",
    about="Reads messages from a RabbitMQ queue (AMQP 0-9-1) and acknowledges them when they are stored",
    options=AmqpSource,
    main="url",
    source_fields=lambda options: _SOURCE_FIELDS,
    calls=lambda options, context: [Remote.of_url(options.url)],
    reach=lambda options: Reach(reads=[options.ca, options.cert, options.key]),
    open=_open,
    trusted=True,
    check=check_options,
    lag=read_lag,
    sample=Sample(
        body=b'{"id":"A-1"}',
        other=b'{"id":"A-2"}',
        media_type="application/json",
        login="broker",
        source_peer=source_peer,
    ),
    source_id_lifetime=lambda options: 6 * 3600.0 if options.prefetch <= 10_000 else None,
    example='from = { amqp = "amqp://mq.example.org:5672/shop", queue = "orders" }',
)
