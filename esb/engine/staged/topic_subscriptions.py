"""Subscriptions to topics: each subscriber gets every event once, in order, from its position. A paused one falls
behind without using memory."""

import asyncio
import logging
from collections.abc import AsyncIterator, Collection, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from datetime import UTC, datetime
from typing import Protocol

from msgspec.structs import replace

from esb.config.model import Config
from esb.config.sections.topics import local_subscriptions, remote_subscriptions
from esb.engine.ingress.source_runner import sources_of
from esb.engine.store.outbox.idempotency.source_ids import delete_source_ids
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.sqlite.body_file import BodyFile, StoredBody
from esb.engine.store.staged import topic_events
from esb.engine.store.staged.event_ages import has_passed_guard
from esb.engine.store.staged.topic_events import SubscriptionSpec, SubscriptionState, TopicEvent
from esb.engine.store.store import Store
from esb.engine.tasks import Tasks
from esb.errors import BodyDamaged, EsbError, Problem, StoreError, describe
from esb.message.delivery_marks import RELEASED_KEY, UNREADABLE_KEY, why_unreadable, without_release
from esb.message.ids import uid_of_source_id
from esb.plugin.sources import Events, Incoming

log = logging.getLogger("esb.sources")


def subscription_specs(config: Config) -> list[SubscriptionSpec]:
    """The subscriptions of a configuration."""
    return [
        SubscriptionSpec(str(source.name), source.options.topic, source.options.begin)
        for _, source in local_subscriptions(config)
    ]


class SubscriptionReader(Events):
    """Reads one subscription. `next` returns the same events until `confirm` is called."""

    def __init__(self, name: str, store: Store, route: str = "", source: str = "") -> None:
        self._name = name
        self._route = route
        self._source = source
        self._store = store
        self._state: SubscriptionState | None = None
        self._page: Sequence[TopicEvent] = ()
        self.has_news = asyncio.Event()
        self.is_busy = True

    async def next(self) -> Sequence[Incoming]:
        """The next events as messages; waits until there are some."""
        found = await self.events()
        assert self._state is not None
        state = self._state
        if state.round:
            found = [await self._without_needless_guard(event, state) for event in found]
        return [incoming_event(event, state) for event in found]

    async def _without_needless_guard(self, event: TopicEvent, state: SubscriptionState) -> TopicEvent:
        """Exempts a released event from the check for newer values, if it was already delivered before the subscription
        was set back. Such an event is not outdated, because the later events follow it again.
        """
        if RELEASED_KEY not in event.source:
            return event
        source_ids = [event_source_id(state.name, rewinds, event.uid) for rewinds in range(state.round)]
        if await self._store.read(has_passed_guard, [uid_of_source_id(self._route, it) for it in source_ids]):
            return replace(event, source=without_release(event.source))
        return event

    async def events(self) -> Sequence[TopicEvent]:
        """The next events as they were published; waits until there are some."""
        while True:
            self.is_busy = True
            self.has_news.clear()
            self._state = await self._store.read(topic_events.read_subscription, self._name)
            if self._state is None:
                raise EsbError(f"there is no subscription {self._name}")
            found = await self._store.read(topic_events.read_next_events, self._state, self._store.bodies.file)
            if found:
                self._page = found
                return found
            self.is_busy = False
            await self.has_news.wait()

    async def confirm(self) -> None:
        """Confirms the events of `next`: they are on disk as messages of the subscriber, and are not returned again."""
        state = self._state
        page = self._page
        assert state is not None
        source_ids = [event_source_id(state.name, state.round, event.uid) for event in page]

        def save(transaction: Transaction) -> None:
            if topic_events.save_position(transaction, state, page[-1].seq) and self._source:
                delete_source_ids(transaction, self._route, self._source, source_ids)

        await self._store.write(save)


def event_source_id(subscription: str, rewinds: int, event: str) -> str:
    """The source message id of an event for one subscriber. `rewinds` is how often the subscription was set back by
    then."""
    return f"{subscription}:{rewinds}:{event}"


def event_fields(topic: str, uid: str, published: float) -> dict[str, str | datetime]:
    """The source fields that a subscriber's message gets, beside those of its event."""
    return {"topic": topic, "event": uid, "published": datetime.fromtimestamp(published, UTC)}


def incoming_event(event: TopicEvent, state: SubscriptionState) -> Incoming:
    """Converts an event of a topic into an incoming message for one subscriber.

    Its source message id makes it one message, however often it is read. A subscription that was set back gets a new
    id.
    """
    damage = why_unreadable(event.headers, event.source)
    return Incoming(
        body=StoredBody(event.body) if isinstance(event.body, BodyFile) else event.body,
        headers=event.headers,
        about={
            **({UNREADABLE_KEY: damage} if damage else event.source),
            **event_fields(event.topic, event.uid, event.published),
        },
        source_id=event_source_id(state.name, state.round, event.uid),
        media_type=event.media,
        problem=Problem(BodyDamaged.code, damage, "") if damage else None,
    )


class RemoteTopics(Protocol):
    """Access to the topics of other buses."""

    @property
    def subscription_specs(self) -> Sequence[SubscriptionSpec]:
        """The subscriptions whose events go to the other buses."""

    @property
    def waiting(self) -> Mapping[str, int]:
        """The number of events of other buses that wait for each subscription of this bus."""

    def start(self, subscriptions: Subscriptions, tasks: Tasks, /) -> None:
        """Starts the tasks that publish this bus's events to other buses, and count the events that wait for it.

        Call it once the subscriptions are saved.
        """

    def listen(self, name: str, bus: str, pattern: str, /) -> AbstractAsyncContextManager[Events]: ...


class Subscriptions:
    """Saves the topic subscriptions of the running configuration, and opens their readers.

    `sources` are the names of the sources that read them. `remote_topics` gives access to other buses, where there is a
    broker.
    """

    def __init__(self, store: Store, remote_topics: RemoteTopics | None) -> None:
        self.remote_topics = remote_topics
        self._remote: dict[str, tuple[str, str]] = {}
        self._store = store
        self._readers: set[SubscriptionReader] = set()
        self._specs: list[SubscriptionSpec] = []
        self._saved_specs: list[SubscriptionSpec] | None = None
        self._first_event: int | None = None
        self._sources: dict[str, tuple[str, str]] = {}
        self.sources: frozenset[str] = frozenset()

    def wake(self) -> None:
        """Wakes the readers: there are new events, or a subscription was set back."""
        for reader in self._readers:
            reader.has_news.set()

    @property
    def is_idle(self) -> bool:
        """Whether every running subscriber has all events."""
        return not any(reader.is_busy or reader.has_news.is_set() for reader in self._readers)

    async def save_position(self) -> None:
        """Remembers the newest event before another configuration is applied: new subscriptions get everything
        published from now on, however long it takes until `apply`."""
        self._first_event = await self._store.read(topic_events.newest_event)

    async def apply(self, config: Config) -> None:
        """Saves the subscriptions of this configuration. A new one begins here, whether or not its route runs. Where
        the store fails now, they are saved when the first of them is read."""
        published = () if self.remote_topics is None else self.remote_topics.subscription_specs
        self._specs = [*subscription_specs(config), *published]
        self._remote = {
            str(source.name): (source.options.bus, source.options.topic) for _, source in remote_subscriptions(config)
        }
        self._sources = {
            str(spec.name): (route.name, name)
            for name, route, spec in sources_of(config)
            if "subscription" in spec.traits
        }
        self.sources = frozenset(name for _, name in self._sources.values())
        try:
            await self._save()
        except StoreError as error:
            log.warning("new subscriptions are not saved yet: %s", describe(error))

    async def _save(self) -> None:
        specs = self._specs
        first_event = self._first_event
        if specs != self._saved_specs and (specs or await self._store.read(topic_events.has_subscriptions)):
            await self._store.write(
                lambda transaction: topic_events.save_subscriptions(transaction, specs, first_event)
            )
        self._saved_specs = specs

    def remote_names(self) -> Collection[str]:
        """The subscriptions to topics of other buses."""
        return self._remote

    def events(self, name: str) -> AbstractAsyncContextManager[Events]:
        """Returns a context manager that reads a configured subscription, to a topic of this bus or of another."""
        if name not in self._remote:
            return self.reader(name)
        if self.remote_topics is None:
            raise EsbError("topics of other buses need a broker, and this bus has none")
        return self.remote_topics.listen(name, *self._remote[name])

    @asynccontextmanager
    async def reader(self, name: str) -> AsyncIterator[SubscriptionReader]:
        """Opens a reader of one local subscription, which is woken by new events until the block ends."""
        await self._save()
        reader = SubscriptionReader(name, self._store, *self._sources.get(name, ()))
        self._readers.add(reader)
        try:
            yield reader
        finally:
            self._readers.discard(reader)
