"""Sources of framed protocols: one that listens on a port, and one that dials its peer in order to receive."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from esb.errors import DeliveryError, EsbError, OptionError, OverLimit, cause_code, describe
from esb.network.addresses import split_address
from esb.network.connection import Connection
from esb.network.dialing import connect
from esb.network.frames import BrokenFrame, Frames
from esb.network.options import PortOptions
from esb.network.tls import Tls
from esb.plugin.context import Context
from esb.plugin.sources import Accept, Source

log = logging.getLogger("esb.network")

Handler = Callable[[bytes, Connection, Accept], Awaitable[None]]
"""Accepts one message and answers it on its connection. When it raises, the connection is closed without an answer."""
Refuse = Callable[[BrokenFrame, Connection], Awaitable[None]]
"""Answers a frame that is too large."""
Serve = Callable[[Connection, Accept], Awaitable[None]]
"""Serves one connection until it ends, for a protocol that has more than frames and their answers."""

GRACE_S: Final = 2.0
"""Time in which messages that have arrived are accepted and answered, when the source ends."""
MIN_REDIAL_S = 0.2
MAX_REDIAL_S = 10.0
CERTIFICATE_CHECK_S: Final = 3600.0


class FrameHandlers(NamedTuple):
    """The callbacks of a framed source: `handle` takes each message, and `refuse` answers a frame that is too large.

    `idle` is the time in seconds after which a connection without a message is closed.
    """

    handle: Handler
    refuse: Refuse | None
    idle: float | None


class Receiver:
    """Passes the messages of one connection to the handler of a source, one after the other. A frame that was not
    accepted makes the source degraded, until the next one is accepted; `lasting_problem` returns any other problem of
    the source."""

    def __init__(self, context: Context, serve: Serve | FrameHandlers) -> None:
        self.lasting_problem: Callable[[], str] = str
        self._context = context
        self._serve = partial(self._serve_frames, serve) if isinstance(serve, FrameHandlers) else serve
        self._has_problem = False

    async def serve(self, connection: Connection, accept: Accept) -> None:
        """Serves one connection until it ends, reports any error, and closes it."""
        self._context.count_connections(1)
        try:
            await self._serve(connection, accept)
        except OSError as error:
            log.info(
                "%s: %s got no answer: %s",
                self._context.name,
                connection.peer,
                describe(error),
                extra={"component": self._context.name},
            )
        except OverLimit:
            pass  # the limit has logged it, and only this sender must wait
        except Exception as error:  # the sender gets no answer, and repeats its message
            self.report(f"a message of {connection.peer} was not accepted: {describe(error)}")
            if not isinstance(error, EsbError):
                log.error(
                    "%s: error in its code", self._context.name, exc_info=error, extra={"component": self._context.name}
                )
        except asyncio.CancelledError:
            connection.abort()
            raise
        finally:
            self._context.count_connections(-1)
        await connection.aclose()

    async def _serve_frames(self, handlers: FrameHandlers, connection: Connection, accept: Accept) -> None:
        while await self._serve_next(handlers, connection, accept):
            pass

    async def _serve_next(self, handlers: FrameHandlers, connection: Connection, accept: Accept) -> bool:
        """Serves one frame. Returns whether another may follow."""
        await connection.flush()  # answers must not pile up for a peer that does not read them
        try:
            message = await connection.receive(handlers.idle)
        except BrokenFrame as error:
            self.report(f"{error.code} from {connection.peer}: {error}")
            if error.awaits_answer and handlers.refuse is not None:
                await handlers.refuse(error, connection)
            return not error.is_fatal
        except OSError:
            if count := connection.take_skipped():
                self.report(f"{connection.peer} sent {count} bytes outside of a frame. Check its framing and TLS")
            return False
        if count := connection.take_skipped():
            log.warning(
                "%s: %d bytes of %s outside of a frame are skipped",
                self._context.name,
                count,
                connection.peer,
                extra={"component": self._context.name},
            )
        await handlers.handle(message, connection, accept)
        if self._has_problem:
            self._has_problem = False
            self.update_health()
        return True

    def report(self, problem: str) -> None:
        """Reports a problem with one sender."""
        self._has_problem = True
        self._context.health("degraded", problem)

    def update_health(self) -> None:
        """Sets the source's health by `lasting_problem`, such as an expiring certificate, unless a problem with a
        sender is shown.
        """
        if not self._has_problem:
            problem = self.lasting_problem()
            self._context.health("degraded" if problem else "up", problem)


def serve_frames(
    options: PortOptions, frames: Frames, context: Context, handle: Handler, refuse: Refuse | None = None
) -> Source:
    """A source that calls `handle(message, connection, accept)` for each frame: in order within a connection, and for
    all connections at once. `refuse(error, connection)` answers a frame that is too large. The limits of `options`
    replace the limits of `frames`."""
    options = _with_listener(options, context)
    frames = replace(
        frames, limit=int(options.max_body), limit_option="max_body", patience=float(options.frame_timeout)
    )
    return _serve(options, frames, Receiver(context, FrameHandlers(handle, refuse, options.idle_timeout)), context)


def serve_connections(options: PortOptions, context: Context, serve: Serve) -> Source:
    """A source that calls `serve(connection, accept)` once for each connection, which it reads with `receive_bytes`.
    `serve` applies the limits of messages itself."""
    return _serve(_with_listener(options, context), Frames(), Receiver(context, serve), context)


def _serve(options: PortOptions, frames: Frames, receiver: Receiver, context: Context) -> Source:
    if options.dial:
        dial = partial(connect, options.address, frames, tls=options.tls, folder=context.folder)
        return DialingSource(dial, receiver, context)
    return ListeningSource(options, frames, receiver, context)


def dial_frames(
    dial: Callable[[], Awaitable[Connection]],
    context: Context,
    handle: Handler,
    idle: float | None = None,
    refuse: Refuse | None = None,
) -> Source:
    """A source that receives on the connection that `dial` returns, such as a serial line or one with a login. It dials
    again when the connection ends, or after `idle` seconds without a message."""
    return DialingSource(dial, Receiver(context, FrameHandlers(handle, refuse, idle)), context)


def dial_connections(dial: Callable[[], Awaitable[Connection]], context: Context, serve: Serve) -> Source:
    """Like `serve_connections`, for the connection that `dial` returns. It dials again when the connection ends."""
    return DialingSource(dial, Receiver(context, serve), context)


def _with_listener(options: PortOptions, context: Context) -> PortOptions:
    """The options with the values of the `[listener.NAME]` that they refer to."""
    if options.listener is None:
        return options
    found = context.listener(options.listener)
    if found.bind.startswith("unix:"):
        raise OptionError("address", f'listener "{options.listener}" is not a TCP port', 'write bind = "HOST:PORT"')
    return replace(
        options,
        address=found.bind,
        tls=None if found.tls is None else Tls(cert=found.tls.cert, key=found.tls.key, client_ca=found.tls.client_ca),
        max_connections=found.max_connections,
        max_body=found.max_body,
        frame_timeout=found.body_timeout,
        idle_timeout=found.idle_timeout,
    )


class ListeningSource:
    """A source that listens on a TCP port, and serves each connection in a task. `port` is 0 until it is bound."""

    def __init__(self, options: PortOptions, frames: Frames, receiver: Receiver, context: Context) -> None:
        self.port = 0
        self._options = options
        self._frames = frames
        self._receiver = receiver
        self._context = context
        self._tasks: dict[Connection, asyncio.Task[None]] = {}

    async def run(self, accept: Accept) -> None:
        """Listens until it is cancelled, and then lets the messages that have arrived be answered.

        Raises OSError when the port or the certificate cannot be used.
        """
        server = await self._listen(accept)
        try:
            self.port = server.sockets[0].getsockname()[1]
            while True:
                self._receiver.update_health()
                await asyncio.sleep(CERTIFICATE_CHECK_S)
        finally:
            self.port = 0
            server.close()
            await _end_gracefully(list(self._tasks), list(self._tasks.values()))

    async def _listen(self, accept: Accept) -> asyncio.Server:
        host, port = split_address(self._options.address, "address")
        settings: dict[str, Any] = {"backlog": 512, "reuse_port": self._context.shares_ports or None}
        if self._options.tls is not None:
            tls = self._options.tls.server(self._context.folder, self._context.clock)
            self._receiver.lasting_problem = tls.warning
            settings |= {"ssl": tls.context(), "ssl_handshake_timeout": float(self._options.frame_timeout)}
        return await asyncio.get_running_loop().create_server(
            lambda: Connection(self._frames, on_open=partial(self._admit, accept)), host or None, port, **settings
        )

    def _admit(self, accept: Accept, connection: Connection) -> None:
        """Begins to serve a new connection, or cuts it off if `allow` or `max_connections` refuses it."""
        if not self.port:
            connection.abort()
        elif refusal := self._options.refusal((connection.detail("peername") or ("::",))[0], len(self._tasks)):
            self._receiver.report(refusal)
            connection.abort()
        else:
            task = asyncio.create_task(self._receiver.serve(connection, accept), name=f"peer {connection.peer}")
            self._tasks[connection] = task
            task.add_done_callback(lambda _: self._tasks.pop(connection))


@dataclass(eq=False, repr=False)
class DialingSource:
    """A source that connects to its peer to receive messages, and reconnects when the connection ends."""

    _dial: Callable[[], Awaitable[Connection]]
    _receiver: Receiver
    _context: Context

    async def run(self, accept: Accept) -> None:
        delay = MIN_REDIAL_S
        while True:
            try:
                connection = await self._dial()
            except (DeliveryError, OSError) as error:
                self._context.health("down", describe(error), code=cause_code(error))
                delay = min(2 * delay, MAX_REDIAL_S)
            else:
                self._context.health("up")
                delay = MIN_REDIAL_S
                serving = asyncio.create_task(self._receiver.serve(connection, accept), name=f"peer {connection.peer}")
                try:
                    await asyncio.wait([serving])
                finally:
                    await _end_gracefully([connection], [serving])
            await asyncio.sleep(delay)


async def _end_gracefully(connections: Collection[Connection], tasks: Collection[asyncio.Task[None]]) -> None:
    """Lets the tasks answer the messages that have arrived, then ends them and their connections."""
    for connection in connections:
        connection.stop_reading()
    try:
        if tasks:
            await asyncio.wait(tasks, timeout=GRACE_S)
    finally:
        for task in tasks:
            task.cancel()
        for connection in connections:
            connection.abort()
        await asyncio.gather(*tasks, return_exceptions=True)
