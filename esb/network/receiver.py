"""Passes the messages of one connection to the handler of a source, one after the other."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from functools import partial
from typing import NamedTuple

from esb.errors import EsbError, OverLimit, describe
from esb.network.connection import Connection
from esb.network.frames import BrokenFrame
from esb.plugin.interfaces import Accept, Context

log = logging.getLogger("esb.network")

Handler = Callable[[bytes, Connection, Accept], Awaitable[None]]
"""Accepts one message and answers it on its connection. When it raises, the connection is closed without an answer."""
Refuse = Callable[[BrokenFrame, Connection], Awaitable[None]]
"""Answers a frame that is too large."""
Serve = Callable[[Connection, Accept], Awaitable[None]]
"""Serves one connection until it ends, for a protocol that has more than frames and their answers."""


class FrameHandlers(NamedTuple):
    """`idle` is the time in seconds after which a connection without a message is closed."""

    handle: Handler
    refuse: Refuse | None
    idle: float | None


class Receiver:
    """Serves connections. A frame that was not accepted makes the source degraded, until the next one is accepted;
    `lasting_problem` returns any other problem of the source."""

    def __init__(self, context: Context, serve: Serve | FrameHandlers) -> None:
        self.lasting_problem: Callable[[], str] = str
        self._context = context
        self._serve = partial(self._serve_frames, serve) if isinstance(serve, FrameHandlers) else serve
        self._has_problem = False

    async def serve(self, connection: Connection, accept: Accept) -> None:
        """Returns when the connection has ended, and closes it."""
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
                self.report(f"{connection.peer} sent {count} bytes outside of a frame; check its framing and TLS")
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
        """Reports the lasting problem, unless a problem with a sender is shown."""
        if not self._has_problem:
            problem = self.lasting_problem()
            self._context.health("degraded" if problem else "up", problem)
