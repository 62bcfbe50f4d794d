"""A connection to MariaDB, by asyncmy."""

import asyncio
import logging
import re
import ssl
from array import array
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterator, Sequence
from contextlib import AbstractContextManager, closing, contextmanager, suppress
from datetime import UTC, datetime, timedelta, timezone, tzinfo
from decimal import Decimal
from itertools import batched, chain
from types import NoneType, SimpleNamespace
from typing import Any, Final

import asyncmy
from asyncmy.constants import CLIENT, ER, FIELD_TYPE, FLAG
from asyncmy.cursors import SSCursor
from asyncmy.errors import MySQLError, NotSupportedError
from esb_plugins.adapters.sql.address import Address
from esb_plugins.adapters.sql.column_traits import with_exact_values
from esb_plugins.adapters.sql.columns import Column, Kind, without_empty
from esb_plugins.adapters.sql.database import (
    CANCEL_TIMEOUT_S,
    ConnectionLost,
    NoResult,
    Rows,
    Trait,
    Values,
    bad_value,
    error_of,
)
from esb_plugins.adapters.sql.dialects import (
    CHECKED_JSON,
    MARIADB,
    MARIADB_ARGUMENTS,
    OF_TABLE,
    STRICT_MODE,
    WITHOUT_TRANSACTIONS,
)
from esb_plugins.adapters.sql.drivers.byte_limit import limit_received
from esb_plugins.adapters.sql.drivers.error_states import mariadb_state
from esb_plugins.adapters.sql.names import schema_and_name
from esb_plugins.adapters.sql.row_bodies import clock_time
from esb_plugins.adapters.sql.statement_columns import change_of
from esb_plugins.adapters.sql.statements import MAX_PARAMETERS, PARAMETER, parameters, without_end
from msgspec.structs import replace

from esb import Context, DeliveryError, EsbError, Unavailable, keep_alive

COLUMNS: Final = f"""SELECT column_name, data_type, column_type, coalesce(numeric_scale, datetime_precision),
  character_maximum_length, column_key = 'UNI', is_nullable = 'YES', extra LIKE '%auto_increment%'
FROM information_schema.columns {OF_TABLE} ORDER BY ordinal_position"""

_WITHOUT_EMPTY: Final = ("uuid", "inet4", "inet6")
_KINDS: Final[dict[str, Kind]] = {
    **dict.fromkeys(("tinyint", "smallint", "mediumint", "int", "bigint", "decimal"), "exact"),
    **dict.fromkeys(("char", "varchar", "tinytext", "text", "mediumtext", "longtext"), "text"),
    **dict.fromkeys(_WITHOUT_EMPTY, "text"),
    **dict.fromkeys(("binary", "varbinary", "tinyblob", "blob", "mediumblob", "longblob"), "binary"),
    "float": "float32",
    "double": "float64",
    "bit": "flags",
    "enum": "enum",
    "set": "set",
    "year": "year",
    "date": "date",
    "time": "time",
    "datetime": "local",
    "timestamp": "instant",
    "json": "json",
}
_CUT_AT_THEIR_LENGTH: Final = ("varchar", "tinytext", "text", "binary")
_MEMBER: Final = re.compile(r"'((?:[^']|'')*)'")
_ESCAPE: Final = re.compile(r"''|\\.")
_ESCAPED: Final = {"''": "'", r"\n": "\n", r"\r": "\r", r"\0": "\0"}
_ZERO: Final = (
    0,
    "the column would store its next number for 0. Write null to get that number, or leave the field out",
)
_NULL: Final = (None, "the column would store the present time for null. Leave the field out to get that time")

MAX_STATEMENTS: Final = 100
MAX_JOINED_QUERIES: Final = 32
"""The server opens the table once for each query of a UNION."""
MAX_PACKET_BYTES: Final = 16 * 2**20
"""The default of the server's max_allowed_packet."""
_COM_RESET_CONNECTION: Final = 0x1F
_UNSUPPORTED_IN_BULK: Final = 1295

_SETUP: Final = (
    "SET time_zone = '+00:00'",
    STRICT_MODE,
    "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED",
)
"""Only with a fixed offset is each TIMESTAMP unambiguous. At a higher isolation level a source would also lock the
gaps between its rows, and the application could not insert."""
_TIME_LIMIT: Final = "/*M! SET max_statement_time = LEAST({0}, IF(@@max_statement_time, @@max_statement_time, {0})) */"
"""Without it a statement keeps its locks after its client has gone. MySQL takes this for a comment."""
_SESSION: Final = "SELECT id, host, @@hostname, @@port FROM information_schema.processlist WHERE id = {}"
"""After a restart, or behind a load balancer, the id alone may belong to the session of another client."""
_SERVER_OFFSET: Final = """SELECT TIMESTAMPDIFF(MINUTE, UTC_TIMESTAMP(),
  CONVERT_TZ(UTC_TIMESTAMP(), '+00:00', @@global.time_zone))"""


def _single(value: float) -> Decimal:
    """The shortest digits of a FLOAT, which the driver has widened: 0.1, not 0.10000000149."""
    texts = (f"{value:.{digits}g}" for digits in range(1, 10))
    return Decimal(next(text for text in texts if array("f", [float(text)])[0] == value))


_DATES: Final = (FIELD_TYPE.DATE, FIELD_TYPE.NEWDATE, FIELD_TYPE.DATETIME, FIELD_TYPE.TIMESTAMP)
_READERS: Final[dict[int, Callable[[Any], Any]]] = {
    FIELD_TYPE.BIT: int.from_bytes,
    FIELD_TYPE.FLOAT: _single,
    FIELD_TYPE.TIME: clock_time,
}


def rows_of(result: Any, count: int, zone: timezone) -> Rows:
    """Converts the first `count` rows of a driver's result to `Rows`. `zone` is the offset of the session."""

    def in_utc(value: Any) -> Any:
        return value.replace(tzinfo=zone).astimezone(UTC) if isinstance(value, datetime) else value

    readers = {**_READERS, FIELD_TYPE.TIMESTAMP: in_utc}
    rows = list(result.rows[:count])
    for index, field in enumerate(result.fields):
        if (read := readers.get(field.type_code)) is not None:
            rows = [(*row[:index], None if row[index] is None else read(row[index]), *row[index + 1 :]) for row in rows]
    traits = {index: trait for index, field in enumerate(result.fields) if (trait := _trait(field))}
    instants = [index for index, field in enumerate(result.fields) if field.type_code == FIELD_TYPE.TIMESTAMP]
    return Rows([field.name for field in result.fields], rows, traits, instants=instants)


def _trait(field: Any) -> Trait | None:
    if field.type_code in _DATES:
        return "required date" if field.flags & FLAG.NOT_NULL else "date"
    if field.flags & (FLAG.ENUM | FLAG.SET):
        return "numbered"
    return "single" if field.type_code == FIELD_TYPE.FLOAT else None


def describe(
    name: str,
    type_: str,
    declared: str,
    scale: int | None,
    length: int,
    is_unique: int = 0,
    takes_null: int = 1,
    counts: int = 0,
) -> Column:
    """Builds the `Column` for a row of the catalogue query `COLUMNS` or `MARIADB_ARGUMENTS`."""
    column = Column(name, _KINDS.get(type_, "any"), None if scale is None else int(scale), is_unique=bool(is_unique))
    if type_ in _CUT_AT_THEIR_LENGTH:
        return replace(column, length=length)
    if type_ in ("enum", "set"):
        return replace(column, members=[_ESCAPE.sub(_unescaped, text) for text in _MEMBER.findall(declared)])
    if type_ in _WITHOUT_EMPTY or column.kind == "any":
        return replace(column, lacks_empty=True)
    if type_ == "bit":
        return replace(column, bounds=range(2**64))
    if declared == "year(2)":
        return replace(column, bounds=range(1970, 2070))
    if type_ == "timestamp" and not takes_null:
        return replace(column, replaces=[_NULL])
    return replace(column, replaces=[_ZERO]) if counts else column


def _unescaped(escape: re.Match[str]) -> str:
    return _ESCAPED.get(escape[0], escape[0][1])


class Mariadb:
    """A connection to MariaDB or MySQL that implements `Database`.

    Every statement is prepared at the server, so that no value is escaped into its text.
    """

    dialect = MARIADB
    is_pooled = False

    def __init__(
        self,
        connection: Any,
        session: Values,
        log_in: Callable[[], Awaitable[Any]],
        log: logging.LoggerAdapter[logging.Logger],
    ) -> None:
        self._connection = connection
        self._session = session
        self._log_in = log_in
        self._log = log
        self._was_cancelled = False
        self._statements: dict[str, Any] = {}
        self._dates: dict[str, dict[str, str]] = {}
        self._max_packet = MAX_PACKET_BYTES
        self._is_autocommit = True
        self._zone = UTC
        self._now: Callable[[], float] | None = None
        self._followed: tzinfo | None = None
        self._zone_minute = -1.0
        self._collation = ""

    def is_open(self) -> bool:
        transport = self._connection._transport
        return transport is not None and not transport.is_closing()

    async def reset(self, cache_key: object, limit_s: float | None) -> None:
        """Resets the session with COM_RESET_CONNECTION, and repeats its setup, for the next user of the connection.

        No statement clears the variables of a session, and the driver has no method for the command that does.
        """
        if not self._collation:
            found = await self._run("SELECT @@collation_connection, @@init_connect", ())
            self._collation, init_connect = found.rows[0]
            if init_connect:
                raise Unavailable("only a login runs the init_connect of the server")
        with self._errors():
            await self._connection._execute_command(_COM_RESET_CONNECTION, b"")
            await self._connection.read_packet()
            await self._connection.query(f"SET NAMES utf8mb4 COLLATE {self._collation}, autocommit = 1")
            await _set_up(self._connection, limit_s)
        self._statements.clear()
        self._dates.clear()
        self._is_autocommit = True
        self._zone = UTC
        self._zone_minute = -1.0

    async def server_zone(self) -> timezone:
        """The offset that the time zone of the server has now."""
        with self._errors():
            async with self._connection.cursor() as cursor:
                await cursor.execute(_SERVER_OFFSET)
                row = await cursor.fetchone()
        return timezone(timedelta(minutes=row[0])) if row else UTC

    def follow_zone(self, now: Callable[[], float], zone: tzinfo | None = None) -> None:
        """Gives the session the offset of a zone, or else of the server, from now on. It is found anew in each minute
        that has a statement, because summer time changes it."""
        self._now = now
        self._followed = zone

    async def fetch(self, sql: str, values: Values, count: int) -> Rows:
        if dates := await self._returned_dates(sql):
            sql = without_end(sql) + "".join(f"\n, CAST({self.dialect.name(name)} AS CHAR)" for name in dates.values())
        result = await self._run(sql, values)
        if not result.description:
            raise NoResult
        found = rows_of(result, count, self._zone)
        return _with_date_texts(found, list(dates)) if dates else found

    def limit_bytes(self, size: int) -> AbstractContextManager[None]:
        return limit_received(self._connection._transport, size)

    async def pages(self, query: str, count: int) -> AsyncGenerator[Rows]:
        """Streams all rows of a query from a server-side cursor, `count` at a time.

        Only a statement that is not prepared gives its rows piece by piece. It sends a FLOAT with six digits, so that
        is asked for as a DOUBLE. The inner LIMIT keeps the order.
        """
        fields = (await self._run(f"SELECT * FROM ({query}\n) AS found LIMIT 0", ())).fields
        if "single" in map(_trait, fields):
            names = (self.dialect.name(field.name) + " + 0e0" * (_trait(field) == "single") for field in fields)
            query = f"SELECT {', '.join(names)} FROM (({query}\n) LIMIT {2**63}) AS found"
        cursor = self._connection.cursor(SSCursor)
        transport = self._connection._transport
        # A limit also hands the bytes to the driver in small pieces.
        with self.limit_bytes(2**63), self._errors():
            await cursor.execute(query)
            while True:
                rows = await cursor.fetchmany(count)
                transport.pause_reading()  # the driver would buffer all that the server sends
                yield rows_of(SimpleNamespace(fields=fields, rows=rows), count, self._zone)
                transport.resume_reading()

    async def execute(self, sql: str, values: Values) -> int:
        return int((await self._run(sql, values)).affected_rows)

    async def execute_many(self, sql: str, rows: Sequence[Values]) -> None:
        if len(rows) > 1 and _size(list(chain.from_iterable(rows))) > self._max_packet:
            for half in (rows[: len(rows) // 2], rows[len(rows) // 2 :]):
                await self.execute_many(sql, half)
        elif len(rows) == 1 or not await self._run_bulk(sql, rows):
            for row in rows:
                await self._run(sql, row)

    async def fetch_each(self, query: str, rows: Sequence[Values]) -> Sequence[Values]:
        """Runs a query for each row of parameters, joined by UNION ALL. Each result row begins with the index of its
        row.

        A list after IN would not say which value has found a row, and may scan rows that others have locked.
        """
        numbered = f"(SELECT CAST({PARAMETER} AS SIGNED), {query.removeprefix('SELECT ')})"
        indexed = [(index, *row) for index, row in enumerate(rows)]
        found: list[Values] = []
        for begin in range(0, len(rows), MAX_JOINED_QUERIES):
            part = indexed[begin : begin + MAX_JOINED_QUERIES]
            found += await self._run_joined(" UNION ALL ".join([numbered] * len(part)), part)
        return found

    async def insert_all(
        self, table: str, columns: Sequence[str], rows: Sequence[Values], returned: Sequence[str]
    ) -> Sequence[Values]:
        """Inserts rows by multi-row INSERTs, and returns their values in the columns `returned`.

        The server returns each row when it has written it. A bulk returns none, and refuses mixed types.
        """
        ending = f" RETURNING {self.dialect.names(returned)}" if returned else ""
        size = max(MAX_PARAMETERS // len(columns), 1)
        found: list[Values] = []
        for part in batched(rows, size, strict=False):
            further = f", ({parameters(len(columns))})" * (len(part) - 1)
            found += await self._run_joined(self.dialect.insert(table, columns) + further + ending, part)
        return found

    async def _run_joined(self, sql: str, rows: Sequence[Values]) -> Sequence[Values]:
        """Runs one statement with the parameters of all rows in sequence, and returns its rows, if any."""
        result = await self._run(sql, list(chain.from_iterable(rows)))
        return rows_of(result, len(result.rows), self._zone).values if result.description else ()

    async def columns(self, table: str) -> Sequence[Column]:
        schema, name = schema_and_name(table)
        self._max_packet = (await self._run("SELECT @@max_allowed_packet", ())).rows[0][0]
        if obstacles := (await self._run(WITHOUT_TRANSACTIONS, (schema, name))).rows:
            raise Unavailable(f"the table {table} {obstacles[0][0]}")
        found = (await self._run(COLUMNS, (schema, name))).rows
        if not found:
            raise Unavailable(f"the database has no table {table}, or the user may not see it")
        columns = [describe(*row) for row in found]
        if "MariaDB" not in self._connection.get_server_info() or all(row[1] != "longtext" for row in found):
            return columns
        return without_empty(columns, (await self._run(CHECKED_JSON, (schema, name))).rows)

    async def parameters(self, sql: str) -> Sequence[Column]:
        return ()

    async def arguments(self, procedure: str) -> Sequence[Column]:
        schema, name = schema_and_name(procedure)
        found = (await self._run(MARIADB_ARGUMENTS, (schema, name))).rows
        return [replace(describe(*row), output_type=output_type) for output_type, *row in found]

    async def begin(self, *, lazily: bool = False) -> None:
        with self._errors():
            if not lazily:
                await self._connection.begin()
            elif self._is_autocommit:
                await self._connection.query("SET autocommit = 0")
                self._is_autocommit = False

    async def commit(self) -> None:
        with self._errors():
            await self._connection.commit()

    async def rollback(self) -> None:
        with self._errors():
            await self._connection.rollback()

    async def ping(self) -> None:
        with self._errors():
            await self._connection.ping(reconnect=False)

    async def close(self) -> None:
        self._connection.close()
        if not self._was_cancelled or not self._session:
            return
        try:
            with self._errors():
                await asyncio.wait_for(self._kill_session(), CANCEL_TIMEOUT_S)
        except (OSError, EsbError) as error:
            self._log.warning("a cancelled statement may still run in session %s: %s", self._session[0], error)

    async def _kill_session(self) -> None:
        """Logs in again, and kills this connection's session at the server, to end a cancelled statement.

        The server runs a statement to its end even if its client has gone, and no time limit ends a procedure.
        """
        session_id = int(self._session[0])
        with closing(await self._log_in()) as other:
            if await _find_session(other, str(session_id)) == self._session:
                await other.query(f"KILL {session_id}")
            elif await _is_hidden(other, session_id):
                raise PermissionError("it has the rights of another user. Declare its procedure SQL SECURITY INVOKER")

    @contextmanager
    def _errors(self) -> Iterator[None]:
        """Turns the driver's errors in the block into delivery errors, and remembers a cancellation."""
        try:
            yield
        except asyncio.CancelledError:
            self._was_cancelled = True
            raise
        except MySQLError as error:
            raise _error_of(error) from error
        except (OSError, EOFError) as error:
            raise ConnectionLost(error) from error

    async def _returned_dates(self, sql: str) -> dict[str, str]:
        """The date columns after RETURNING, by their names in the result. The driver gives None for 1971-06-00, and
        such a statement cannot run again to ask for the text."""
        if sql not in self._dates and "RETURNING" in sql.upper():
            change = change_of(sql, "mariadb")
            if change:
                schema, table = schema_and_name(change.name)
                columns = [describe(*row) for row in (await self._run(COLUMNS, (schema, table))).rows]
                dates = [column.name.lower() for column in columns if column.kind in ("date", "local", "instant")]
                returned = {name: name for name in dates if "*" in change.returned} | change.returned
                self._dates[sql] = {shown: name for shown, name in returned.items() if name in dates}
        return self._dates.get(sql, {})

    async def _run(self, sql: str, values: Values) -> Any:
        if _size(values) > self._max_packet:  # the server would end the connection, in every attempt
            raise bad_value(f"the row is larger than the max_allowed_packet of the database, {self._max_packet} bytes")
        await self._renew_zone()
        with self._errors():
            return await (await self._prepare(sql)).execute(_parameters(values, self._zone))

    async def _renew_zone(self) -> None:
        """Sets the session to the current offset of the followed time zone. It checks at most once a minute."""
        if self._now is None:
            return
        minute = self._now() // 60
        if minute != self._zone_minute:
            offset = datetime.fromtimestamp(minute * 60, self._followed).utcoffset()  # None without a zone
            zone = await self.server_zone() if offset is None else timezone(offset)
            self._zone_minute = minute
            if zone != self._zone:
                with self._errors():
                    await self._connection.query(f"SET time_zone = '{str(zone).removeprefix('UTC') or '+00:00'}'")
                self._zone = zone

    async def _run_bulk(self, sql: str, rows: Sequence[Values]) -> bool:
        """Sends all rows at once. Returns False, and has changed nothing, if the server or the values do not allow
        that."""
        await self._renew_zone()
        if datetime in map(type, chain.from_iterable(rows)):
            rows = [_parameters(row, self._zone) for row in rows]
        sql, rows = _for_bulk(sql, rows)
        with self._errors():
            try:
                await (await self._prepare(sql)).execute_bulk(rows)
            except (ValueError, MySQLError) as error:
                is_refused_by_driver = isinstance(error, ValueError | NotSupportedError) and len(error.args) == 1
                if is_refused_by_driver or error.args[0] == _UNSUPPORTED_IN_BULK:
                    return False
                raise
        return True

    async def _prepare(self, sql: str) -> Any:
        if sql not in self._statements:
            if len(self._statements) >= MAX_STATEMENTS:
                await self._statements.pop(next(iter(self._statements))).close()
            self._statements[sql] = await self._connection.prepare(sql.replace(PARAMETER, "?"))
        return self._statements[sql]


async def connect_mariadb(
    address: Address,
    read_password: Callable[[], str | None],
    tls: ssl.SSLContext | None,
    context: Context,
    limit_s: float | None = None,
) -> Mariadb:
    """Connects to MariaDB and logs in. Raises OSError, Unavailable or Unauthorized.

    The server ends each statement after `limit_s`.
    """

    async def log_in() -> Any:
        """Opens a connection with the current password.

        It is called again to kill the session, maybe after a change.
        """
        async with context.logging_in():
            return await _log_in(address, read_password(), tls, limit_s)

    connection = await log_in()
    try:
        session = await _find_session(connection, "CONNECTION_ID()")
        return Mariadb(connection, session, log_in, context.logger("sql"))
    except BaseException:
        connection.close()
        raise


async def _find_session(connection: Any, session_id: str) -> Values:
    """Returns the id, client and server that identify a session, or () if the server does not show the session."""
    with suppress(MySQLError):
        async with connection.cursor() as cursor:
            await cursor.execute(_SESSION.format(session_id))
            return await cursor.fetchone() or ()
    return ()


async def _is_hidden(connection: Any, session_id: int) -> bool:
    """Whether the session exists with the rights of another user. The list of processes leaves it out then."""
    try:
        await connection.query(f"SHOW EXPLAIN FOR {session_id}")
    except MySQLError as error:
        return bool(error.args[0] == ER.SPECIFIC_ACCESS_DENIED_ERROR)
    return False


async def _log_in(address: Address, password: str | None, tls: ssl.SSLContext | None, limit_s: float | None) -> Any:
    driver: Any = asyncmy
    connection = driver.Connection(
        host=address.host,
        port=address.port,
        unix_socket=address.host if address.host.startswith("/") else None,
        user=address.user,
        password=(password or "").encode(),
        database=address.name,
        ssl=tls,
        autocommit=True,
        client_flag=CLIENT.FOUND_ROWS,
    )
    try:
        await connection.connect()
        await _set_up(connection, limit_s)
        keep_alive(connection._transport.get_extra_info("socket"))
    except BaseException as error:
        connection.close()
        if isinstance(error, RuntimeError):  # the driver found its socket closed already
            raise ConnectionLost("it was reset at once") from error
        if not isinstance(error, MySQLError):
            raise
        cause = error.__cause__ or error.__context__
        raise (cause if isinstance(cause, OSError) else _error_of(error)) from None
    return connection


async def _set_up(connection: Any, limit_s: float | None) -> None:
    for statement in _SETUP:
        await connection.query(statement)
    if limit_s is not None:
        await connection.query(_TIME_LIMIT.format(limit_s))


def _with_date_texts(found: Rows, dates: Sequence[str]) -> Rows:
    """Fills in the dates that the driver gave as None from their texts at the end of each row, and drops the texts.

    `dates` names these columns. An invisible column is not part of `*`.
    """
    names = found.names[: -len(dates)]
    indexes = {name.lower(): index for index, name in enumerate(names) if index in found.traits}
    texts = {indexes[name]: place for place, name in enumerate(dates, len(names)) if name in indexes}
    rows: list[Values] = [(*row[: len(names)], *(row[place] for place in texts.values())) for row in found.values]
    if texts:
        rows = [with_exact_values(row, found.traits, list(texts))[0] for row in rows]
    return Rows(names, rows, found.traits)


def _error_of(error: Any) -> DeliveryError:
    """Maps an error of asyncmy to a delivery error. One without an SQLSTATE is the driver's own: a lost connection."""
    message = str(error.args[-1])
    return error_of(mariadb_state(error.args[0], error.sqlstate or "08000", message), message)


def _for_bulk(sql: str, rows: Sequence[Values]) -> tuple[str, Sequence[Values]]:
    """Adapts a statement and its rows for a bulk execution.

    The driver needs one type for each parameter. So one that is always null becomes NULL in the statement, and whole
    numbers among decimals become decimals.
    """
    text, *followers = sql.split(PARAMETER)
    columns: list[Values] = []
    for values, follower in zip(zip(*rows, strict=True), followers, strict=False):
        types = set(map(type, values)) - {NoneType}
        text += (PARAMETER if types else " NULL ") + follower
        if types == {int, Decimal}:
            columns.append([None if value is None else Decimal(value) for value in values])
        elif types:
            columns.append(values)
    return (text, list(zip(*columns, strict=True))) if columns else (sql, rows)


def _parameters(values: Values, zone: timezone) -> Values:
    """Converts each time with an offset among the values to the clock time of the session."""
    if datetime not in map(type, values):
        return values
    return [_local(value, zone) if isinstance(value, datetime) else value for value in values]


def _local(moment: datetime, zone: timezone) -> datetime:
    try:
        return moment if moment.tzinfo is None else moment.astimezone(zone).replace(tzinfo=None)
    except OverflowError:
        raise bad_value("a time is outside of the years that the column keeps") from None


def _size(values: Values) -> int:
    """Estimates, a little too high, the bytes that the values take in a packet."""
    size = 100 * len(values)
    for value in values:
        if type(value) is str:
            size += len(value if value.isascii() else value.encode())
        elif type(value) is bytes:
            size += len(value)
    return size
