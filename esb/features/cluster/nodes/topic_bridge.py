"""Events between buses: publishes this group's events to its topic exchange, and receives the events of other buses."""

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Collection, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from datetime import UTC, datetime
from functools import partial
from itertools import count
from random import randrange

from msgspec import Struct, field

from esb.engine.staged.topic_subscriptions import SubscriptionReader, Subscriptions
from esb.engine.store.sqlite.body_file import BodyFile
from esb.engine.store.staged.topic_events import SubscriptionSpec, TopicEvent, read_event
from esb.engine.store.store import Store
from esb.engine.tasks import Tasks
from esb.errors import EsbError, StoreError, describe
from esb.features.cluster.rabbitmq.connect import CONNECTION_ERRORS, Server, raise_if_cancelled
from esb.features.cluster.rabbitmq.event_format import BrokerEvent
from esb.features.cluster.rabbitmq.topic_exchange import (
    SubscriptionEvents,
    TopicExchange,
    open_counter,
    open_exchange,
    open_subscription,
)
from esb.features.cluster.rabbitmq.topology import Topology
from esb.features.cluster.store import refused_events
from esb.plugin.sources import Events, Incoming

log = logging.getLogger("esb.cluster")

MAX_EVENT_BYTES = 100_000_000
"""Largest event that is read into memory. The broker may have a lower limit: 16 MiB by default from RabbitMQ 4 on."""
REFUSED_DELAY_S = 600.0
"""Seconds between two attempts to publish the events that were too large."""
RETRY_DELAY_S = 3.0
"""Seconds between two attempts to connect, and between two counts of waiting events."""


class TopicBridge(Struct, frozen=True):
    """Connects the topics of a group to its broker. `health` receives a component, its state and the reason."""

    server: Server
    topology: Topology
    health: Callable[[str, str, str], None]
    store: Store
    is_shared: Callable[[str], bool] = lambda topic: True
    """Whether the running configuration lets the events of a topic go to the broker."""
    waiting: dict[str, int] = field(default_factory=dict)
    """The number of events of other buses that wait for each subscription, as the broker reports it."""
    declared: set[str] = field(default_factory=set)
    """The subscriptions whose queues this process has seen."""

    @property
    def exchange_name(self) -> str:
        """The exchange of the group, which is also the name of the subscription that `publish_events` reads."""
        return self.topology.topic_exchange

    @property
    def subscription_specs(self) -> Sequence[SubscriptionSpec]:
        """The subscription to all topics of this bus, whose events are published."""
        return [SubscriptionSpec(self.exchange_name, "#")]

    def start(self, subscriptions: Subscriptions, tasks: Tasks) -> None:
        tasks.start(self.publish_events(partial(subscriptions.reader, self.exchange_name)), name="topics")
        tasks.start(self.count_waiting(subscriptions.remote_names), name="lag of subscriptions")

    async def publish_events(self, open_reader: Callable[[], AbstractAsyncContextManager[SubscriptionReader]]) -> None:
        """Publishes the events of the reader until cancelled. Events without a confirm wait in the store. After a lost
        connection an event may be published twice, with the same id. An event that is too large for the broker is
        reported and tried again later; the events behind it go on."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._retry_refused(), name="refused events")
            await self._publish_new(open_reader)

    async def _publish_new(self, open_reader: Callable[[], AbstractAsyncContextManager[SubscriptionReader]]) -> None:
        for number in count():
            try:
                async with open_reader() as reader:
                    events = await reader.events()  # a group that publishes nothing has no exchange
                    async with open_exchange(self.server, number, self.topology) as topic_exchange:
                        while True:
                            if refused := await _publish(topic_exchange, self._select_shared(events)):
                                await self.store.write(partial(refused_events.save, reasons=refused))
                                await self._report_refused()
                            await reader.confirm()
                            self.health("topics", "up", "")
                            raise_if_cancelled()
                            events = await reader.events()
            except asyncio.CancelledError:
                raise_if_cancelled()
                reason = "the connection was lost"
            except (*CONNECTION_ERRORS, TimeoutError, StoreError) as error:
                reason = self.server.without_password(describe(error))
            raise_if_cancelled()
            self.health("topics", "degraded", f"{reason}: events for other buses wait in the store")
            await asyncio.sleep(RETRY_DELAY_S)

    def _select_shared(self, events: Sequence[TopicEvent]) -> list[TopicEvent]:
        return [event for event in events if self.is_shared(event.topic)]

    async def _retry_refused(self) -> None:
        """Tries refused events again until cancelled: an operator may have raised the limit of the broker."""
        for number in count():
            try:
                if refused := await self.store.read(refused_events.read):
                    await self._report_refused()
                    async with open_exchange(self.server, number, self.topology) as topic_exchange:
                        for seq, reason in refused.items():
                            await self._retry_event(topic_exchange, seq, reason)
                    await self._report_refused()
            except asyncio.CancelledError:
                raise_if_cancelled()
            except (*CONNECTION_ERRORS, TimeoutError, StoreError) as error:
                log.info("refused events wait: %s", self.server.without_password(describe(error)))
            raise_if_cancelled()
            await asyncio.sleep(REFUSED_DELAY_S)

    async def _retry_event(self, exchange: TopicExchange, seq: int, reason: str) -> None:
        event = await self.store.read(read_event, seq, self.store.bodies.file)
        if event is None:
            log.error("%s. The topic no longer keeps the event, so it is not tried again", reason)
        elif await _publish(exchange, self._select_shared([event])):
            return
        await self.store.write(partial(refused_events.remove, seq=seq))

    async def _report_refused(self) -> None:
        reasons = list((await self.store.read(refused_events.read)).values())
        if not reasons:
            self.health("topics.refused", "up", "")
            return
        more = f" (and {len(reasons) - 1} more)" if len(reasons) > 1 else ""
        self.health("topics.refused", "degraded", f"{reasons[-1]}{more}")

    async def count_waiting(self, names: Callable[[], Collection[str]]) -> None:
        """Updates `waiting` for these subscriptions until cancelled, including subscriptions that are not
        being read."""
        for number in count():
            try:
                while not names():
                    self.waiting.clear()
                    await asyncio.sleep(RETRY_DELAY_S)
                async with open_counter(self.server, number, self.topology) as count_events:
                    while counts := {name: await count_events(name) for name in names()}:
                        self.waiting.clear()
                        self.waiting.update(counts)
                        raise_if_cancelled()
                        await asyncio.sleep(RETRY_DELAY_S)
            except asyncio.CancelledError:
                raise_if_cancelled()
            except (*CONNECTION_ERRORS, TimeoutError) as error:
                log.debug("the backlog of subscriptions cannot be read: %s", describe(error))
            raise_if_cancelled()
            self.waiting.clear()
            await asyncio.sleep(RETRY_DELAY_S)

    @asynccontextmanager
    async def listen(self, name: str, bus: str, pattern: str) -> AsyncIterator[RemoteSubscription]:
        """The events of another bus for a subscription of this one. Raises EsbError when the broker is away."""
        try:
            host = randrange(len(self.server.hosts))
            async with open_subscription(self.server, host, self.topology, name, bus, pattern) as queue:
                if queue.is_new and name in self.declared:
                    reason = f"the queue was deleted and is created again: events of {bus} up to now may be missing"
                    self.health(f"queue.{self.topology.subscription_queue(name)}", "degraded", reason)
                self.declared.add(name)
                yield RemoteSubscription(name, queue)
        except (*CONNECTION_ERRORS, TimeoutError) as error:
            raise EsbError(self.server.without_password(describe(error))) from error


async def _publish(exchange: TopicExchange, events: Sequence[TopicEvent]) -> dict[int, str]:
    """Publishes events. Returns the numbers of the events that are too large, with the reasons."""
    refused = {
        event.uid: f"it has more than {MAX_EVENT_BYTES} bytes, the limit of esb"
        for event in events
        if event.size > MAX_EVENT_BYTES
    }
    refused |= await exchange.publish([await _to_broker_event(event) for event in events if event.uid not in refused])
    return {
        event.seq: f"event {event.uid} of {event.topic} is not published to other buses: {refused[event.uid]}"
        for event in events
        if event.uid in refused
    }


async def _to_broker_event(event: TopicEvent) -> BrokerEvent:
    body = await asyncio.to_thread(event.body.read) if isinstance(event.body, BodyFile) else event.body
    return BrokerEvent(
        id=event.uid,
        topic=event.topic,
        body=body,
        media=event.media,
        headers=event.headers,
        published=event.published,
        key=event.source.get("key"),
    )


class RemoteSubscription(Events):
    """A subscription to another bus. Events that were not acknowledged when the connection is lost are received
    again."""

    def __init__(self, name: str, queue: SubscriptionEvents) -> None:
        self._name = name
        self._queue = queue

    async def next(self) -> Sequence[Incoming]:
        """Waits for events and returns them as messages."""
        return [self._incoming(event) for event in await self._queue.next()]

    async def confirm(self) -> None:
        """Acknowledges the events of the last `next`: they are stored as messages of the subscriber."""
        await self._queue.acknowledge()

    def _incoming(self, event: BrokerEvent) -> Incoming:
        about = {"topic": event.topic, "event": event.id, "published": datetime.fromtimestamp(event.published, UTC)}
        return Incoming(
            body=event.body,
            headers=event.headers,
            about=about if event.key is None else {**about, "key": event.key},
            source_id=f"{self._name}:{event.id}" if event.id else None,
            media_type=event.media,
        )
