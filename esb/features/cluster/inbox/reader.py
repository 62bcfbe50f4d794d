"""Consumes the queue of messages that other nodes forward to this one as the owner of their route: accepts them in
their order, and answers those nodes.
"""

import asyncio
import logging
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import groupby, islice
from time import monotonic
from typing import Final
from uuid import uuid4

from msgspec.structs import replace

from esb.clock import wait_for_event
from esb.engine.bus import Bus
from esb.engine.peers import Disconnected
from esb.engine.routing.reply_correlation import final_reply
from esb.errors import Busy, DecodeError, EsbError, describe
from esb.features.cluster.forwarded_messages import AcceptResult, to_incoming, to_result
from esb.features.cluster.inbox.broker_probe import BrokerProbe
from esb.features.cluster.inbox.deposits import store_frames
from esb.features.cluster.inbox.frames import (
    PUBLISH_ERRORS,
    Address,
    InboxAnswer,
    InboxChannel,
    InboxFrame,
    next_answer,
)
from esb.features.cluster.inbox.overtaking import forget_keys, mark_if_overtaken, save_keys
from esb.features.cluster.rabbitmq.connect import raise_if_cancelled
from esb.features.cluster.rabbitmq.interfaces import ReceivedFrame
from esb.features.cluster.rabbitmq.wire_format import MAX_ANSWER_BYTES
from esb.plugin.sources import Accepted, Incoming

log = logging.getLogger("esb.cluster")

PREFETCH_FRAMES: Final = 64
CHECK_INTERVAL_S = 0.2
"""Seconds between two checks whether this process has to read the inbox."""
RETRY_DELAY_S = 2.0
"""Seconds before an inbox is read again whose first message could not be stored."""
COUNT_LIFETIME_S: Final = 0.02
"""Seconds for which callers share one count of the consumers."""
READER_GRACE_S = 2.0
"""Seconds without a consumer after which the home counts as away. It may just be starting to read."""
RECONNECT_GRACES: Final = 3
"""The factor of that time after an outage, because the home may reconnect later than this node."""
READER_LEASE_S = READER_GRACE_S
"""Seconds after the broker has counted the home as a consumer in which no other node takes it for away."""
_ANY_MESSAGE: Final = Incoming(body=b"")


class Inbox:
    """The broker queue that takes forwarded messages to the node which owns their routes (the home). The home consumes
    it, and other nodes watch whether it does.

    `routes` have used it at some time, and `by_route` has the present inbox of each route with a home.
    """

    def __init__(self, name: str, bus: Bus, channel: InboxChannel, by_route: Mapping[str, Inbox]) -> None:
        self.name = name
        self.routes: set[str] = set()
        self.queue = channel.node.topology.inbox_queue(name)
        self.problem = ""
        """The reason why this node cannot store the first message."""
        self.is_needed = False
        """Whether a message of this process has needed the inbox since the start."""
        self._bus = bus
        self._has_saved_keys = True
        """Whether the store may have keys of `overtake`, also from an earlier run."""
        self._channel = channel
        self._broker = channel.node.broker
        self._by_route = by_route
        self._earlier: Sequence[Inbox] = ()
        self._received: list[tuple[ReceivedFrame, InboxFrame | None]] = []
        self._arrived = asyncio.Event()
        self._fence = ""
        self._fence_due = 0.0
        self._emptied_on: int | None = None
        """The number of the connection on which the last fence came back."""
        self._counting: asyncio.Task[None] | None = None
        self._counted_at = 0.0
        self._read_at = 0.0
        """The time of the last count that found a consumer."""
        self._read_on = 1
        """The connection of that count."""
        self._consumers: int | None = None
        self._unread_since: float | None = None
        self._is_home_up = True
        self._probe = BrokerProbe(self._broker, bus.tasks)
        self._answered_at = 0.0
        """The time of the last count that the broker has answered."""

    def follow(self, earlier: Sequence[Inbox]) -> None:
        """Makes this inbox wait until the `earlier` inboxes of its routes are empty."""
        self._earlier = earlier

    @property
    def leading_route(self) -> str | None:
        """The route whose home node consumes this inbox queue. None if no route has a home any more: any node does
        then.
        """
        return min(self.routes & self._by_route.keys(), default=None)

    @property
    def received_deposits(self) -> int:
        """The number of frames that this node has fetched and not stored yet. The broker no longer counts them as
        waiting.
        """
        return sum(frame is None or frame.kind == "deposit" for _, frame in self._received)

    @property
    def is_broker_away(self) -> bool:
        """Whether the broker is reported as unavailable. False while the first connection is being made."""
        health = self._bus.services.healths.get("broker")
        return health is not None and health.state != "up"

    @property
    def is_behind(self) -> bool:
        """Whether this process has still to store messages that other nodes have acknowledged."""
        return self._emptied_on != self._connection and self._is_read_here()

    async def blocks_callers(self, *, can_wait: bool) -> bool:
        """Whether senders that call this node directly must wait, because older forwarded messages may still be in its
        queue at the broker.

        Without the broker, or with one that accepts no fence (the marker that shows the inbox was read to its end),
        they wait only for frames that are here.
        """
        if self.is_behind and self._received:
            return True
        if self._broker.connected and await self._broker.is_away():
            return False
        if not can_wait:
            return self.is_behind and self._is_broker_answering
        self._begin_count()
        if not self._is_broker_answering and await self._probe.is_worth_waiting():
            return True
        return self._is_broker_answering

    @property
    def _is_broker_answering(self) -> bool:
        return self._broker.connected and monotonic() < self._answered_at + READER_LEASE_S

    @property
    def may_have_deposits(self) -> bool:
        """Whether this process reads the queue of forwarded messages, and some of them may not be stored yet."""
        return self.is_behind or (not self._has_lease and self._is_read_here())

    @property
    def _has_lease(self) -> bool:
        """Whether the broker has recently counted a consumer of this inbox. A silent network ends this lease long
        before it ends the connection.
        """
        return self._broker.connected and monotonic() < self._read_at + READER_LEASE_S

    async def overtake(self, route: str, source: str, messages: Sequence[Incoming]) -> None:
        """Saves the order keys of messages that the home node accepts directly while older ones may wait in its inbox.
        So an overtaken message can be recognised later. See `may_have_deposits`. Raises StoreError.
        """
        await save_keys(self._bus, self.queue, route, source, messages)
        self._fence = ""
        self._has_saved_keys = True

    async def watch_reader(self) -> None:
        """Checks regularly that the queue has a consumer. So the owning node knows that it still counts as present, and
        other nodes notice its return.

        Runs until cancelled.
        """
        while True:
            await asyncio.sleep(READER_LEASE_S / 2)
            await self.has_reader()

    async def has_reader(self) -> bool | None:
        """Whether the node that owns the routes is consuming this queue; None while that is uncertain."""
        self._begin_count()
        if self._counting is not None:
            await asyncio.wait([self._counting])
        was_up, self._is_home_up = self._is_home_up, self._channel.node.homes.is_up(self.leading_route or "")
        if self._is_home_up and not was_up and self._unread_since is not None:
            self._unread_since = monotonic()
            self._read_on = 0  # it announces its return before it reads
        if self._unread_since is None:
            return True if self._consumers and self._channel.node.control_channel.connected else None
        grace_s = READER_GRACE_S * (1 if self._read_on == self._connection else RECONNECT_GRACES)
        return False if monotonic() - self._unread_since > grace_s else None

    def _begin_count(self) -> None:
        if self._counting is None and monotonic() - self._counted_at > COUNT_LIFETIME_S:
            self._counting = self._bus.tasks.start(self._count_consumers(), "count of an inbox")

    async def _count_consumers(self) -> None:
        asked_at = monotonic()
        try:
            _, self._consumers = await self._broker.count(self.queue)
        except Disconnected:
            self._consumers = None
        else:
            self._answered_at = asked_at
            self._probe = BrokerProbe(self._broker, self._bus.tasks)
        if self._consumers:
            if asked_at > self._read_at + READER_LEASE_S:  # deposits of the gap may still be on their way
                self._fall_behind()
            self._read_at = asked_at
            self._read_on = self._connection
        self._counting = None
        self._counted_at = monotonic()
        self._unread_since = (self._unread_since or self._counted_at) if self._consumers == 0 else None

    def _fall_behind(self) -> None:
        """Marks the queue as possibly not empty, so that this node's direct callers wait until a new marker (a fence)
        has passed through it.
        """
        self._fence = ""
        self._emptied_on = None

    @property
    def _connection(self) -> int:
        return self._broker.permanent_locks.connection_count

    def _is_read_here(self) -> bool:
        route = self.leading_route
        is_own = route is None or (self._channel.node.homes.is_here(route) and self._is_reading_worker(route))
        return is_own and not self._bus.store.is_draining

    def _is_reading_worker(self, route: str) -> bool:
        """Whether this worker owns a route. The keys of callers are spread over all workers, so the first one reads."""
        cluster = self._bus.cluster
        if self._channel.node.homes.stores_all(route):
            return cluster.forwarding.owner_before_planning(route, _ANY_MESSAGE) is None
        return cluster.workers.number == 1

    async def run(self) -> None:
        """Consumes the inbox whenever this process is its reader, until cancelled. Frames that cannot be stored return
        to the broker, which limits how long they may stay unacknowledged. Other nodes then treat the home as away.
        """
        await self._channel.node.membership.is_loaded.wait()
        while True:
            while not self._is_read_here() or any(inbox.is_behind for inbox in self._earlier):
                self.problem = ""
                await asyncio.sleep(CHECK_INTERVAL_S)
            self._broker.consume(self.queue, self._on_frame, prefetch=PREFETCH_FRAMES)
            try:
                while self._is_read_here():
                    await self._read_next()
                    raise_if_cancelled()
            except (EsbError, *PUBLISH_ERRORS) as error:
                self.problem = describe(error)
            self._fall_behind()
            await self._broker.cancel(self.queue)
            raise_if_cancelled()
            self._received.clear()
            await asyncio.sleep(RETRY_DELAY_S if self.problem else 0.0)

    async def _on_frame(self, received: ReceivedFrame) -> None:
        try:
            frame = self._channel.decode(received.body)
        except DecodeError as error:
            log.error("a frame of %s cannot be read and is set aside: %s", self.queue, error)
            return await self._broker.discard(received)
        if frame is None or frame.kind == "deposit":
            self._fall_behind()
        elif received.redelivered:  # its caller may have got a refusal; if not, a deposit follows
            return await self._broker.acknowledge(received)
        self._received.append((received, frame))
        return self._arrived.set()

    async def _read_next(self) -> None:
        """Waits for frames of the inbox queue, and handles and acknowledges them. Consecutive frames of one source
        share a commit.
        """
        if (
            (self.is_behind or (self._has_saved_keys and self._has_lease))
            and self.leading_route
            and not self.problem
            and (not self._fence or monotonic() > self._fence_due)
        ):
            self._fence = self._fence or uuid4().hex
            with suppress(*PUBLISH_ERRORS):
                await self._channel.publish(self.queue, InboxFrame(kind="fence", reply_to=Address(id=self._fence)))
                self._fence_due = monotonic() + RETRY_DELAY_S
        await wait_for_event(self._arrived, RETRY_DELAY_S if self.problem else CHECK_INTERVAL_S)
        self._arrived.clear()
        for key, group in groupby(
            list(self._received), lambda pair: pair[1] and (pair[1].kind, pair[1].route, pair[1].source)
        ):
            if key is None:
                raise Busy("a message is encrypted with a key that [bus] encrypt of this node lacks")
            pairs = list(group)
            await self._handle([frame for _, frame in pairs if frame is not None])
            del self._received[: len(pairs)]
            await asyncio.gather(*(self._broker.acknowledge(received) for received, _ in pairs))
        self.problem = ""

    async def _handle(self, frames: Sequence[InboxFrame]) -> None:
        kind = frames[0].kind
        route = frames[0].route
        messages = [to_incoming(item) for frame in frames for item in frame.messages]
        if kind == "fence":
            await self.has_reader()  # callers who waited for the fence need the lease
            if any(frame.reply_to.id == self._fence for frame in frames):
                self._fence = ""
                self._emptied_on = self._connection
                self._has_saved_keys = False
                await self._bus.store.write(partial(forget_keys, self.queue))
        elif route in self._by_route and not self._channel.node.homes.is_here(route):
            if self._by_route[route] is self:
                raise Busy("the home has moved")
            for frame in frames:
                await self._channel.publish(self._by_route[route].queue, frame)
        elif kind == "request" or (kind == "offer" and self.may_have_deposits):
            for frame in frames:
                self._bus.tasks.start(self._carry_out(frame), "request of another node")
        elif kind == "deposit":
            for queue in {it.queue for it in (self, self._by_route.get(route, self)) if it._has_saved_keys}:
                messages = [await mark_if_overtaken(self._bus, queue, frames[0], item) for item in messages]
            await store_frames(self._bus, frames, messages)
        elif kind == "probe":
            for frame in frames:
                await self._channel.answer(frame.reply_to, InboxAnswer())
        else:
            results = iter(await self._accept(frames[0], messages))
            answers = [InboxAnswer(results=list(islice(results, len(frame.messages)))) for frame in frames]
            await asyncio.gather(*map(self._channel.answer, [frame.reply_to for frame in frames], answers))

    async def _carry_out(self, frame: InboxFrame) -> None:
        """Accepts messages that another node has forwarded, once that node confirms that their caller still waits.

        This is for a request, or an offer that may be old. A second answer of that node says that the caller has left.
        """

        def report_stored(index: int) -> None:
            self._bus.tasks.start(self._channel.answer(frame.reply_to, InboxAnswer(stored=index)), "answer to a node")

        with self._channel.expect() as (address, answers):
            await self._channel.answer(frame.reply_to, InboxAnswer(reply_to=address))
            if await next_answer(answers) is None:
                return
            messages = [
                replace(to_incoming(it), on_stored=partial(report_stored, at), is_abandoned=lambda: not answers.empty())
                for at, it in enumerate(frame.messages)
            ]
            await self._channel.answer(frame.reply_to, InboxAnswer(results=await self._accept(frame, messages)))

    async def _accept(self, frame: InboxFrame, messages: Sequence[Incoming]) -> list[AcceptResult]:
        try:
            if frame.route in self._bus.config.routes:
                self._bus.pauses.refuse_after_restore(frame.route)
            results = await self._bus.inbound.acceptor_for_node(frame.route, frame.source, frame.reply).many(messages)
        except Exception as error:
            results = [error] * len(messages)
        return [to_result(_within_limit(result, MAX_ANSWER_BYTES // len(results))) for result in results]


def _within_limit(result: Accepted | Exception, limit: int) -> Accepted | Exception:
    """Returns the result, with a reply over `limit` bytes replaced by the bare outcome so that the broker takes it."""
    if isinstance(result, Exception) or result.reply is None or len(result.reply.body) <= limit:
        return result
    outcome = final_reply(result.id, "done", "")
    return replace(result, reply=replace(outcome, status=result.reply.status))
