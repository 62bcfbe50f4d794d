"""The source `sql`: reads rows at an interval and on notifications. It holds a connection between reads only with
`listen`.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext
from typing import Final, Protocol
from uuid import uuid4

from esb_plugins.adapters.sql.database import Database
from esb_plugins.adapters.sql.options import SqlSource
from esb_plugins.adapters.sql.pooling import Connections
from esb_plugins.adapters.sql.reading.growing_column import GrowingColumn
from esb_plugins.adapters.sql.reading.marked_rows import MarkedRows, hand_over
from esb_plugins.adapters.sql.reading.pages import QUERY_TIMEOUT_S, in_time
from esb_plugins.adapters.sql.reading.position import read_position
from msgspec.structs import replace
lazy from esb_plugins.adapters.sql.drivers.postgresql import Postgresql

from esb import (
    Accept,
    Busy,
    Context,
    DeliveryError,
    EsbError,
    Incoming,
    OverLimit,
    StoreError,
    Unauthorized,
    Unavailable,
)

MAX_WAITING: Final = 10_000
"""Notifications that wait for the bus. Each has less than 8 kB."""

DEFAULT_EVERY_S: Final = 10.0
RETRY_DELAY_S: Final = 1.0
"""Wait before rows that the bus has refused for now are read again."""
MAX_RECONNECT_DELAY_S: Final = 30.0
REFUSED_LOGIN_DELAY_S: Final = 60.0
"""Wait after a refused login, so that the account is not locked."""


class Notifications:
    """Buffers the NOTIFY payloads of a PostgreSQL channel, and submits each as a message.

    PostgreSQL does not keep a notification, and cannot be asked to wait. So each possible loss is reported.
    """

    def __init__(self, context: Context, channel: str) -> None:
        self._context = context
        self._about = {"channel": channel}
        self._waiting: list[Incoming] = []
        self._lost = 0
        self._is_listening = False

    def add(self, payload: str) -> None:
        if len(self._waiting) < MAX_WAITING:
            self._waiting.append(
                Incoming(body=payload.encode(), about=self._about, source_id=uuid4().hex, can_reject=False)
            )
        else:
            self._lost += 1

    def disconnected(self) -> None:
        """Logs once for each lost connection that notifications are lost until there is a new one."""
        if self._is_listening:
            self._is_listening = False
            self._context.logger("sql").warning(
                "%s: the connection has ended; notifications are lost until there is a new one",
                self._context.name,
            )

    async def read(self, database: Database, accept: Accept, *, is_poll: bool) -> str:
        """Submits the buffered notifications, and returns a text about lost ones, or "".

        At a poll, or without any notification, it tests the connection.
        """
        self._is_listening = True
        if waiting := list(self._waiting):
            await hand_over(accept, waiting)
            del self._waiting[: len(waiting)]
        if is_poll or not waiting:
            await in_time(database.execute("SELECT 1", ()))
        return f"{self._lost} notifications were lost while {MAX_WAITING} others waited" if self._lost else ""


class Reader(Protocol):
    """A way to find and submit new messages: by a growing column, by marking rows, or from notifications."""

    async def read(self, database: Database, accept: Accept, *, is_poll: bool) -> str:
        """Submits the new rows. `is_poll` is false after a notification. Returns the description of rows that need
        attention, or ""."""
        ...


class RowSource:
    """The source that runs one `Reader` at each poll and notification, and reconnects after a failure.

    The interrupted rows are then read again, and recognised by their source message ids.
    """

    def __init__(self, options: SqlSource, context: Context) -> None:
        self._options = options
        self._context = context
        self._every = context.every or DEFAULT_EVERY_S
        self.connections = Connections(options, replace(context, every=self._every))  # the pool knows a poll by it
        self._notified = asyncio.Event()
        self._has_warned_of_pooler = False
        self._notifications = Notifications(context, options.listen or "")

    async def run(self, accept: Accept) -> None:
        reader = await self._open_reader()
        while True:
            try:
                await self._connect_and_read(reader, accept)
            except DeliveryError as error:
                self._context.health("down", f"{error.code} {error}", code=error.code)
                self._notifications.disconnected()
                is_refused = isinstance(error, Unauthorized)
                delay = REFUSED_LOGIN_DELAY_S if is_refused else min(self._every, MAX_RECONNECT_DELAY_S)
            await self._context.clock.sleep(delay)

    async def _connect_and_read(self, reader: Reader, accept: Accept) -> None:
        while self._options.listen is not None:
            await self._listen(reader, accept)
        async with self._borrow() as database:
            await self._prepare(database)
        await self._read_until(lambda: False, reader, self._borrow, accept)

    async def _listen(self, reader: Reader, accept: Accept) -> None:
        """Holds one connection, listens on it, and reads at each notification and poll until the connection is too old.

        A source without a table or query keeps its connection, because it would lose notifications.
        """
        has_rows = reader is not self._notifications
        async with self.connections.borrow() as loan:
            database = loan.client.database
            await self._prepare(database)
            await self._read_until(
                lambda: has_rows and loan.is_too_old(), reader, lambda: nullcontext(database), accept
            )

    @asynccontextmanager
    async def _borrow(self) -> AsyncIterator[Database]:
        async with self.connections.borrow() as loan:
            yield loan.client.database

    async def _open_reader(self) -> Reader:
        options = self._options
        context = self._context
        if options.growing is None:
            return MarkedRows(options, context, await context.checkpoint()) if options.table else self._notifications
        try:
            position = read_position(options, await context.checkpoint(), await context.checkpoint("reset"))
        except ValueError as error:
            raise EsbError(str(error)) from error
        return GrowingColumn(options, context, position)

    async def _prepare(self, database: Database) -> None:
        """Checks that a table whose rows are marked or deleted has transactions, and starts LISTEN if it is
        configured.
        """
        if self._options.table is not None and self._options.growing is None:
            await in_time(database.columns(self._options.table))  # refuses a table without transactions
        if self._options.listen is not None:
            assert isinstance(database, Postgresql)
            if database.is_pooled:
                async with self.connections.fresh() as other:
                    assert isinstance(other, Postgresql)
                    if not await in_time(database.gets_notifications(other)):
                        self._do_without_notifications()
                        return
            await in_time(database.listen(self._options.listen, self._on_notification, self._notified.set))

    def _do_without_notifications(self) -> None:
        """Falls back to polls behind a pooler that drops notifications.

        Raises Unavailable if there is nothing to poll.
        """
        problem = "the pooler passes no notification on. Connect to the server itself, or in session mode"
        if self._options.table is None and self._options.query is None:
            raise Unavailable(problem)
        if not self._has_warned_of_pooler:
            self._has_warned_of_pooler = True
            self._context.logger("sql").warning(
                "%s: %s. Until then, rows are read by polls only", self._context.name, problem
            )

    def _on_notification(self, payload: str) -> None:
        if self._options.table is None and self._options.query is None:
            self._notifications.add(payload)
        self._notified.set()

    async def _read_until(
        self,
        is_over: Callable[[], bool],
        reader: Reader,
        borrow: Callable[[], AbstractAsyncContextManager[Database]],
        accept: Accept,
    ) -> None:
        """Reads at each poll and each notification, until `is_over` returns true."""
        clock = self._context.clock
        next_poll = 0.0
        while not is_over():
            self._notified.clear()
            is_poll = not 0 < next_poll - clock.now() <= self._every
            async with borrow() as database:
                is_complete = await self._read(reader, database, accept, is_poll=is_poll)
            if not is_complete:
                await clock.sleep(RETRY_DELAY_S)
                continue
            next_poll = clock.now() + self._every if is_poll else next_poll
            if not await self._is_notified_within(next_poll - clock.now()):
                next_poll = 0.0

    async def _read(self, reader: Reader, database: Database, accept: Accept, *, is_poll: bool) -> bool:
        """Runs the reader once, and reports the health of the source. Returns whether the bus has taken all rows."""
        try:
            with self._context.waiting(QUERY_TIMEOUT_S):  # a slow query is no poll that hangs
                problem = await reader.read(database, accept, is_poll=is_poll)
        except (Busy, StoreError) as error:
            if not isinstance(error, OverLimit):
                self._context.health("degraded", f"{error.code} {error}", code=error.code)
            return False
        is_doubt = isinstance(reader, GrowingColumn) and reader.is_doubtful
        self._context.health("degraded" if problem else "up", problem, code="D544" if is_doubt else "")
        return True

    async def _is_notified_within(self, seconds: float) -> bool:
        waits = [asyncio.ensure_future(wait) for wait in (self._context.clock.sleep(seconds), self._notified.wait())]
        try:
            await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for wait in waits:
                wait.cancel()
        return self._notified.is_set()
