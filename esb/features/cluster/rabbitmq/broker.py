"""The connection to RabbitMQ over aio-pika: it reconnects, declares the queues, publishes and consumes.

There are two connections, one for publishing and one for everything else. A broker that is short of memory or disk
stops reading from a connection that publishes; on the other one it goes on to deliver and to reply.

aio-pika's robust connection is not used: it keeps queues by weak reference and may come back without consumers, and its
`publish` hangs when the connection is lost. This module records what must exist and declares it again on every new
connection.
"""

import asyncio
import logging
import random
import re
from collections.abc import Awaitable, Callable, Collection, Coroutine, Sequence
from contextlib import suppress
from typing import Any

import aio_pika
import aiormq
from aio_pika.abc import AbstractChannel, AbstractConnection

from esb.clock import wait_for_event
from esb.engine.peers import Disconnected
from esb.errors import StoreError, describe
from esb.features.cluster.rabbitmq.connect import (
    CONNECT_TIMEOUT_S,
    CONNECTION_ERRORS,
    ReopenedChannel,
    Server,
    check_host,
    close_quietly,
    is_blocked,
    keeping_cancellation,
    open_connection,
    raise_if_cancelled,
)
from esb.features.cluster.rabbitmq.consumers import Consumers
from esb.features.cluster.rabbitmq.interfaces import (
    FrameHandler,
    FrameRejected,
    LostQueuesHandler,
    ReceivedFrame,
    SizeRefused,
    Unconfirmed,
)
from esb.features.cluster.rabbitmq.mark_queue import read_mark
from esb.features.cluster.rabbitmq.queues import DeclaredQueues
from esb.features.cluster.rabbitmq.topology import Topology

_HOLDER = re.compile(r"but current is (?:the value )?'([^']*)'")

log = logging.getLogger("esb.cluster")

CONFIRM_TIMEOUT_S = 15.0
"""Seconds without a confirm after which it is unknown whether the broker has a frame. Time during which the broker
reads nothing does not count."""
COUNT_TIMEOUT_S = 2.0
"""Seconds for counting a queue. A caller or a command waits meanwhile."""
BLOCKED_POLL_S = 0.5
"""Seconds between two checks of whether the broker reads again."""
MIN_RECONNECT_DELAY_S = 0.2
MAX_RECONNECT_DELAY_S = 3.0
CHECK_INTERVAL_S = 5.0
"""Seconds between two checks of the queues, locks and consumers."""

START_TIMEOUT_S = 5.0
"""Seconds that a start waits for the broker to confirm that no other process runs this node's store."""
DUPLICATE_TIMEOUT_S = 45.0
"""Seconds after which a node that never connected gives up because another process runs a copy of its store. The broker
may treat a lost connection of this node as open for most of this time."""
DUPLICATE_HEARTBEATS = 4
"""The least length of that time in heartbeats: the broker notices a dead connection after three at most."""
MARK_MEDIA_TYPE = "application/vnd.esb.mark+msgpack"


class ExclusiveLocks:
    """Locks that one node of a group holds at a time, as exclusive queues: they end with the connection that declared
    them.

    An exclusive consumer would be no lock: a quorum queue ignores `exclusive` (RabbitMQ 3.10, tested). `wake` makes the
    broker's supervisor check soon.
    """

    def __init__(self, wake: Callable[[], None]) -> None:
        self._wake = wake
        self._wanted: set[str] = set()
        self._held: set[str] = set()
        self._connection: AbstractConnection | None = None
        self._changing = asyncio.Lock()

    def request(self, name: str) -> None:
        self._wanted.add(name)
        self._wake()

    def holds(self, name: str) -> bool:
        return name in self._held and name in self._wanted

    async def release(self, name: str) -> None:
        """Gives the lock up, so that another node can get it. When this is interrupted, the supervisor completes it:
        while this node is connected no other one could get the lock."""
        self._wanted.discard(name)
        try:
            await self._delete(name)
        finally:
            if name in self._held:
                self._wake()

    def on_connected(self, connection: AbstractConnection) -> None:
        """Takes over a new connection, on which no lock is held yet."""
        self._connection = connection
        self._held.clear()

    def on_disconnected(self) -> None:
        """Drops all locks: they ended with the connection."""
        self._connection = None
        self._held.clear()

    async def update(self) -> None:
        """Deletes locks that are no longer requested, and tries to get the requested ones."""
        for name in self._held - self._wanted:
            await self._delete(name)
        for name in self._wanted - self._held:
            await self.acquire(name)

    async def acquire(self, name: str) -> bool:
        """Tries to get a lock. Returns whether this node holds it now."""
        async with self._changing:
            assert self._connection is not None
            channel = await self._connection.channel()
            try:
                await channel.declare_queue(name, exclusive=True, timeout=CONNECT_TIMEOUT_S)
            except aiormq.exceptions.ChannelLockedResource:
                return False
            self._held.add(name)
            await channel.close()
            return True

    async def _delete(self, name: str) -> None:
        async with self._changing:
            if name in self._wanted or name not in self._held or self._connection is None:
                return
            with keeping_cancellation(), suppress(*CONNECTION_ERRORS, TimeoutError):
                async with asyncio.timeout(CONNECT_TIMEOUT_S):
                    channel = await self._connection.channel()
                    await channel.queue_delete(name)
                    self._held.discard(name)
                    await channel.close()


class PermanentLocks:
    """Locks at the broker that outlast their holder's connection.

    The first node that acquires such a lock holds it permanently, even while that node is away.

    A lock is an exchange that nobody publishes to. The first declaration creates it with the name of the holder among
    its arguments. The broker refuses every declaration with another holder and names the first one in the error. The
    holder is written as a queue name of the group, since a login may be restricted to those. `connection_count` counts
    the connections: a holder that was read on an earlier one may be outdated.
    """

    def __init__(self) -> None:
        self.connection_count = 0
        self._channel = ReopenedChannel()
        self._turn = asyncio.Lock()
        """A refusal ends all requests on the channel, and another request would read it as its own answer."""

    def on_connected(self, connection: AbstractConnection) -> None:
        """Takes over a new connection."""
        self._channel = ReopenedChannel(connection)
        self.connection_count += 1

    async def is_held(self, name: str) -> bool:
        """Whether any node holds the lock."""
        try:
            await self._declare(name, passive=True)
        except aiormq.exceptions.ChannelNotFoundEntity:
            return False
        return True

    async def acquire(self, name: str, holder: str) -> str:
        """Returns the holder of the lock, which is `holder` when the lock was free. Raises one of CONNECTION_ERRORS,
        TimeoutError."""
        try:
            await self._declare(name, durable=True, arguments={"alternate-exchange": holder})
        except aiormq.exceptions.ChannelPreconditionFailed as error:
            match = _HOLDER.search(str(error)) or _HOLDER.search(await self._read_short_refusal(name))
            if match is None:
                raise ConnectionError(f"the broker does not name the owner of {name}: {error}") from error
            return match[1]
        return holder

    async def _read_short_refusal(self, name: str) -> str:
        """Returns the broker's error for a declaration without a holder. The broker cuts an error at 255 bytes, and
        this shorter one has room for the present holder.
        """
        try:
            await self._declare(name, durable=True)
        except aiormq.exceptions.ChannelPreconditionFailed as error:
            return str(error)
        return ""

    async def _declare(self, name: str, **options: Any) -> None:
        """Declares the exchange that is a lock, one request at a time."""
        async with self._turn:
            channel = await self._channel.get()
            await channel.declare_exchange(name, aio_pika.ExchangeType.DIRECT, timeout=CONNECT_TIMEOUT_S, **options)


class DuplicateNode(ConnectionError):
    """Another process holds the lock on this node's name, so it runs a copy of this node's store."""


class RabbitMQBroker:
    """The broker as `interfaces.Broker` describes it. `run` keeps it connected until it is cancelled; every other
    method may be called at any time.

    `on_queues_lost` is called with queues that were missing. `health` receives a component, its state and the reason.
    At each connection, before anything else uses it, `check_mark` and then `write_mark` are awaited.
    """

    def __init__(
        self,
        server: Server,
        topology: Topology,
        node: str,
        queues: Sequence[str],
        health: Callable[[str, str, str], None],
    ) -> None:
        self._server = server
        self._topology = topology
        self._node = node
        self._queues = DeclaredQueues(topology, node, queues, health, self._report_lost)
        self._health = health
        self._publisher: AbstractChannel | None = None
        self._connections: list[AbstractConnection] = []
        self._closing_reason = ""
        self._up = asyncio.Event()
        self._changed = asyncio.Event()
        self._check: asyncio.Task[None] | None = None
        self._started_at: float | None = asyncio.get_running_loop().time()
        self._has_duplicate = self._has_failed = False
        self.has_found_others = False
        """Whether other nodes were connected when this one started."""
        self._is_checked = asyncio.Event()
        self.exclusive_locks = ExclusiveLocks(self._changed.set)
        self.permanent_locks = PermanentLocks()
        self._consumers = Consumers(self._queues.is_usable, health, self._changed.set)
        self._next_host = random.randrange(max(1, len(server.hosts)))
        self.on_queues_lost: LostQueuesHandler = _ignore_queues
        self.on_outage: Callable[[], None] = lambda: None
        self.check_mark: Callable[[], Awaitable[None]] = _do_nothing
        self.write_mark: Callable[[], Awaitable[None]] = _do_nothing

    # Publishing

    @property
    def lost_queue_count(self) -> int:
        """Queues that disappeared while this node was connected."""
        return self._queues.lost_count

    @property
    def connected(self) -> bool:
        return self._up.is_set()

    @property
    def is_connecting(self) -> bool:
        """Whether this node has logged in, and is still preparing its queues."""
        is_open = all(item.connected.is_set() for item in self._connections)  # `is_closed` misses a lost one
        return bool(self._connections) and is_open and not self.connected

    async def takes_login(self) -> bool:
        """Tries a login on a connection of its own."""
        return not await check_host(self._server, self._next_host, f"esb {self._topology.group} probe")

    async def wait_until_ready(self) -> None:
        await self._up.wait()
        while await self._is_blocked():
            await asyncio.sleep(BLOCKED_POLL_S)
            await self._up.wait()

    async def is_away(self) -> bool:
        return await self._is_blocked() if self.connected else self._has_failed and not self._has_duplicate

    async def publish(self, queue: str, body: bytes, media_type: str) -> None:
        if queue in self._queues.refused:
            raise FrameRejected(f"queue {queue} cannot be used: {self._queues.refused[queue]}")
        if queue in self._queues.unchecked:
            raise FrameRejected(f"queue {queue} is being created")
        if not self._up.is_set():
            raise Disconnected("not connected")
        await self._send(queue, body, media_type)

    async def _send(self, queue: str, body: bytes, media_type: str) -> None:
        channel = self._publisher
        if channel is None or channel.is_closed:
            raise Disconnected("not connected")
        if await self._is_blocked():
            raise Disconnected("the broker accepts nothing now")
        message = aio_pika.Message(body, content_type=media_type, delivery_mode=aio_pika.DeliveryMode.PERSISTENT)
        try:
            await self._wait_for_confirm(channel.default_exchange.publish(message, routing_key=queue, mandatory=True))
        except aiormq.exceptions.PublishError as error:
            self._changed.set()
            raise FrameRejected(f"no queue {queue}") from error
        except aiormq.exceptions.DeliveryError as error:
            raise FrameRejected(f"queue {queue} accepts nothing") from error
        except TimeoutError as error:
            raise Unconfirmed(f"no confirm within {CONFIRM_TIMEOUT_S:.0f} s") from error
        except asyncio.CancelledError as error:
            raise_if_cancelled()
            self._drop_publisher()
            raise Unconfirmed("the connection was lost") from error
        except aiormq.exceptions.ChannelPreconditionFailed as error:
            self._drop_publisher()
            raise SizeRefused(describe(error)) from error
        except CONNECTION_ERRORS as error:
            self._drop_publisher()
            raise Unconfirmed(describe(error)) from error

    async def _wait_for_confirm(self, publish: Coroutine[Any, Any, Any]) -> None:
        """Returns when the broker has confirmed the message. It keeps waiting while the broker is blocked: a recovered
        broker accepts the unread frames even of a closed connection, so sending again would make a duplicate."""
        left = CONFIRM_TIMEOUT_S
        sending = asyncio.ensure_future(publish)
        try:
            while not (await asyncio.wait([sending], timeout=min(BLOCKED_POLL_S, left)))[0]:
                left -= 0.0 if await self._is_blocked() else BLOCKED_POLL_S
                if left <= 0.0:
                    raise TimeoutError
            sending.result()
        finally:
            sending.cancel()

    async def _is_blocked(self) -> bool:
        return bool(self._connections) and await is_blocked(self._connections[0])

    # Marks

    @property
    def has_node_lock(self) -> bool:
        return self.exclusive_locks.holds(self._topology.node_lock_name(self._node))

    async def read_mark(self, node: str) -> bytes | None:
        queue = self._topology.mark_queue(node)
        return await read_mark(self._server, self._next_host, queue, may_declare=node == self._node)

    async def publish_mark(self, body: bytes) -> None:
        await self._send(self._topology.mark_queue(self._node), body, MARK_MEDIA_TYPE)

    async def publish_position(self, source: str, body: bytes) -> None:
        queue = self._topology.mark_queue(source)
        try:
            await self._send(queue, body, MARK_MEDIA_TYPE)
        except FrameRejected:  # declared only now, because many sources never have a position
            await read_mark(self._server, self._next_host, queue, may_declare=True)
            await self._send(queue, body, MARK_MEDIA_TYPE)

    # Consuming

    def add_queues(self, queues: Sequence[str], *, fresh: bool = True) -> None:
        """Declares further queues of this node soon. With `fresh=False` they may hold deliveries of this node
        already."""
        self._queues.add(queues, is_new=fresh)
        self._changed.set()

    def forget_queue(self, queue: str) -> None:
        """Stops checking a queue that holds nothing of this node any more."""
        self._queues.forget(queue)
        self._consumers.forget_queue(queue)

    def is_empty(self, queue: str) -> bool:
        return self.connected and queue in self._queues.empty

    async def count(self, queue: str) -> tuple[int, int]:
        """The frames that wait in a queue, and its consumers. Raises Disconnected."""
        if not self.connected or not self._queues.is_usable(queue):
            raise Disconnected("not connected")
        try:
            async with asyncio.timeout(COUNT_TIMEOUT_S):
                with keeping_cancellation():
                    return await self._queues.count(queue)
        except (*CONNECTION_ERRORS, TimeoutError, asyncio.CancelledError) as error:
            raise_if_cancelled()
            raise Disconnected(describe(error)) from error

    def consume(self, queue: str, handler: FrameHandler, *, prefetch: int) -> None:
        self._queues.recheck(queue)
        self._consumers.consume(queue, handler, prefetch=prefetch)

    async def stop(self, queue: str) -> None:
        await self._consumers.stop(queue)

    async def cancel(self, queue: str) -> None:
        await self._consumers.cancel(queue)

    async def acknowledge(self, frame: ReceivedFrame) -> None:
        await self._consumers.acknowledge(frame)

    async def discard(self, frame: ReceivedFrame) -> None:
        await self._consumers.discard(frame)

    # The supervisor

    async def run(self) -> None:
        """Connects, and reconnects after every loss, until cancelled. Raises StoreError when another process runs a
        copy of this node's store, or when that store is an old copy."""
        pause = MIN_RECONNECT_DELAY_S
        while True:
            try:
                await self._open_connections()
                raise_if_cancelled()
                pause = MIN_RECONNECT_DELAY_S
                await self._watch_connections()
                raise ConnectionError("the connection was lost")
            except asyncio.CancelledError:
                await self._close()
                raise_if_cancelled()
                reason = "the connection was lost"
            except StoreError:
                await self._close()
                raise
            except (*CONNECTION_ERRORS, TimeoutError) as error:
                reason = self._server.without_password(describe(error))
                if isinstance(error, DuplicateNode) and self._is_duplicate_too_long():
                    raise StoreError(str(error), code="S563") from error
                self._has_duplicate = isinstance(error, DuplicateNode)
            await self._close()
            raise_if_cancelled()
            self._report_failure(self._closing_reason or reason)
            self._closing_reason = ""
            if not self._has_duplicate:
                self._is_checked.set()
            await asyncio.sleep(pause * random.uniform(0.5, 1.0))
            pause = min(pause * 2, MAX_RECONNECT_DELAY_S)

    def _report_failure(self, reason: str) -> None:
        if not self._has_failed:
            self.on_outage()
        self._has_failed = True
        self._health("broker", "degraded", f"{reason}: some deliveries wait in the outbox")

    async def _lock_node_name(self) -> None:
        """Makes sure, before anything else, that no other process has this node's name. Only the first connection needs
        the lock: later a lost connection of this node may still hold it, and the mark shows another process."""
        name = self._topology.node_lock_name(self._node)
        if not await self.exclusive_locks.acquire(name) and self._started_at is not None:
            raise DuplicateNode(f"another node runs with a copy of this one's store ({self._node}): S563")
        self.exclusive_locks.request(name)
        self._started_at = None

    async def wait_until_unique(self) -> None:
        while not self._is_checked.is_set():
            if not await wait_for_event(self._is_checked, START_TIMEOUT_S) and not self._has_duplicate:
                self._report_failure("no response yet")
                return

    def _is_duplicate_too_long(self) -> bool:
        timeout = max(DUPLICATE_TIMEOUT_S, DUPLICATE_HEARTBEATS * self._server.heartbeat)
        return self._started_at is not None and asyncio.get_running_loop().time() - self._started_at > timeout

    async def _open_connections(self) -> None:
        for name in ("out", "in"):  # each is noted at once, so that it is closed if the next one fails
            connection = await self._connect(name)
            self._connections.append(connection)
            connection.close_callbacks.add(self._note_closure)
        publishing, consuming = self._connections
        self.exclusive_locks.on_connected(consuming)
        self.permanent_locks.on_connected(consuming)
        await self._lock_node_name()
        raise_if_cancelled()
        await self.check_mark()
        if not self._is_checked.is_set():
            self.has_found_others = await self._has_other_nodes(consuming)
        self._is_checked.set()
        # This channel is opened before the queues are checked: the check publishes a frame, and a broker short of
        # memory reads nothing more from this connection after its first frame.
        self._publisher = await publishing.channel(publisher_confirms=True, on_return_raises=True)
        await self._queues.on_connected(publishing, consuming)
        await self.write_mark()
        self._consumers.on_connected(consuming)
        self._has_duplicate = self._has_failed = False
        self._up.set()
        await self.exclusive_locks.update()
        await self._consumers.start_missing()
        self._health("broker", "up", "")
        log.info("connected to the broker %r", self._server)

    def _note_closure(self, connection: AbstractConnection | None, error: BaseException | None) -> None:
        """Wakes the supervisor, and keeps the reason if the broker gave one, such as its shutdown."""
        # Without arguments the error comes from this node's own `close`, and would hide the reason for that.
        if isinstance(error, aiormq.exceptions.ConnectionClosed) and error.args:
            self._closing_reason = self._server.without_password(str(error.args[-1]))
        self._changed.set()
        # aiormq may leave a request on a lost connection waiting until its timeout, which would delay the reconnect.
        if self._check is not None and connection in self._connections:
            self._check.cancel()

    async def _has_other_nodes(self, connection: AbstractConnection) -> bool:
        """Whether other nodes are connected. Each node consumes the queue of dead frames, and this one has not begun
        to.
        """
        channel = await connection.channel()
        try:
            queue = await channel.declare_queue(
                self._topology.dead_frame_queue, passive=True, timeout=CONNECT_TIMEOUT_S
            )
        except aiormq.exceptions.ChannelNotFoundEntity:
            return False
        await channel.close()
        return bool(queue.declaration_result.consumer_count)

    async def _connect(self, name: str) -> AbstractConnection:
        """Connects to the next host of the broker's cluster."""
        try:
            return await open_connection(self._server, self._next_host, f"esb {self._topology.group} {name}")
        except BaseException:
            self._next_host += 1
            raise

    async def _watch_connections(self) -> None:
        """Checks queues, locks and consumers regularly, so that a queue that was deleted is declared again. Returns
        when a connection is lost."""
        while all(not item.is_closed for item in self._connections) and self._can_publish():
            await wait_for_event(self._changed, CHECK_INTERVAL_S)
            self._changed.clear()  # a change from here on wakes the next pass
            if any(item.is_closed for item in self._connections) or not self._can_publish():
                return
            self._check = asyncio.create_task(self._check_resources())
            try:
                await self._check
            finally:
                self._check = None
            raise_if_cancelled()

    async def _check_resources(self) -> None:
        """Restores missing queues, locks and consumers at the broker. The loss of a connection cancels it."""
        await self._queues.restore_missing(self._consumers)
        await self.exclusive_locks.update()
        await self._consumers.start_missing()
        self._health("broker", *await self._health_state())

    async def _health_state(self) -> tuple[str, str]:
        """The broker's state and its reason, while this node is connected."""
        if await self._is_blocked():
            return "degraded", "the broker accepts nothing because its memory or disk is short. Deliveries may wait"
        return "up", ""

    def _can_publish(self) -> bool:
        return self._publisher is not None and not self._publisher.is_closed

    async def _report_lost(self, queues: Collection[str]) -> None:
        await self.on_queues_lost(queues)

    def _drop_publisher(self) -> None:
        """Marks the publishing channel as unusable, so that `run` reconnects."""
        self._up.clear()
        self._publisher = None
        self._changed.set()

    async def _close(self) -> None:
        self._up.clear()
        self.exclusive_locks.on_disconnected()
        self._publisher = None
        self._consumers.on_disconnected()
        connections, self._connections = self._connections, []
        for connection in connections:
            with suppress(asyncio.CancelledError):
                await close_quietly(connection)


async def _ignore_queues(queues: Any) -> None:
    """The default for `on_queues_lost`."""


async def _do_nothing() -> None:
    """The default for `check_mark` and `write_mark`."""
