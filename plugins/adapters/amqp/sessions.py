"""The sessions of the source `amqp`. A session fetches and acknowledges the messages of one connection."""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from typing import Final, Literal, Protocol

from esb_plugins.adapters.amqp.client import Client, ReceivedMessage
from esb_plugins.adapters.amqp.connection import translate_setup_errors
from esb_plugins.adapters.amqp.incoming import COUNT_HEADERS, to_incoming
from esb_plugins.adapters.amqp.stream import Stream, offset_of
from esb_plugins.adapters.amqp.window import MIN_PREFETCH, WINDOW_BYTES, RecentSizes, Window
from esb_plugins.adapters.broker_replies import sends_replies
from msgspec.structs import replace

from esb import BrokerSession, Context, Incoming, MessageError, Unavailable

MAX_RETURNS: Final = 2
"""A message that has returned to its queue this often is at risk: the queue may soon delete it."""
MIN_WAIT_S: Final = 0.5
"""A shorter time in the window is not recorded in `source.waited`."""


def count_returns(message: ReceivedMessage) -> int:
    """Returns how often a message has gone back to its queue. A classic queue does not count that."""
    count = message.properties.headers.get(COUNT_HEADERS[0]) if message.redelivered else None
    return count if isinstance(count, int) else 0


def is_at_risk(message: ReceivedMessage) -> bool:
    """Whether a message has returned so often that its queue may soon delete it.

    A quorum queue deletes a message at its delivery limit: 20 by default from RabbitMQ 4 on. A client cannot read the
    limit."""
    return count_returns(message) >= MAX_RETURNS


class QueueOptions(Protocol):
    """The options of the source that a session reads."""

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
    """Gives the messages of one connection to the `Consumer`, and acknowledges them when they are stored.

    The broker sends unacknowledged messages again when the connection has ended."""

    can_refuse = True
    counts_returns = True  # AMQP does not tell whether it is a quorum queue
    expects_items = False  # another consumer may be the single active one; heartbeats show a silent broker

    def __init__(
        self,
        client: Client,
        options: QueueOptions,
        context: Context,
        sizes: RecentSizes,
    ) -> None:
        self._client = client
        self._options = options
        self._context = context
        self._sizes = sizes
        self.window = Window(client, options.queue, options.prefetch, sizes)
        self._received: deque[ReceivedMessage] = deque()
        self._received_bytes = 0
        self._changed = asyncio.Event()
        self._refused_count = 0
        self._refusal_reason = ""
        self._wait_reason = ""
        self._last_submitted_tag = 0
        self.has_fetched = False
        self.can_unsubscribe = not sends_replies(context)  # a stop has no time for the replies to a whole window
        client.on_message = self._receive
        client.ended.add_done_callback(lambda _: self._changed.set())

    async def start(self) -> None:
        """Starts the consumer, after which the broker sends messages."""
        async with translate_setup_errors(self._options.url, self._context):
            await self.window.consume()

    def returns_of(self, message: ReceivedMessage, /) -> int:
        return count_returns(message)

    def may_have_returned(self, message: ReceivedMessage, times: int, /) -> bool:
        """Whether a message may have gone back to its queue at least `times` times.

        A classic queue tells only whether a message has returned, not how often.
        """
        return message.redelivered and not 0 < count_returns(message) < times

    @property
    def has_unread_bytes(self) -> bool:
        return self._client.has_unread_bytes

    @property
    def has_failed_to_read(self) -> bool:
        return self._client.has_failed_to_read

    async def unsubscribe(self) -> None:
        await self.window.cancel(count_unfetched=lambda: len(self._received))

    def take_unfetched(self) -> Sequence[ReceivedMessage]:
        """Returns the messages that have arrived and were not fetched, and empties the buffer."""
        messages = list(self._received)
        self._received.clear()
        return self._mark_open(messages)

    def _receive(self, message: ReceivedMessage) -> None:
        """Buffers a message from the client until it is fetched."""
        if message.properties.expiration:
            message = replace(message, received_at=self._context.clock.now())
        self._received.append(message)
        self._received_bytes += message.size
        self._changed.set()
        if self._received_bytes > WINDOW_BYTES:
            self._limit_reading()

    def _limit_reading(self) -> None:
        """Pauses reading from the socket while the buffer is full, and resumes it afterwards.

        The prefetch alone does not limit the memory: it was chosen for the sizes of earlier messages, and larger ones
        may follow."""
        is_full = self._received_bytes > WINDOW_BYTES and len(self._received) >= MIN_PREFETCH
        self._client.set_reading(not is_full or self._options.prefetch is not None)

    @property
    def max_batch(self) -> int:
        """The most messages in one commit.

        It is half the prefetch, so that the broker sends the other half meanwhile."""
        return max(1, self.window.prefetch // 2)

    def size_of(self, message: ReceivedMessage, /) -> int:
        return message.size

    @property
    def lost(self) -> Unavailable | None:
        """The error with which the connection has ended, or None while it is open."""
        return Unavailable(str(self._client.ended.result())) if self._client.ended.done() else None

    async def fetch(self, limit: int, /) -> Sequence[ReceivedMessage]:
        """Waits for messages, and returns up to `limit` of them. Raises Unavailable when the connection has ended."""
        while not (self._received or self._client.ended.done()):
            self._changed.clear()
            await self._changed.wait()
        if self._received and not self._received[0].redelivered:
            await self.window.widen()
        if (lost := self.lost) is not None:
            raise lost
        self.has_fetched = True
        messages = [self._received.popleft() for _ in range(min(limit, len(self._received)))]
        size = sum([message.size for message in messages])
        self._sizes.add(len(messages), size)
        self._received_bytes -= size
        self._limit_reading()
        return self._mark_open(messages)

    def _mark_open(self, messages: list[ReceivedMessage]) -> list[ReceivedMessage]:
        """Notes the delivery tags of the messages as outstanding, and returns the messages.

        So the acknowledgement of a later message does not include them.
        """
        self.window.open_tags.update([message.tag for message in messages])
        return messages

    def to_incoming(self, message: ReceivedMessage, /) -> Incoming:
        """Converts a message for the bus. A message with an expiration also gets the time that it has waited here."""
        options = self._options
        is_repeat = message.tag <= self._last_submitted_tag
        if not is_repeat:
            self._last_submitted_tag = message.tag
        incoming = to_incoming(
            options.queue,
            message,
            can_reject=not (message.redelivered and options.refused == "keep" and is_at_risk(message)),
            keep=options.keep,
            is_repeat=is_repeat,
            unpacks=bool(message.properties.content_encoding) and self._unpacks(),
        )
        if not message.received_at:
            return incoming
        waited_s = self._context.clock.now() - message.received_at
        if waited_s >= MIN_WAIT_S:
            return replace(incoming, about={**incoming.about, "waited": round(waited_s, 1)})
        return incoming

    def _unpacks(self) -> bool:
        """Whether packed bodies are unpacked. By default they are, unless the first step of the route may do so."""
        chosen = self._options.unpack
        return not self._context.accepted_format().has_own_reader if chosen is None else chosen

    async def acknowledge(self, messages: Sequence[ReceivedMessage], /) -> None:
        self.window.acknowledge(messages)

    async def refuse(self, message: ReceivedMessage, error: MessageError, /) -> None:
        """Rejects a message that the route has refused, or leaves it unacknowledged, as the option `refused` says."""
        queue = f"queue {self._options.queue}"
        reason = f"{error.code} {error}"
        if self._options.refused == "reject":
            self._context.logger("amqp").warning("a message of %s is rejected: %s", queue, reason)
            self._client.reject(message.tag)
            self.window.open_tags.discard(message.tag)
            return
        await self.window.widen()  # the message stays, and would fill a window of one
        self._refused_count += 1
        self.window.is_fixed = True  # it cannot be filled with stored messages any more
        self._refusal_reason = f"{self._refused_count} refused and not acknowledged, the last one: {reason}"
        self._report_health()

    def report_wait(self, reason: str, /) -> None:
        """Shows in the health why the source waits. An empty reason ends the report."""
        if reason != self._wait_reason:
            self._wait_reason = reason
            self._report_health()

    def _report_health(self) -> None:
        """Reports waits and refusals. The source is down when refused messages fill its whole window."""
        problems = "; ".join(filter(None, (self._wait_reason, self._refusal_reason)))
        problem = problems and f"queue {self._options.queue}: {problems}"
        if self._refused_count < self.window.prefetch:
            self._context.health("degraded" if problem else "up", problem)
        else:
            self._context.health(
                "down", f"{problem}. No other messages come, because the refused ones fill the prefetch", code="A302"
            )

    async def rescue(self, waiting: Sequence[ReceivedMessage], store: Callable[[Incoming], Awaitable[bool]], /) -> None:
        """Stores the messages that their queue may soon delete. Nothing is consumed meanwhile: the queue would count
        each further delivery towards its limit."""
        for message in filter(is_at_risk, waiting):
            await store(self.to_incoming(message))


class StreamSession(QueueSession):
    """The session for a stream, which commits the offset of each message with it.

    A broker that has no streams may ignore the offset of a consumer. Its messages then have no offset, and are handled
    like the messages of a queue."""

    def __init__(
        self,
        client: Client,
        options: QueueOptions,
        context: Context,
        sizes: RecentSizes,
        stream: Stream,
    ) -> None:
        super().__init__(client, options, context, sizes)
        self._stream = stream
        self.counts_returns = False

    async def start(self) -> None:
        """Does nothing. The consumer was started with the connection, to learn whether this is a stream."""

    def report_wait(self, reason: str, /) -> None:
        super().report_wait(reason)
        self._stream.show_notice(is_replaced=not reason)

    async def fetch(self, limit: int, /) -> Sequence[ReceivedMessage]:
        """Fetches messages of a RabbitMQ stream as from a queue, and checks their offsets for gaps.

        Only the first worker of a machine returns them; a spare worker returns none.
        """
        self._stream.show_notice()
        messages = await super().fetch(limit)
        if not messages or offset_of(messages[0]) is None:
            return messages
        self.in_order = True
        self.window.is_fixed = True
        await self._stream.follow(messages)
        if self._context.is_spare_worker:  # each consumer gets every message
            self.window.acknowledge(messages)
            return ()
        return messages

    def to_incoming(self, message: ReceivedMessage, /) -> Incoming:
        incoming = super().to_incoming(message)
        return self._stream.with_position(incoming, message) if self.in_order else incoming
