"""The connections of a target: each carries one message at a time, and is reused until it fails."""

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from functools import partial
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from esb.clock import cancel_and_wait
from esb.errors import DeliveryError, EncodeError, MaybeSent, Rejected, Unavailable, describe
from esb.message.message import Delivery
from esb.network.connection import Connection
from esb.network.dialing import connect
from esb.network.frames import BrokenFrame, Frames
from esb.network.options import PoolOptions
from esb.plugin.context import Context
from esb.redaction import quoted

log = logging.getLogger("esb.network")

CHECK_INTERVAL_S: Final = 1.0
"""The longest time between two checks of the idle connections."""

Greeting = Callable[[Connection], Awaitable[object]]


class Heartbeat(Struct, frozen=True):
    """A keep-alive for idle connections: `send` is called after `every` idle seconds. If it raises, the connection is
    closed.
    """

    every: float
    send: Greeting


class ConnectionPool:
    """Keeps the connections of a target with a framed protocol, and lends each for one exchange at a time.

    Open it with `async with`. `login` is called once for each new connection, and raises `Unauthorized` when the
    peer refuses. `dial` replaces the TCP connection to `options.address`, for example by a serial line.
    `on_unasked` may read what has come on an idle connection; one that it leaves stale is replaced.
    """

    def __init__(
        self,
        options: PoolOptions,
        frames: Frames,
        context: Context,
        *,
        login: Greeting | None = None,
        heartbeat: Heartbeat | None = None,
        dial: Callable[[], Awaitable[Connection]] | None = None,
        on_unasked: Callable[[Connection], None] | None = None,
    ) -> None:
        frames = replace(frames, limit=int(options.max_reply), limit_option="max_reply")
        self._on_unasked = on_unasked
        self._options = options
        self._context = context
        self._login = login
        self._heartbeat = heartbeat
        self._dial = dial or partial(
            connect, options.address, frames, tls=options.tls, folder=context.folder, seconds=float(options.connect)
        )
        self._slots = asyncio.Semaphore(options.connections)
        self._idle: dict[Connection, float] = {}
        self._open: set[Connection] = set()

    async def __aenter__(self) -> ConnectionPool:
        self._watcher = asyncio.create_task(self._watch_idle(), name=f"connections of {self._context.name}")
        return self

    async def __aexit__(self, *error: object) -> None:
        await cancel_and_wait(self._watcher)
        for connection in self._idle:
            self._is_stale(connection)
        connections, self._open = self._open, set()
        self._context.count_connections(-len(connections))
        await asyncio.gather(*(connection.aclose() for connection in connections))

    @asynccontextmanager
    async def connection(self, *deliveries: Delivery) -> AsyncIterator[Connection]:
        """A connection for these deliveries alone. A fault of the connection leaves the block as `Unavailable` before
        the first byte is sent, and as `MaybeSent` after it; so does the target's timeout. The connection is used again
        after a return, and after any `DeliveryError` but `MaybeSent`."""
        for delivery in deliveries:
            delivery.exchange.request(self._options.address)
            delivery.exchange.is_unsent = True
        async with self._slots:
            connection = self._take_idle() or await self._connect()
            began = asyncio.get_running_loop().time()
            attempt = _Attempt(deliveries)
            connection.on_send = attempt.mark_sent
            try:
                yield connection
            except BaseException as error:
                attempt.note_skipped(connection)
                self._release(connection, is_sound=isinstance(error, DeliveryError) and type(error) is not MaybeSent)
                if isinstance(error, (OSError, asyncio.CancelledError)):
                    self._discard_idle(before=began)
                if isinstance(error, (OSError, BrokenFrame, EncodeError)):
                    raise attempt.failure(self._options.address, error) from error
                raise
            self._release(connection, is_sound=True)

    async def probe(self) -> str:
        """Connects and logs in, for `Component.probe`. Raises DeliveryError."""
        async with self.connection():
            return f"connected to {self._options.address}"

    def _take_idle(self) -> Connection | None:
        while self._idle:
            connection, _ = self._idle.popitem()
            if not self._is_stale(connection):
                return connection
            self._discard(connection)
        return None

    def _discard_idle(self, *, before: float) -> None:
        """Closes the connections that were already idle at the time `before`.

        A firewall that has dropped one connection has probably dropped all that were idle with it.
        """
        for connection, idle_since in list(self._idle.items()):
            if idle_since <= before:
                del self._idle[connection]
                self._is_stale(connection)  # lets `on_unasked` read a late answer
                self._discard(connection)

    def _is_stale(self, connection: Connection) -> bool:
        """Lets `on_unasked` read unrequested bytes, and returns whether the connection is then unfit for a request."""
        if not (connection.is_stale or connection.outside):
            return False
        if self._on_unasked is not None:
            self._on_unasked(connection)
        return connection.is_stale

    async def _connect(self) -> Connection:
        connection = await self._dial()
        self._open.add(connection)
        self._context.count_connections(1)
        try:
            if self._login is not None:
                async with self._context.logging_in(), asyncio.timeout(self._options.connect):
                    await self._login(connection)
        except BaseException as error:
            self._discard(connection)
            if isinstance(error, (OSError, BrokenFrame)):
                raise Unavailable(f"no login at {self._options.address}: {describe(error)}") from error
            raise
        return connection

    def _release(self, connection: Connection, *, is_sound: bool) -> None:
        connection.on_send = None
        if is_sound and not self._is_stale(connection):
            connection.take_skipped()
            self._idle[connection] = asyncio.get_running_loop().time()
        else:
            self._discard(connection)

    def _discard(self, connection: Connection) -> None:
        connection.abort()
        if connection in self._open:
            self._open.remove(connection)
            self._context.count_connections(-1)

    async def _watch_idle(self) -> None:
        """Closes connections that are stale or idle for too long, or sends heartbeats on them."""
        limit = float(self._options.idle_timeout) if self._heartbeat is None else self._heartbeat.every
        while True:
            await asyncio.sleep(min(limit / 2, CHECK_INTERVAL_S))
            since = asyncio.get_running_loop().time() - limit
            for connection in [item for item, at in self._idle.items() if self._is_stale(item) or at <= since]:
                async with self._slots:
                    if connection in self._idle and (self._idle[connection] <= since or connection.is_stale):
                        del self._idle[connection]
                        self._release(connection, is_sound=await self._answers_heartbeat(connection))

    async def _answers_heartbeat(self, connection: Connection) -> bool:
        if self._heartbeat is None or connection.is_stale:
            return False
        try:
            async with asyncio.timeout(self._options.connect):
                await self._heartbeat.send(connection)
        except Exception as error:  # the plugin's code; no message depends on it
            log.warning(
                "%s: no heartbeat, the connection is closed: %s",
                self._context.name,
                describe(error),
                extra={"component": self._context.name},
            )
            return False
        return True


class _Attempt:
    """Records whether a byte of the deliveries was sent."""

    def __init__(self, deliveries: Sequence[Delivery]) -> None:
        self._deliveries = deliveries
        self._is_sent = False

    def mark_sent(self) -> None:
        self._is_sent = True
        for delivery in self._deliveries:
            delivery.exchange.is_unsent = False

    def note_skipped(self, connection: Connection) -> None:
        """Records in each delivery's exchange the bytes that came but are no answer, unless the adapter has done
        that.
        """
        came = connection.unfinished.strip() or connection.outside
        kind = "an incomplete answer" if connection.unfinished.strip() else "bytes outside of a frame"
        for exchange in (delivery.exchange for delivery in self._deliveries):
            if came and not exchange.skipped:
                exchange.skipped = f"{kind} came: {quoted(came.decode('utf-8', 'backslashreplace'))}"

    def failure(self, address: str, error: Exception) -> DeliveryError:
        """Returns the delivery error for a fault: MaybeSent if a byte was sent, and else Rejected or Unavailable."""
        skipped = next((f"; {item.exchange.skipped}" for item in self._deliveries if item.exchange.skipped), "")
        if not self._is_sent:
            if isinstance(error, EncodeError):
                return Rejected(f"it cannot be sent: {error}")
            return Unavailable(f"{address}: {describe(error)}; nothing was sent")
        if isinstance(error, TimeoutError):
            return MaybeSent(f"{address} gave no answer in time{skipped}", code="D451")
        if isinstance(error, BrokenFrame):
            return MaybeSent(f"the answer of {address} cannot be read: {error}", evidence=error.head)
        return MaybeSent(f"{address} gave no answer: {describe(error)}{skipped}", code="D453")
