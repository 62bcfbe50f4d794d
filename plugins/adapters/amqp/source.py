"""The source `amqp`: consumes a queue of an external broker and acknowledges each message after it is stored."""

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any, Final, Literal

from esb_plugins.adapters.amqp.client import Client, ConnectionEnded, ReceivedMessage
from esb_plugins.adapters.amqp.connection import (
    check_address,
    check_short_strings,
    open_client,
    split_url,
    translate_setup_errors,
)
from esb_plugins.adapters.amqp.lag import read_lag
from esb_plugins.adapters.amqp.methods import BindQueue, DeclareQueue
from esb_plugins.adapters.amqp.peers import source_peer
from esb_plugins.adapters.amqp.replies import ReplyingSource
from esb_plugins.adapters.amqp.sessions import QueueSession, StreamSession
from esb_plugins.adapters.amqp.stream import Stream, describe_position, parse_start
from esb_plugins.adapters.amqp.window import NotAStream, RecentSizes
from esb_plugins.adapters.broker_replies import sends_replies
from esb_plugins.adapters.start_time import start_warnings
from msgspec import Struct
from pamqp import commands

from esb import (
    Component,
    Consumer,
    Context,
    Leftover,
    Location,
    OptionError,
    Reach,
    Remote,
    Sample,
    Secret,
    Source,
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


class AmqpSource(Struct, frozen=True, forbid_unknown_fields=True):
    """The options of the source `amqp`."""

    url: str
    queue: str
    user: str = "guest"
    password: Secret | None = None
    prefetch: int | None = None
    """The most messages that are not yet acknowledged. By default it follows the sizes of the messages."""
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
    start: str | None = None
    """Where a stream is read for the first time; by default at its end."""


class Queue:
    """Opens the sessions of a source, and keeps the state that outlasts a connection.

    That state has the sizes of recent messages, and the position in a stream."""

    def __init__(self, options: AmqpSource, context: Context) -> None:
        self._options = options
        self._context = context
        self._sizes = RecentSizes()
        self._stream = Stream(options, context)
        self._begins_with_one = False
        self._where = f"queue {options.queue} at {options.url}"

    @asynccontextmanager
    async def connect(self) -> AsyncIterator[QueueSession]:
        """Connects, and yields the session for a stream or for a queue.

        Each connection asks anew whether the queue is a stream: it may have been replaced."""
        create = self._options.declare and await self._is_queue_missing()
        async with AsyncExitStack() as stack:
            session: QueueSession
            try:
                session = await stack.enter_async_context(
                    self._open_queue(create=True) if create else self._open_stream()
                )
            except NotAStream:
                session = await stack.enter_async_context(self._open_queue(create=False))
            try:
                yield session
            finally:
                has_failed_at_once = session.has_unread_bytes and not session.has_fetched
                self._begins_with_one = has_failed_at_once or session.has_failed_to_read
                await session.window.close()

    @asynccontextmanager
    async def _open_stream(self) -> AsyncIterator[QueueSession]:
        """Opens a session that goes on from the saved offset. Raises NotAStream for an ordinary queue."""
        offset = await self._stream.find_start()
        async with open_client(self._options, self._context) as client:
            session = StreamSession(
                client=client,
                options=self._options,
                context=self._context,
                sizes=self._sizes,
                stream=self._stream,
            )
            async with translate_setup_errors(self._where, self._context):
                await self._declare(client, create=False)
                await session.window.consume(offset)
            await self._stream.record_start()
            yield session

    @asynccontextmanager
    async def _open_queue(self, *, create: bool) -> AsyncIterator[QueueSession]:
        """Opens a session for an ordinary queue. With `create` the queue is declared first."""
        if self._options.start is not None:
            raise Unavailable("it is no stream, and only a stream has a start. Remove the option start", code="D488")
        async with open_client(self._options, self._context) as client:
            session = QueueSession(client, self._options, self._context, self._sizes)
            if self._begins_with_one:
                session.window.begin_with_one()
            async with translate_setup_errors(self._where, self._context):
                await self._declare(client, create=create)
            yield session

    async def _is_queue_missing(self) -> bool:
        """Whether the broker lacks the queue. It asks on a separate connection, because a negative reply ends that."""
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
        options = self._options
        arguments = QUEUE_ARGUMENTS if create else None
        queue = DeclareQueue(queue=options.queue, passive=not create, durable=create, arguments=arguments)
        await client.call(queue, commands.Queue.DeclareOk)
        for key in options.bindings:
            bind = BindQueue(queue=options.queue, exchange=options.exchange or "", routing_key=key)
            await client.call(bind, commands.Queue.BindOk)


def make_consumer(options: AmqpSource, context: Context) -> Consumer[ReceivedMessage]:
    """Returns the consumer, which connects, fetches, submits and reconnects by the sessions of a `Queue`."""
    return Consumer(context, Queue(options, context).connect, f"queue {options.queue}", MAX_BATCH)


def check_options(options: AmqpSource) -> None:
    """Raises OptionError for invalid options, without connecting."""
    check_address(options)
    names = [("queue", options.queue), ("exchange", options.exchange)]
    check_short_strings([*names, *(("bindings", key) for key in options.bindings)])
    if options.prefetch is not None and not 1 <= options.prefetch <= 65_535:
        raise OptionError("prefetch", f"prefetch is {options.prefetch}", "write 1 to 65535", code="E242")
    if options.bindings and not (options.declare and options.exchange):
        hint = 'write declare = true and exchange = "NAME" beside it'
        raise OptionError("bindings", "bindings need declare and exchange", hint, code="E242")
    try:
        parse_start(options.start)
    except ValueError as error:
        hint = 'write "earliest", "latest", or a time such as "2025-06-15T08:00:00Z"'
        raise OptionError("start", f'"{options.start}" is not a valid start', hint, code="E601") from error


@asynccontextmanager
async def _open_source(options: AmqpSource, context: Context) -> AsyncIterator[Source]:
    """Opens the source. It connects only when it runs."""
    consumer = make_consumer(options, context)
    yield ReplyingSource(consumer, options, context) if sends_replies(context) else consumer


_SOURCE_FIELDS = (
    "queue",
    "exchange",
    "routing_key",
    "redelivered",
    "message_id",
    "correlation_id",
    "reply_to",
    "type",
    "user_id",
    "app_id",
    "priority",
    "expiration",
    "waited",
    "content_type",
    "content_encoding",
    "timestamp",
)


def _locations(options: AmqpSource) -> list[Location]:
    """Returns the queue and the routing keys from which the source gets messages.

    Only the bindings that the source declares are known."""
    bound = [f"{options.exchange}.{key.replace('#', '**')}" for key in options.bindings]
    return [Location(options.url, name, ".") for name in (f".{options.queue}", *bound)]


def _leftovers(options: AmqpSource) -> list[Leftover]:
    """Describes the queue and the bindings that stay at the broker when the source no longer uses them.

    esb never unbinds: AMQP does not tell who has made a binding, and others may need it."""
    host, port, vhost = split_url(options.url)
    server = f"{host}:{port}"
    queue = f'the queue "{options.queue}" in the virtual host "{vhost}"'
    queue_notice = (
        f"{queue} stays bound and goes on filling. If nobody else reads it, delete it with rabbitmqctl delete_queue"
    )
    bound = [f'{queue} stays bound to "{options.exchange}" with "{key}"' for key in options.bindings]
    effect = ", so these messages still arrive. Unbind it at the broker"
    return [
        Leftover(server, (queue,), queue_notice),
        *(Leftover(server, (queue, text), text + effect) for text in bound),
    ]


async def _probe(options: AmqpSource, context: Context) -> str:
    """Only logs in, because the source may still have to declare its queue."""
    async with open_client(options, context):
        return f"{options.url} takes connections"


SOURCE = Component(
    kind="source",
    name="amqp",
    about="Reads messages from a RabbitMQ queue (AMQP 0-9-1) and acknowledges them when they are stored",
    options=AmqpSource,
    main="url",
    source_fields=lambda options: _SOURCE_FIELDS,
    properties=lambda options: {name: name for name in ("reply_to", "correlation_id", "expiration")},
    calls=lambda options, context: [Remote.of_url(options.url)],
    reach=lambda options: Reach(reads=[options.ca, options.cert, options.key]),
    locations=_locations,
    leftovers=_leftovers,
    open=_open_source,
    trusted=True,
    check=check_options,
    zone_warnings=start_warnings,
    position=describe_position,
    reset_keys=lambda options: {"start": "An offset, a time, earliest or latest."},
    probe=_probe,
    lag=read_lag,
    answers=True,
    sample=Sample(
        body=b'{"id":"A-1"}',
        other=b'{"id":"A-2"}',
        media_type="application/json",
        login="broker",
        source_peer=source_peer,
    ),
    source_id_lifetime=lambda options: 6 * 3600.0 if (options.prefetch or 0) <= 10_000 else None,
    example='from = { amqp = "amqps://mq.example.org:5671/shop", queue = "orders" }',
)
