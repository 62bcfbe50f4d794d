"""The source `amqp`: consumes a queue of an external broker and acknowledges each message after it is stored."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from itertools import islice
from typing import Any, Final, Literal, Protocol

from esb_plugins.adapters.amqp.client import Client, ConnectionEnded, ReceivedMessage
from esb_plugins.adapters.amqp.connection import (
    check_address,
    check_short_strings,
    open_client,
    split_url,
    translate_setup_errors,
)
from esb_plugins.adapters.amqp.incoming import to_incoming
from esb_plugins.adapters.amqp.lag import read_lag
from esb_plugins.adapters.amqp.methods import BindQueue, DeclareQueue
from esb_plugins.adapters.amqp.peers import source_peer
from esb_plugins.adapters.amqp.replies import ReplyingSource
from esb_plugins.adapters.amqp.stream import Stream, describe_position, offset_of, parse_start
from esb_plugins.adapters.amqp.window import MIN_PREFETCH, WINDOW_BYTES, NotAStream, RecentSizes, Window
from esb_plugins.adapters.broker_replies import sends_replies
from esb_plugins.adapters.start_time import start_warnings
from msgspec import Struct
from msgspec.structs import replace
from pamqp import commands

from esb import (
    BrokerSession,
    Component,
    Consumer,
    Context,
    Incoming,
    Leftover,
    Location,
    MessageError,
    OptionError,
    Reach,
    Remote,
    Sample,
    Secret,
    Source,
    Unavailable,
)

MAX_RETURNS: Final = 2
"""Returns after which a message is no longer left to its queue."""
_COUNT_HEADERS: Final = ("x-delivery-count", "x-acquired-count")

MAX_BATCH: Final = 256
"""Maximum number of messages in one commit."""
MIN_WAIT_S: Final = 0.5
"""A shorter time in the window is not recorded in `source.waited`."""
NOT_FOUND: Final = 404
QUEUE_ARGUMENTS: Final[dict[str, Any]] = {
    "x-queue-type": "quorum",
    # By default RabbitMQ 4 drops a message after 20 redeliveries; RabbitMQ 3.10 drops it at once if this is -1.
    "x-delivery-limit": 1_000_000,
}


def count_returns(message: ReceivedMessage) -> int:
    """The returns that the queue has counted. A classic queue counts none."""
    count = message.properties.headers.get(_COUNT_HEADERS[0]) if message.redelivered else None
    return count if isinstance(count, int) else 0


def is_at_risk(message: ReceivedMessage) -> bool:
    return count_returns(message) >= MAX_RETURNS


class UnacknowledgedMessages:
    """Messages at risk that were stored after their connection had ended. The queue delivers them once more.

    The broker takes a message back that is not acknowledged within 30 minutes, or whose connection ends. A quorum queue
    counts these returns and deletes the message at its delivery limit: 20 by default from RabbitMQ 4 on. A client
    cannot read the limit.
    """

    def __init__(self) -> None:
        self._messages: list[ReceivedMessage] = []

    @property
    def is_empty(self) -> bool:
        return not self._messages

    def clear(self) -> None:
        self._messages.clear()

    def add(self, message: ReceivedMessage) -> None:
        self._messages.append(_without_delivery(message))

    def take(self, message: ReceivedMessage) -> bool:
        """Whether this message was stored already. Each message is recognised once."""
        if not is_at_risk(message):
            return False
        try:
            self._messages.remove(_without_delivery(message))
        except ValueError:
            return False
        return True


def _without_delivery(message: ReceivedMessage) -> ReceivedMessage:
    """The message without the values that differ between its deliveries."""
    properties = message.properties
    headers = {name: value for name, value in properties.headers.items() if name not in _COUNT_HEADERS}
    fields = {name: value for name, value in properties.fields.items() if name not in _COUNT_HEADERS}
    return replace(
        message, tag=0, size=0, received_at=0.0, properties=replace(properties, headers=headers, fields=fields)
    )


class QueueOptions(Protocol):
    @property
    def url(self) -> str: ...
    @property
    def queue(self) -> str: ...
    @property
    def prefetch(self) -> int | None: ...
    @property
    def refused(self) -> Literal["keep", "reject"]: ...
    @property
    def keep(self) -> Literal["all", "undelivered"]: ...
    @property
    def unpack(self) -> bool | None: ...


class QueueSession(BrokerSession[ReceivedMessage]):
    """The broker sends unacknowledged messages again when the connection has ended."""

    can_refuse = True
    counts_returns = True  # AMQP does not tell whether it is a quorum queue
    expects_items = False  # another consumer may be the single active one; heartbeats show a silent broker

    def __init__(
        self,
        client: Client,
        options: QueueOptions,
        context: Context,
        unacknowledged: UnacknowledgedMessages,
        sizes: RecentSizes,
    ) -> None:
        self._client = client
        self._options = options
        self._context = context
        self._unacknowledged = unacknowledged
        self._sizes = sizes
        self.window = Window(client, options.queue, options.prefetch, sizes)
        self._received: deque[ReceivedMessage] = deque()
        self._received_bytes = 0
        self._changed = asyncio.Event()
        self._refused = 0
        self._refusal = self._wait = ""
        self._submitted_tag = 0
        client.on_message = self._receive
        client.ended.add_done_callback(lambda _: self._changed.set())

    async def start(self) -> None:
        async with translate_setup_errors(self._options.url, self._context):
            await self.window.consume()

    def returns_of(self, message: ReceivedMessage, /) -> int:
        return count_returns(message)

    def take_unfetched(self) -> Sequence[ReceivedMessage]:
        messages = list(self._received)
        self._received.clear()
        return self._open(messages)

    def _receive(self, message: ReceivedMessage) -> None:
        if message.properties.expiration:
            message = replace(message, received_at=self._context.clock.now())
        self._received.append(message)
        self._received_bytes += message.size
        self._changed.set()
        if self._received_bytes > WINDOW_BYTES:
            self._limit_reading()

    def _limit_reading(self) -> None:
        """The prefetch was chosen for the sizes of earlier messages, and larger ones may follow."""
        is_full = self._received_bytes > WINDOW_BYTES and len(self._received) >= MIN_PREFETCH
        self._client.set_reading(not is_full or self._options.prefetch is not None)

    @property
    def max_batch(self) -> int:
        """Half the prefetch, so that the broker sends the other half meanwhile."""
        return max(1, self.window.prefetch // 2)

    def size_of(self, message: ReceivedMessage, /) -> int:
        return message.size

    @property
    def lost(self) -> Unavailable | None:
        return Unavailable(str(self._client.ended.result())) if self._client.ended.done() else None

    async def fetch(self, limit: int, /) -> Sequence[ReceivedMessage]:
        while not (self._received or self._client.ended.done()):
            self._changed.clear()
            await self._changed.wait()
        if (lost := self.lost) is not None:
            raise lost
        self._protect_order(islice(self._received, limit))
        messages = [self._received.popleft() for _ in range(min(limit, len(self._received)))]
        size = sum([message.size for message in messages])
        self._sizes.add(len(messages), size)
        self._received_bytes -= size
        self._limit_reading()
        return self._open(messages)

    def _open(self, messages: list[ReceivedMessage]) -> list[ReceivedMessage]:
        """Returns the messages that must be stored. No acknowledgement of later ones includes them."""
        messages = self._skip_stored(messages)
        self.window.open_tags.update([message.tag for message in messages])
        return messages

    def _protect_order(self, messages: Iterable[ReceivedMessage]) -> None:
        """After a crash a window of messages without ids is accepted again, behind newer ones. A wide window ends with
        its connection: a change of the consumer would first store all its messages."""
        if self._options.prefetch is not None or not self._context.accepted_format().is_ordered:
            self._sizes.is_narrow = False
        elif not all(message.properties.message_id for message in messages):
            self._sizes.is_narrow = True
        if self.window.is_too_wide:
            raise Unavailable("a message has no id, and the route keeps an order: connecting with a smaller window")

    def _skip_stored(self, messages: list[ReceivedMessage]) -> list[ReceivedMessage]:
        """Acknowledges the messages that `rescue` has stored, and returns the others."""
        if self._unacknowledged.is_empty:
            return messages
        others = []
        for message in messages:
            if self._unacknowledged.take(message):
                self._client.acknowledge(message.tag)
            else:
                others.append(message)
        return others

    def to_incoming(self, message: ReceivedMessage, /) -> Incoming:
        options = self._options
        is_repeat = message.tag <= self._submitted_tag
        if not is_repeat:
            self._submitted_tag = message.tag
        incoming = to_incoming(
            options.queue,
            message,
            can_reject=not (message.redelivered and options.refused == "keep" and is_at_risk(message)),
            keep=options.keep,
            is_repeat=is_repeat,
            unpacks=bool(message.properties.content_encoding) and self._unpacks(),
        )
        if message.received_at and (waited_s := self._context.clock.now() - message.received_at) >= MIN_WAIT_S:
            return replace(incoming, about={**incoming.about, "waited": round(waited_s, 1)})
        return incoming

    def _unpacks(self) -> bool:
        chosen = self._options.unpack
        return not self._context.accepted_format().has_own_reader if chosen is None else chosen

    async def acknowledge(self, messages: Sequence[ReceivedMessage], /) -> None:
        self.window.acknowledge(messages)

    async def refuse(self, message: ReceivedMessage, error: MessageError, /) -> None:
        queue = f"queue {self._options.queue}"
        reason = f"{error.code} {error}"
        if self._options.refused == "reject":
            self._context.logger("amqp").warning("a message of %s is rejected: %s", queue, reason)
            self._client.reject(message.tag)
            self.window.open_tags.discard(message.tag)
            return
        self._refused += 1
        self.window.is_fixed = True  # it cannot be filled with stored messages any more
        self._refusal = f"{self._refused} refused and not acknowledged, the last one: {reason}"
        self._report()

    def report_wait(self, reason: str, /) -> None:
        if reason != self._wait:
            self._wait = reason
            self._report()

    def _report(self) -> None:
        problems = "; ".join(filter(None, (self._wait, self._refusal)))
        problem = problems and f"queue {self._options.queue}: {problems}"
        if self._refused < self.window.prefetch:
            self._context.health("degraded" if problem else "up", problem)
        else:
            self._context.health("down", f"{problem}; no others come while these are here (prefetch)", code="A302")

    async def rescue(self, waiting: Sequence[ReceivedMessage], store: Callable[[Incoming], Awaitable[bool]], /) -> None:
        """Stores the messages that their queue may soon delete. Nothing is consumed meanwhile: the queue would count
        each further delivery towards its limit."""
        self._unacknowledged.clear()
        for message in filter(is_at_risk, waiting):
            if await store(self.to_incoming(message)):
                self._unacknowledged.add(message)


class StreamSession(QueueSession):
    """The session of a consumer with an offset. A broker that has no streams may ignore the offset: its messages have
    none, and are those of a queue."""

    def __init__(
        self,
        client: Client,
        options: QueueOptions,
        context: Context,
        unacknowledged: UnacknowledgedMessages,
        sizes: RecentSizes,
        stream: Stream,
    ) -> None:
        super().__init__(client, options, context, unacknowledged, sizes)
        self._stream = stream
        self.counts_returns = False

    async def start(self) -> None:
        """The consumer has begun with the connection, to learn that this is a stream."""

    def report_wait(self, reason: str, /) -> None:
        super().report_wait(reason)
        self._stream.show_notice(is_replaced=not reason)

    async def fetch(self, limit: int, /) -> Sequence[ReceivedMessage]:
        self._stream.show_notice()
        messages = await super().fetch(limit)
        if not messages or offset_of(messages[0]) is None:
            return messages
        self.in_order = self.window.is_fixed = True
        await self._stream.follow(messages)
        if self._context.is_spare_worker:  # each consumer gets every message
            self.window.acknowledge(messages)
            return ()
        return messages

    def to_incoming(self, message: ReceivedMessage, /) -> Incoming:
        incoming = super().to_incoming(message)
        return self._stream.with_position(incoming, message) if self.in_order else incoming


class AmqpSource(Struct, frozen=True, forbid_unknown_fields=True):
    """The options of the source `amqp`."""

    url: str
    queue: str
    user: str = "guest"
    password: Secret | None = None
    prefetch: int | None = None
    """By default it follows the sizes of the messages."""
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
    """Opens the sessions of a source, and remembers over them the sizes of its messages, and which are stored but not
    acknowledged."""

    def __init__(self, options: AmqpSource, context: Context) -> None:
        self._options = options
        self._context = context
        self._unacknowledged = UnacknowledgedMessages()
        self._sizes = RecentSizes()
        self._stream = Stream(options, context)
        self._place = f"queue {options.queue} at {options.url}"

    @asynccontextmanager
    async def connect(self) -> AsyncIterator[QueueSession]:
        """Each connection asks anew whether the queue is a stream: it may have been replaced."""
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
                await session.window.close()

    @asynccontextmanager
    async def _open_stream(self) -> AsyncIterator[QueueSession]:
        offset = await self._stream.find_start()
        async with open_client(self._options, self._context) as client:
            session = StreamSession(
                client, self._options, self._context, self._unacknowledged, self._sizes, self._stream
            )
            async with translate_setup_errors(self._place, self._context):
                await self._declare(client, create=False)
                await session.window.consume(offset)
            await self._stream.record_start()
            yield session

    @asynccontextmanager
    async def _open_queue(self, *, create: bool) -> AsyncIterator[QueueSession]:
        if self._options.start is not None:
            raise Unavailable("it is no stream, and only a stream has a start; remove start", code="D488")
        async with open_client(self._options, self._context) as client:
            session = QueueSession(client, self._options, self._context, self._unacknowledged, self._sizes)
            async with translate_setup_errors(self._place, self._context):
                await self._declare(client, create=create)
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
        options = self._options
        arguments = QUEUE_ARGUMENTS if create else None
        queue = DeclareQueue(queue=options.queue, passive=not create, durable=create, arguments=arguments)
        await client.call(queue, commands.Queue.DeclareOk)
        for key in options.bindings:
            bind = BindQueue(queue=options.queue, exchange=options.exchange or "", routing_key=key)
            await client.call(bind, commands.Queue.BindOk)


def make_consumer(options: AmqpSource, context: Context) -> Consumer[ReceivedMessage]:
    return Consumer(context, Queue(options, context).connect, f"queue {options.queue}", MAX_BATCH)


def check_options(options: AmqpSource) -> None:
    """Raises OptionError for invalid options, without connecting."""
    check_address(options)
    names = [("queue", options.queue), ("exchange", options.exchange)]
    check_short_strings([*names, *(("bindings", key) for key in options.bindings)])
    if options.prefetch is not None and not 1 <= options.prefetch <= 65_535:
        raise OptionError("prefetch", f"is {options.prefetch}", "it is 1 to 65535", code="E242")
    if options.bindings and not (options.declare and options.exchange):
        hint = 'write declare = true and exchange = "NAME" beside it'
        raise OptionError("bindings", "bindings need declare and exchange", hint, code="E242")
    try:
        parse_start(options.start)
    except ValueError as error:
        hint = 'write "earliest", "latest", or a time such as "2025-06-15T08:00:00Z"'
        raise OptionError("start", f'"{options.start}" is not a valid start', hint, code="E601") from error


@asynccontextmanager
async def _open(options: AmqpSource, context: Context) -> AsyncIterator[Source]:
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
    """Only the bindings that the source declares are known."""
    bound = [f"{options.exchange}.{key.replace('#', '**')}" for key in options.bindings]
    return [Location(options.url, name, ".") for name in (f".{options.queue}", *bound)]


def _leftovers(options: AmqpSource) -> list[Leftover]:
    """esb never unbinds: AMQP does not tell who has made a binding, and others may need it."""
    host, port, vhost = split_url(options.url)
    server = f"{host}:{port}"
    queue = f'the queue "{options.queue}" in the virtual host "{vhost}"'
    whole = f"{queue} stays bound and goes on filling; if nobody else reads it, delete it with rabbitmqctl delete_queue"
    bound = [f'{queue} stays bound to "{options.exchange}" with "{key}"' for key in options.bindings]
    effect = ", so these messages still arrive; unbind it at the broker (esb docs amqp)"
    return [Leftover(server, (queue,), whole), *(Leftover(server, (queue, text), text + effect) for text in bound)]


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
    open=_open,
    trusted=True,
    check=check_options,
    zone_warnings=start_warnings,
    position=describe_position,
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
    example='from = { amqp = "amqp://mq.example.org:5672/shop", queue = "orders" }',
)
