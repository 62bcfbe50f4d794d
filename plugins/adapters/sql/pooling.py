"""Borrows connections from the pool that all *uses* of a database share: its sources, targets and lookups."""

import asyncio
import math
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, aclosing, asynccontextmanager
from typing import Final
from weakref import WeakKeyDictionary

from esb_plugins.adapters.sql.address import parse_address
from esb_plugins.adapters.sql.database import ConnectionLost, Database, ServerDatabase
from esb_plugins.adapters.sql.drivers.connecting import OdbcMode, connect, odbc_mode_of, statement_limit_s, warn_of_zone
from esb_plugins.adapters.sql.options import DEFAULT_CONNECTIONS, SqlSource, SqlTarget, tls_of
from esb_plugins.adapters.sql.reading.pages import QueryTimeout, in_time
from esb_plugins.adapters.sql.row_writers import Writer
from esb_plugins.adapters.sql.sharing import (
    Sharing,
    changed_tables,
    keeps_session,
    leaves_no_state,
    names_session,
    sharing_of,
)
from esb_plugins.adapters.sql.statement_columns import table_of
from esb_plugins.adapters.sql.table_changes import ask_about
from msgspec import Struct
from msgspec.structs import astuple

from esb import ClientPool, Context, Delivery, DeliveryError, Loan, PoolServer, check_egress

POOL_SIZE: Final = 20
IDLE_TIMEOUT_S: Final = 60.0
TRIGGERS_MAX_AGE_S: Final = 10.0
SMALL_POOL_SIZE: Final = 2
"""Such a pool keeps no connection for callers, and a poll may wait for one: an `enrich` of its route."""


class Session(Struct):
    """A database connection as a target uses it, with the `Writer` of its rows.

    It also has the time at which the writer was opened, and the timeout of its transaction.
    """

    database: Database
    writer: Writer
    opened_at: float
    timer: asyncio.Timeout
    has_short_lock_wait: bool = False


class Group(Struct, frozen=True, kw_only=True):
    """The key by which sources and targets with private connections may take over each other's sessions in a full pool.

    They must agree in all fields. `triggers` is None if their tables are not known. `lock` is that of the dialect,
    which in Oracle depends on the table.
    """

    triggers: frozenset[str] | None
    odbc_mode: OdbcMode | None
    lock: str


class CacheKey:
    """A token under which connections cache column types for one source or target.

    A new token makes the cache stale.
    """


class PooledConnection:
    """A pooled database connection, with the writers that targets have opened on it."""

    def __init__(self, database: Database) -> None:
        self.database = database
        self.server = database if isinstance(database, ServerDatabase) else None
        self.sessions: WeakKeyDictionary[CacheKey, Session] = WeakKeyDictionary()
        self.has_reset = self.server is not None and not self.server.is_pooled
        self._is_closed = False

    def is_alive(self) -> bool:
        return self.server is None or self.server.is_open()

    async def ping(self) -> None:
        await self.database.ping()

    async def aclose(self) -> None:
        if not self._is_closed:
            self._is_closed = True
            self.sessions.clear()
            await self.database.close()


class Connections:
    """Lends pooled database connections to one source or target. SQLite connections are never shared with others."""

    def __init__(self, options: SqlSource | SqlTarget, context: Context) -> None:
        self._options = options
        self._context = context
        self._address = parse_address(options.sql)
        self._sharing = sharing_of(options)
        self._pool = self._new_pool(self._sharing, size=None if self._sharing == "reserved" else DEFAULT_CONNECTIONS)
        has_state = keeps_session(options) or names_session(options)
        is_alone = self._sharing == "reserved" or self._address.kind == "sqlite" or has_state
        self._needs_group = not is_alone and not leaves_no_state(options)
        self._grouped_at = -math.inf
        self._triggers: frozenset[str] = frozenset()
        self._has_checked_zone = False
        self.cache_key = CacheKey()

    async def __aenter__(self) -> Connections:
        await self._pool.__aenter__()
        return self

    async def __aexit__(self, *error: object) -> None:
        await self._pool.__aexit__(*error)

    @asynccontextmanager
    async def borrow(
        self, *deliveries: Delivery, timer: asyncio.Timeout | None = None
    ) -> AsyncIterator[Loan[PooledConnection]]:
        """Lends a connection from the pool for the `async with` block.

        The block must end its transaction, or raise: an error closes the connection.
        """
        is_long = not deliveries and self._pool.server_limit() <= SMALL_POOL_SIZE
        while True:
            async with self._pool.borrow(*deliveries, is_long=is_long, timer=timer) as loan:
                if self._needs_group and abs(self._context.clock.now() - self._grouped_at) > TRIGGERS_MAX_AGE_S:
                    try:
                        await self._join_group(loan.client)
                    except ConnectionLost:
                        if loan.is_new:
                            raise
                        loan.discard(is_dead=True)
                        continue
                try:
                    yield loan
                except BaseException as error:
                    self.cache_key = CacheKey()  # the table may have changed
                    # The locks must end before a retry. After a timeout the pool closes it, so that no caller waits.
                    if not isinstance(error, asyncio.CancelledError):
                        await loan.client.aclose()
                    raise
                return

    @asynccontextmanager
    async def fresh(self, *deliveries: Delivery, timer: asyncio.Timeout | None = None) -> AsyncIterator[Database]:
        """A new connection that ends with the block, for a list, an export or a lookup. It counts against the limit."""
        async with (
            self._new_pool("reserved" if self._sharing == "reserved" else "private", size=None) as pool,
            pool.borrow(*deliveries, is_long=not deliveries, timer=timer) as loan,
            aclosing(loan.client),
        ):
            loan.discard()
            yield loan.client.database

    def turn_at(self, free: asyncio.Semaphore) -> AbstractAsyncContextManager[None]:
        """Holds a slot of `free`, the target's own limit of concurrent transactions, for the `async with` block.

        The holders of the slots may be waiting for the pool. So during a wait for a slot, too, the deliveries count as
        unsent.
        """
        if not free.locked():
            return free
        return self._pool.queue_at(free)

    async def _join_group(self, connection: PooledConnection) -> None:
        """Stops sharing connections with other sources and targets, unless a reset removes all state that this one may
        leave.

        In PostgreSQL a setting that a trigger has made reads as '' after a reset, and no longer as NULL.
        """
        database = connection.database
        triggers = frozenset() if self._address.kind == "mariadb" else await self._find_triggers(database)
        if self._sharing == "private" or not connection.has_reset or triggers != frozenset():
            odbc_mode = odbc_mode_of(self._options) if self._address.kind == "odbc" else None
            self._pool.make_private(Group(triggers=triggers, odbc_mode=odbc_mode, lock=database.dialect.lock))
        self._grouped_at = self._context.clock.now()

    async def _find_triggers(self, database: Database) -> frozenset[str] | None:
        """Returns all triggers ever seen on the tables that this source or target changes, or None if they are unknown.

        A dropped trigger still counts, because its settings are still in the sessions.
        """
        tables = changed_tables(self._options, database.dialect.fold)
        if tables is None:
            return None
        for table in tables:
            try:
                found = await in_time(ask_about(database, database.dialect.triggers, table))
            except ConnectionLost, QueryTimeout:
                raise
            except DeliveryError:  # the user may not see the catalogue
                return None
            self._triggers |= {text for (text,) in found}
        return self._triggers

    def _new_pool(self, sharing: Sharing, *, size: int | None) -> ClientPool[PooledConnection]:
        options = self._options
        return ClientPool(
            self._context,
            self._connect,
            faults=(ConnectionLost,),
            is_alive=PooledConnection.is_alive,
            size=size,
            idle_timeout=math.inf if keeps_session(options) else IDLE_TIMEOUT_S,
            server=None if self._address.kind == "sqlite" else self._server(),
            sharing=sharing,
            subject=table_of(options) if isinstance(options, SqlTarget) else options.table,
            reset=self._reset,
            ping=None if self._address.kind == "sqlite" else PooledConnection.ping,
        )

    def _server(self) -> PoolServer:
        """Describes the database server for the shared pool."""
        options = self._options
        address = self._address
        tls = (tls_of(options), self._context.folder) if options.tls else None
        return PoolServer(
            key=(astuple(address), options.password, tls, options.time_zone),
            title=f"{address.kind}://{address.user}@{address}" if address.host else str(address),
            limit=POOL_SIZE,
            address=(address.host, address.port) if address.host else address,
        )

    @asynccontextmanager
    async def _connect(self) -> AsyncIterator[PooledConnection]:
        database = await connect(self._options, self._context)
        self._has_checked_zone = True
        async with aclosing(PooledConnection(database)) as connection:
            yield connection

    async def _reset(self, connection: PooledConnection) -> None:
        """Prepares a connection that this source or target takes over: checks egress, resets the session, checks its
        zone.

        ODBC has no reset, and behind a pooler a reset would undo the settings of the pooler.
        """
        if self._address.is_remote:
            check_egress(self._address.host, self._address.port)
        if connection.server is not None:
            await connection.server.reset(self.cache_key, statement_limit_s(self._options, self._context))
        if not self._has_checked_zone:
            await warn_of_zone(connection.database, self._options, self._context)
            self._has_checked_zone = True
