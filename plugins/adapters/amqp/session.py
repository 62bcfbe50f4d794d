"""One connection of the source `amqp`: its received messages, and their acknowledgements."""

from __future__ import annotations

import asyncio
import sys
from collections import deque
from collections.abc import Awaitable, Callable, Collection, Sequence
from typing import Final, Literal, Protocol

from esb_plugins.adapters.amqp.client import Client, ReceivedMessage
from esb_plugins.adapters.amqp.incoming import to_incoming
from msgspec.structs import replace

from esb import BrokerSession, Context, Incoming, MessageError, Unavailable

MAX_RETURNS: Final = 2
"""Returns after which a message is no longer left to its queue."""
_COUNT_HEADERS: Final = ("x-delivery-count", "x-acquired-count")


def is_at_risk(message: ReceivedMessage) -> bool:
    """Whether the queue counts the returns of this message, and has counted MAX_RETURNS."""
    if not message.redelivered:
        return False
    count = message.properties.headers.get(_COUNT_HEADERS[0])
    return isinstance(count, int) and count >= MAX_RETURNS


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
    headers = {name: value for name, value in message.properties.headers.items() if name not in _COUNT_HEADERS}
    return replace(message, tag=0, properties=replace(message.properties, headers=headers))


class QueueOptions(Protocol):
    @property
    def queue(self) -> str: ...
    @property
    def prefetch(self) -> int: ...
    @property
    def refused(self) -> Literal["keep", "reject"]: ...
    @property
    def keep(self) -> Literal["all", "undelivered"]: ...
    @property
    def unpack(self) -> bool | None: ...


class QueueSession(BrokerSession[ReceivedMessage]):
    """The broker sends unacknowledged messages again when the connection has ended."""

    can_refuse = True

    def __init__(
        self, client: Client, options: QueueOptions, context: Context, unacknowledged: UnacknowledgedMessages
    ) -> None:
        self._client = client
        self._options = options
        self._context = context
        self._unacknowledged = unacknowledged
        self._received: deque[ReceivedMessage] = deque()
        self._changed = asyncio.Event()
        self._open_tags: set[int] = set()
        self._refused = 0
        self._submitted_tag = 0
        client.on_message = self._receive
        client.ended.add_done_callback(lambda _: self._changed.set())

    def _receive(self, message: ReceivedMessage) -> None:
        self._received.append(message)
        self._changed.set()

    @property
    def lost(self) -> Unavailable | None:
        return Unavailable(str(self._client.ended.result())) if self._client.ended.done() else None

    async def fetch(self, limit: int, /) -> Sequence[ReceivedMessage]:
        while not (self._received or self._client.ended.done()):
            self._changed.clear()
            await self._changed.wait()
        if (lost := self.lost) is not None:
            raise lost
        messages = self._skip_stored([self._received.popleft() for _ in range(min(limit, len(self._received)))])
        self._open_tags.update([message.tag for message in messages])
        return messages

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
        options, is_repeat = self._options, message.tag <= self._submitted_tag
        if not is_repeat:
            self._submitted_tag = message.tag
        return to_incoming(
            options.queue,
            message,
            can_reject=not (message.redelivered and options.refused == "keep" and is_at_risk(message)),
            keep=options.keep,
            is_repeat=is_repeat,
            unpacks=bool(message.properties.content_encoding) and self._unpacks(),
        )

    def _unpacks(self) -> bool:
        chosen = self._options.unpack
        return not self._context.accepted_format().has_own_reader if chosen is None else chosen

    async def acknowledge(self, messages: Sequence[ReceivedMessage], /) -> None:
        tags = [message.tag for message in messages]
        self._open_tags.difference_update(tags)
        acknowledge(self._client, tags, self._open_tags)

    async def refuse(self, message: ReceivedMessage, error: MessageError, /) -> None:
        queue, reason = f"queue {self._options.queue}", f"{error.code} {error}"
        if self._options.refused == "reject":
            self._context.logger("amqp").warning("a message of %s is rejected: %s", queue, reason)
            self._client.reject(message.tag)
            self._open_tags.discard(message.tag)
            return
        self._refused += 1
        problem = f"{queue}: {self._refused} refused and not acknowledged, the last one: {reason}"
        if self._refused < self._options.prefetch:
            self._context.health("degraded", problem)
        else:
            self._context.health("down", f"{problem}; no others come while these are here (prefetch)")

    async def rescue(self, waiting: Sequence[ReceivedMessage], store: Callable[[Incoming], Awaitable[bool]], /) -> None:
        """Stores the messages that their queue may soon delete. Nothing is consumed meanwhile: the queue would count
        each further delivery towards its limit."""
        messages = [*waiting, *self._skip_stored(list(self._received))]
        self._unacknowledged.clear()
        for message in filter(is_at_risk, messages):
            if await store(self.to_incoming(message)):
                self._unacknowledged.add(message)


def acknowledge(client: Client, stored: Sequence[int], others: Collection[int]) -> None:
    """Acknowledges the stored tags: with one `multiple` up to the first tag that is not stored, then one by one."""
    first = min(others, default=sys.maxsize)
    whole = [tag for tag in stored if tag < first]
    if whole:
        client.acknowledge(whole[-1], multiple=True)
    for tag in stored[len(whole) :]:
        client.acknowledge(tag)
