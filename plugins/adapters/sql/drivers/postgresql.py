"""A connection to PostgreSQL, by asyncpg."""

import asyncio
import re
import ssl
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Sequence
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    asynccontextmanager,
    suppress,
)
from typing import Any, Final
from uuid import uuid4
from weakref import WeakKeyDictionary

import asyncpg
from esb_plugins.adapters.sql.address import Address
from esb_plugins.adapters.sql.columns import Column
from esb_plugins.adapters.sql.database import CANCEL_TIMEOUT_S, ConnectionLost, RowRefused, Rows, Values, error_of
from esb_plugins.adapters.sql.dialects import POSTGRESQL
from esb_plugins.adapters.sql.drivers.byte_limit import limit_received
from esb_plugins.adapters.sql.drivers.error_states import raised_state
from esb_plugins.adapters.sql.drivers.postgresql_types import COLUMNS, PARAMETERS, describe
from esb_plugins.adapters.sql.drivers.postgresql_values import Decoders, plain_rows
from esb_plugins.adapters.sql.literals import literal, literals
from esb_plugins.adapters.sql.names import schema_and_name
from esb_plugins.adapters.sql.statements import PARAMETER

from esb import DeliveryError, Rejected, Unavailable, keep_alive

MAX_STATEMENTS: Final = 200

ECHO_TIMEOUT_S: Final = 10.0

_SETTINGS: Final = {"application_name": "esb", "DateStyle": "ISO"}
_INTERVAL_STYLE: Final = "IntervalStyle = iso_8601"
"""A pooler refuses this setting at the login."""
CACHED_STATEMENTS: Final = 500
"""One connection serves the polls of many sources in turn, with about five statements each."""
_RESET: Final = f"""SET SESSION AUTHORIZATION DEFAULT; RESET ROLE; RESET ALL; CLOSE ALL; UNLISTEN *; DISCARD TEMP;
DISCARD SEQUENCES; SELECT pg_advisory_unlock_all(); SET {_INTERVAL_STYLE};
SELECT FROM pg_prepared_statements WHERE from_sql"""
"""DISCARD ALL would also drop the statements that the driver has prepared."""
_READERS_OF_VALUES: Final = ("tsvector_parser.c", "tsquery.c", "jsonpath_scan.l", "regproc.c")
"""Source files of the server that report a wrong value as a syntax error."""
_CAN_COPY: Final = """SELECT 1 FROM pg_class c WHERE c.oid = $1::text::regclass
AND relkind = 'r' AND NOT relhasrules AND NOT relrowsecurity
AND NOT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = c.oid AND (NOT tgisinternal OR tgconstrrelid = c.oid))
AND NOT EXISTS (SELECT FROM pg_attribute a WHERE attrelid = c.oid AND attname = ANY($2::text[])
AND (attidentity = 'a' OR (atthasdef AND to_jsonb(a) ->> 'attgenerated' <> '')))"""
"""COPY ignores rules and GENERATED ALWAYS, and refuses views and row policies. Its triggers, and a foreign key to the
table itself, see later rows."""
_COPY_LINE: Final = re.compile(r"COPY [^,]+, \D+(\d+)")
_COPY_ESCAPES: Final = str.maketrans({"\\": "\\\\", "\t": "\\t", "\n": "\\n", "\r": "\\r"})


class DriverErrors:
    """Turns the errors of the driver in a block into those of `Database`, and remembers a cancellation."""

    def __init__(self, connection: Any) -> None:
        self._connection = connection
        self.was_cancelled = False

    async def __aenter__(self) -> None:
        pass

    async def __aexit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        if error is None:
            return
        if isinstance(error, asyncio.CancelledError):
            self.was_cancelled = True
        elif isinstance(error, asyncpg.PostgresError):
            raise _error_of(error) from error
        elif isinstance(error, (OSError, asyncpg.InterfaceError, asyncpg.InternalClientError)):
            if isinstance(error, OSError) or self._connection.is_closed():
                raise ConnectionLost(error) from error
            hint = ". Cast the column to text in a view or a query" if "cannot decode type" in str(error) else ""
            raise Unavailable(f"the driver cannot run the statement: {error}{hint}") from error


class Postgresql:
    """A connection to PostgreSQL that implements `Database`.

    Every parameter is bound as a text and converted by the server, so that any type can be written exactly. Only
    the tuple of `Dialect.among` is bound as it is.

    Behind a pooler each transaction may get another session, which other clients use too. So with `is_pooled` every
    call runs in a transaction, and leaves neither a prepared statement nor a setting in the session.
    """

    dialect = POSTGRESQL

    def __init__(self, connection: Any, *, is_pooled: bool) -> None:
        self._connection = connection
        self.is_pooled = is_pooled
        self._errors = DriverErrors(connection)
        self._begin = f"BEGIN; SET LOCAL {_INTERVAL_STYLE}" if is_pooled else "BEGIN"
        self._statements: dict[str, tuple[str, Sequence[Column]]] = {}
        self._copied: tuple[str, Sequence[str]] | None = None
        self._statements_by_use: WeakKeyDictionary[object, dict[str, tuple[str, Sequence[Column]]]] = (
            WeakKeyDictionary()
        )

    def is_open(self) -> bool:
        return not self._connection.is_closed()

    async def reset(self, cache_key: object, limit_s: float | None) -> None:
        self._statements = self._statements_by_use.setdefault(cache_key, {})
        async with self._errors:
            if self._connection.is_in_transaction():
                raise Unavailable("the session has an open transaction")
            if not self.is_pooled and await self._connection.execute(_RESET) != "SELECT 0":
                raise Unavailable("the session has a statement from PREPARE")

    async def fetch(self, sql: str, values: Values, count: int) -> Rows:
        async with self._session():
            records = await self._connection.fetch(*await self._bind(sql, values))
        return Rows(list(records[0].keys()) if records else [], plain_rows(records[:count]))

    def limit_bytes(self, size: int) -> AbstractContextManager[None]:
        if self._connection.is_closed():
            raise ConnectionLost("the connection is closed")
        return limit_received(self._connection._transport, size)

    async def pages(self, query: str, count: int) -> AsyncGenerator[Rows]:
        await self.begin()
        await self.execute(f"SET LOCAL cursor_tuple_fraction = 1; DECLARE esb_rows NO SCROLL CURSOR FOR {query}", ())
        sql = f"FETCH {count} FROM esb_rows"
        async with self._errors:
            names = [column.name for column in (await self._connection.prepare(sql, name="")).get_attributes()]
        while True:
            yield Rows(names, (await self.fetch(sql, (), count)).values)

    async def execute(self, sql: str, values: Values) -> int:
        async with self._session():
            status = await self._connection.execute(*await self._bind(sql, values))
        count = status.rpartition(" ")[2]
        return int(count) if count.isdigit() else -1

    async def execute_many(self, sql: str, rows: Sequence[Values]) -> None:
        async with self._session():
            await self._connection.executemany((await self._prepare(sql))[0], _texts(rows))

    async def fetch_each(self, query: str, rows: Sequence[Values]) -> Sequence[Values]:
        sql = f"SELECT {PARAMETER}::integer, {query.removeprefix('SELECT ')}"
        return await self._fetch_many(sql, [(index, *row) for index, row in enumerate(rows)])

    async def insert_all(
        self, table: str, columns: Sequence[str], rows: Sequence[Values], returned: Sequence[str]
    ) -> Sequence[Values]:
        if returned:
            return await self._fetch_many(self.dialect.insert_returning(table, columns, returned), rows)
        await self.execute_many(self.dialect.insert(table, columns), rows)
        return ()

    async def _fetch_many(self, sql: str, rows: Sequence[Values]) -> Sequence[Values]:
        async with self._session():
            return plain_rows(await self._connection.fetchmany((await self._prepare(sql))[0], _texts(rows)))

    async def can_copy(self, table: str, columns: Sequence[str]) -> bool:
        """Whether COPY into these columns has the same effect as an INSERT for each row.

        A yes holds for the transaction: after its first write the table is locked against a change of its rules.
        """
        if (table, columns) != self._copied:
            async with self._session():
                found = await self._connection.fetch(_CAN_COPY, self.dialect.path(table), columns)
            self._copied = (table, columns) if found else None
        return self._copied is not None

    async def copy(self, table: str, columns: Sequence[str], rows: Sequence[Values]) -> None:
        schema, name = schema_and_name(table)
        lines = map("\t".join, zip(*map(_copied_texts, zip(*rows, strict=True)), strict=True))
        data = memoryview(("\n".join(lines) + "\n").encode())  # the driver takes bytes for the name of a file
        try:
            async with self._session():
                await self._connection.copy_to_table(name, schema_name=schema or None, columns=columns, source=data)
        except Rejected as refusal:
            line = _COPY_LINE.match(getattr(refusal.__cause__, "context", None) or "")
            if line is None or not 0 < int(line[1]) <= len(rows):
                raise
            raise RowRefused(refusal, rows[int(line[1]) - 1]) from refusal

    async def columns(self, table: str) -> Sequence[Column]:
        self._statements.clear()  # the types may have changed
        async with self._session():
            found = await self._connection.fetch(_numbered(COLUMNS, [""]), self.dialect.path(table))
        return [described.column for described in describe(found)]

    async def parameters(self, sql: str) -> Sequence[Column]:
        async with self._session():
            return (await self._prepare(sql))[1]

    async def arguments(self, procedure: str) -> Sequence[Column]:
        return ()

    async def begin(self, *, lazily: bool = False) -> None:
        self._copied = None
        async with self._errors:
            await self._connection.execute(self._begin)

    async def commit(self) -> None:
        await self._end("COMMIT")

    async def rollback(self) -> None:
        await self._end("ROLLBACK")

    async def _end(self, statement: str) -> None:
        """Sends COMMIT or ROLLBACK, unless no transaction is open, as after a plain query."""
        if self._connection.is_closed() or self._connection.is_in_transaction():
            async with self._errors:
                await self._connection.execute(statement)

    async def ping(self) -> None:
        async with self._errors:
            await self._connection.execute("SELECT 1")

    async def close(self) -> None:
        """Closes the connection, and first cancels the statement of a cancelled call.

        The server runs a statement to its end, with its locks, even if its client has gone. So the driver gets a
        moment to cancel the statement.
        """
        try:
            if self._errors.was_cancelled:
                with suppress(OSError, asyncpg.PostgresError, asyncpg.InterfaceError, asyncpg.InternalClientError):
                    await asyncio.wait_for(self._connection.close(), CANCEL_TIMEOUT_S)
        finally:
            self._connection.terminate()

    async def listen(self, channel: str, on_notification: Callable[[str], None], on_end: Callable[[], None]) -> None:
        """Calls `on_notification` with each payload, and `on_end` when the connection has ended."""
        self._connection.add_termination_listener(lambda connection: on_end())
        async with self._errors:
            await self._connection.add_listener(channel, lambda connection, pid, name, text: on_notification(text))

    async def gets_notifications(self, other: Postgresql) -> bool:
        """Whether a notification of another connection arrives. It does not when a pooler takes the session away after
        each transaction."""
        channel = f"esb_{uuid4().hex}"
        arrived = asyncio.Event()

        def on_notification(*_: object) -> None:
            arrived.set()

        async with self._errors:
            await self._connection.add_listener(channel, on_notification)
        if not await other.execute(f"SELECT FROM pg_listening_channels() AS name WHERE name = '{channel}'", ()):
            await other.execute(f"NOTIFY {channel}", ())
            with suppress(TimeoutError):
                await asyncio.wait_for(arrived.wait(), ECHO_TIMEOUT_S)
        has_arrived = arrived.is_set()  # the next statement may get the session again, and with it the notification
        async with self._errors:
            await self._connection.remove_listener(channel, on_notification)
        return has_arrived

    async def _bind(self, sql: str, values: Values) -> Values:
        """The statement and its parameters, as the driver takes them."""
        if len(values) == 1 and type(values[0]) is tuple:
            return _numbered(sql, [""]), values[0]
        return (await self._prepare(sql))[0], *map(literal, values)

    async def _prepare(self, sql: str) -> tuple[str, Sequence[Column]]:
        """The statement with a cast of each parameter from text, and the types that the server expects."""
        if PARAMETER not in sql:
            return sql, ()
        if sql not in self._statements:
            if len(self._statements) >= MAX_STATEMENTS:
                self._statements.clear()
            statement = await self._connection.prepare(_numbered(sql, [""] * sql.count(PARAMETER)), name="")
            ids = [kind.oid for kind in statement.get_parameters()]
            types = describe(await self._connection.fetch(_numbered(PARAMETERS, [""]), ids))
            casts = [f"::text::{described.cast}" for described in types]
            self._statements[sql] = _numbered(sql, casts), [described.column for described in types]
        return self._statements[sql]

    def _session(self) -> AbstractAsyncContextManager[None]:
        """Returns a context that translates the driver's errors.

        Behind a pooler it holds one session by a transaction.
        """
        return self._pooled_session() if self.is_pooled else self._errors

    @asynccontextmanager
    async def _pooled_session(self) -> AsyncIterator[None]:
        async with self._errors:
            if self._connection.is_in_transaction():
                yield
                return
            await self._connection.execute(self._begin)
            try:
                yield
            except asyncpg.PostgresError, asyncpg.InterfaceError:
                if not self._connection.is_closed():
                    await self._connection.execute("ROLLBACK")
                raise
            await self._connection.execute("COMMIT")


async def connect_postgresql(
    address: Address, password: str | None, tls: ssl.SSLContext | None, zone: str | None, decoders: Decoders
) -> Postgresql:
    """Connects to PostgreSQL and logs in. Raises OSError, Unavailable or Unauthorized.

    Without `zone` the session has the time zone of the server.
    """
    login = {"host": address.host, "port": address.port, "user": address.user, "database": address.name}
    login |= {"password": password or "", "ssl": tls or ("disable" if address.host.startswith("/") else "prefer")}
    login["server_settings"] = _SETTINGS if zone is None else {**_SETTINGS, "TimeZone": zone}
    try:
        return await _open(login, decoders, is_pooled=False)
    except asyncpg.PostgresError as error:
        raise _error_of(error) from error
    except (asyncpg.InterfaceError, asyncpg.InternalClientError) as error:
        raise ConnectionLost(error) from error


async def _open(login: dict[str, Any], decoders: Decoders, *, is_pooled: bool) -> Postgresql:
    """Opens and sets up an asyncpg connection, and finds out whether it goes through a pooler.

    A pooler is recognised by the id of its own that it gives in place of the server's process id. The driver takes
    the size of its cache only at the login, so the connection is then opened again.
    """
    connection = await asyncpg.connect(**login, statement_cache_size=CACHED_STATEMENTS * (not is_pooled))
    try:
        keep_alive(connection._transport.get_extra_info("socket"))
        has_other_id = f"SELECT 1 WHERE pg_backend_pid() <> {connection.get_server_pid()}"
        if is_pooled:
            await connection.execute("BEGIN")
        elif await connection.execute(has_other_id) == "SELECT 1":
            await connection.close()
            return await _open(login, decoders, is_pooled=True)
        for name, read in decoders.items():
            await connection.set_type_codec(name, schema="pg_catalog", encoder=str, decoder=read, format="binary")
        await connection.execute("COMMIT" if is_pooled else f"SET {_INTERVAL_STYLE}")
    except BaseException:
        connection.terminate()
        raise
    return Postgresql(connection, is_pooled=is_pooled)


def _texts(rows: Sequence[Values]) -> list[Values]:
    return list(zip(*map(literals, zip(*rows, strict=True)), strict=True))


def _copied_texts(values: Values) -> Sequence[str]:
    """The values of a column in the text format of COPY."""
    with suppress(TypeError):  # most columns have only strings
        if not _needs_escapes("".join(values)):
            return values
    texts: list[Any] = list(literals(values))
    if _needs_escapes("".join(filter(None, texts))):
        texts = [text and text.translate(_COPY_ESCAPES) for text in texts]
    return texts if all(texts) else ["\\N" if text is None else text for text in texts]


def _needs_escapes(text: str) -> bool:
    return any(chr(code) in text for code in _COPY_ESCAPES)


def _numbered(sql: str, casts: Sequence[str]) -> str:
    """Replaces each placeholder by `$1`, `$2` and so on, followed by its cast."""
    first, *rest = sql.split(PARAMETER)
    return first + "".join(f"${n}{cast}{text}" for n, (cast, text) in enumerate(zip(casts, rest, strict=True), 1))


def _error_of(error: Any) -> DeliveryError:
    state = error.sqlstate or "XX"
    message = error.message or str(error)
    breaks_row_policy = error.server_source_function == "ExecWithCheckOptions"
    if error.server_source_function == "exec_stmt_raise":
        state = raised_state(state)
    elif breaks_row_policy or (error.server_source_filename in _READERS_OF_VALUES and not error.position):
        state = "22000"
    elif state == "08P01" and re.search("authentication failed|no such user", message):  # so says PgBouncer
        state = "28000"
    return error_of(state, message)
