"""A connection to any database with an ODBC driver, by pyodbc. Describes the columns and the errors of a database
behind ODBC.

ODBC reports one type for columns that keep different values, such as `datetime` and `datetime2`, and one SQLSTATE for
most errors. The name of the type and the number of the error tell them apart.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Sequence
from contextlib import suppress
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from typing import Any, Final

from esb_plugins.adapters.sql import postgresql_types
from esb_plugins.adapters.sql.columns import Column, Kind
from esb_plugins.adapters.sql.database import CONNECT_TIMEOUT_S, Rows, Values, error_of
from esb_plugins.adapters.sql.literals import literal
from esb_plugins.adapters.sql.options import is_select
from esb_plugins.adapters.sql.sqlite import sqlite_columns, sqlite_error, sqlite_values
from esb_plugins.adapters.sql.statements import PARAMETER, Dialect, without_end, words_of
from esb_plugins.adapters.sql.threaded import ThreadedDatabase
from msgspec.structs import replace

from esb import DeliveryError, Rejected, Unavailable

POSTGRESQL: Final = "PostgreSQL"
SQLITE: Final = "SQLite"
SQL_SERVER: Final = "Microsoft SQL Server"
ORACLE: Final = "Oracle"
DATETIMEOFFSET: Final = -155
"""A type of SQL Server that pyodbc does not read by itself."""

_KINDS: Final[dict[type, Kind]] = {
    str: "text",
    bool: "boolean",
    int: "exact",
    Decimal: "exact",
    float: "float64",
    date: "date",
    time: "time",
    datetime: "local",
    bytes: "binary",
    bytearray: "binary",
}
_STEPS_S: Final = {"datetime": 1 / 300, "smalldatetime": 60.0}
_ORACLE_CHARSET: Final = re.compile(r"MSWIN(\d+)|ISO8859P(\d+)|US7ASCII")
_NATIVE_ERROR: Final = re.compile(r"\((-?\d+)\) \(SQL\w+\)")
_STATES: Final[dict[str, dict[str, Sequence[int]]]] = {
    SQL_SERVER: {
        "22000": (245, 248, 295, 511, 1946, 2628, 3609, 6522, 8114, 8115, 8152, 8169, 13609),
        "28000": (229, 230, 262),
        "53000": (701, 1101, 1105, 1204, 1222, 3906, 3960, 9002, 40197, 40501, 40613),
    },
    ORACLE: {
        "22000": (1, 1400, 1401, 1402, 1407, 1426, 1438, 1461, 1476, 1722, 2290, 2291, 2292, 6502, 12899, 14400),
        "28000": (1031,),
        "53000": (54, 60, 1536, 1555, 1652, 1653, 1654, 1688, 1691, 4031, 4061, 4068, 8177, 16000, 30006, 30036),
        "08000": (28, 1012, 1089, 2396, 3113, 3114, 3135),
    },
}
"""The numbers of errors about a row, about a right, about a busy or full database, and about the connection."""
_RAISED: Final = {SQL_SERVER: range(50_000, 2**31), ORACLE: range(20_000, 21_000)}
"""The numbers of RAISERROR, THROW and RAISE_APPLICATION_ERROR."""

try:
    import pyodbc
except ImportError as missing:
    raise Unavailable(f"ODBC needs the driver manager unixODBC: {missing}") from missing

pyodbc.pooling = False

_SQLITE_CODE: Final = re.compile(r"\((\d+)\) \(SQL\w+\)")
_CODE_PAGES: Final = """SELECT name, CAST(COLLATIONPROPERTY(collation_name, 'CodePage') AS int)
FROM sys.columns WHERE object_id = OBJECT_ID(?)"""
_CHARSET: Final = "SELECT value FROM nls_database_parameters WHERE parameter = 'NLS_CHARACTERSET'"
_CHECKED_CALL: Final = (
    "DECLARE @code int; EXEC @code = {} {}; IF @code <> 0 RAISERROR('the procedure has returned %d', 16, 1, @code)"
)
_PADDED: Final = {"char": "CAST({} AS CHAR(2000))", "nchar": "CAST({} AS NCHAR(1000))"}
"""Oracle ignores the spaces at the end of such a column only if the other side has a fixed length too."""
_SECONDS_LENGTH: Final = len("2026-03-01 19:30:00.")


def describe(product: str, described: Sequence[Any], type_name: str, encoding: str | None, digits: int) -> Column:
    """The column for an entry of `cursor.description`. `digits` is the length of a second's fraction that pyodbc sends
    to this driver."""
    name, type_, _, size, _, scale, *_ = described
    column, type_name = Column(name, _KINDS.get(type_, "any"), scale), type_name.lower().removesuffix(" identity")
    if type_name == "datetimeoffset" or (has_zone(type_name) and product != ORACLE):
        return replace(column, kind="zoned")
    if column.kind == "local":
        step_s = _STEPS_S.get(type_name) if product == SQL_SERVER else None
        return replace(column, scale=min(scale or 0, digits), step_s=step_s)
    if column.kind == "float64":
        if product == ORACLE and not type_name.startswith("binary_"):  # a NUMBER without a precision
            return Column(name, "exact")
        return Column(name, "float32" if type_name in ("real", "binary_float") else "float64")
    if column.kind == "text":
        is_cut = "varchar" in type_name or type_name == "uniqueidentifier"
        is_unicode = type_name.startswith("n") or type_name in ("xml", "sysname", "")
        column = Column(name, "text", length=(is_cut and size) or None, encoding=None if is_unicode else encoding)
        return replace(column, compared_as=_PADDED.get(type_name, "{}")) if product == ORACLE else column
    return replace(column, length=size) if type_name == "binary" else column


def read_datetimeoffset(data: bytes | None) -> datetime | str | None:
    """The time in UTC of an SQL_SS_TIMESTAMPOFFSET_STRUCT. One with more digits than Python keeps is a text."""
    if data is None:
        return None
    year, month, day, hour, minute, second, nanoseconds, hours, minutes = struct.unpack("<6hI2h", data)
    moment = datetime(year, month, day, hour, minute, second, tzinfo=UTC) - timedelta(hours=hours, minutes=minutes)
    if nanoseconds % 1000:
        return f"{moment.isoformat()[:19]}.{nanoseconds // 100:07}Z"
    return moment.replace(microsecond=nanoseconds // 1000)


def has_zone(type_name: str) -> bool:
    """Whether the type is a time with a zone."""
    return re.search(r"with (local )?time ?zone|timestamp_?l?tz", type_name, re.IGNORECASE) is not None


def encoding_of(charset: object) -> str | None:
    """Python's name for a code page of SQL Server or a character set of Oracle; None for Unicode and unknown ones."""
    if isinstance(charset, int):
        return f"cp{charset}" if 0 < charset < 1300 else None
    found = _ORACLE_CHARSET.search(str(charset))
    return found and (f"cp{found[1]}" if found[1] else f"iso8859-{found[2]}" if found[2] else "ascii")


def state_of(product: str, state: str, message: str) -> str:
    """The SQLSTATE that says best what an error of pyodbc means."""
    state = state if len(state) == 5 else "HY000"
    if state not in ("HY000", "S1000", "42000", "37000") or (found := _NATIVE_ERROR.search(message)) is None:
        return state
    number = int(found[1])
    if number in _RAISED.get(product, ()):
        return "45000"
    return next((known for known, numbers in _STATES.get(product, {}).items() if number in numbers), state)


class OdbcDriver:
    """Uses only SQL that all databases know, except to learn the types of columns. With `locks` a transaction is
    serializable, in place of FOR UPDATE. `product` is the name that the database gives itself."""

    error: type[Exception] = pyodbc.Error

    def __init__(self, connection_string: str, password: str | None, *, locks: bool) -> None:
        self._locks = locks
        login = "" if password is None else ";PWD={" + password.replace("}", "}}") + "}"
        self._connection_string = connection_string.rstrip("; ") + login
        self.product = ""

    def connect(self) -> tuple[Any, Dialect]:
        try:
            connection = pyodbc.connect(self._connection_string, autocommit=True, timeout=int(CONNECT_TIMEOUT_S))
        except pyodbc.Error as error:
            if error.args[0].startswith("28"):
                raise
            raise Unavailable(f"the ODBC database cannot be reached: {error.args[-1]}", code="D411") from error
        if connection.getinfo(pyodbc.SQL_TXN_CAPABLE) == 0:
            connection.close()
            raise Unavailable("the ODBC driver has no transactions")
        if self._locks:
            with suppress(pyodbc.Error):  # a driver without isolation levels locks the whole file
                connection.set_attr(pyodbc.SQL_ATTR_TXN_ISOLATION, pyodbc.SQL_TXN_SERIALIZABLE)
        self.product = connection.getinfo(pyodbc.SQL_DBMS_NAME)
        if self.product == SQL_SERVER and hasattr(connection, "add_output_converter"):
            connection.add_output_converter(DATETIMEOFFSET, read_datetimeoffset)
        is_sqlite = self.product == SQLITE
        quote = "`" if is_sqlite else connection.getinfo(pyodbc.SQL_IDENTIFIER_QUOTE_CHAR).strip()
        limits = self.product in (SQLITE, POSTGRESQL, "MySQL", "MariaDB")  # their drivers fetch all rows at once
        fold = str.lower if self.product == POSTGRESQL else str.upper if self.product == ORACLE else str
        dialect = Dialect(quote, limits=limits, call="{{CALL {}({})}}", fold=fold)
        if self.product == SQL_SERVER:
            dialect = replace(dialect, table_lock=" WITH (UPDLOCK, HOLDLOCK)", checked_call=_CHECKED_CALL)
        return connection, dialect

    def verify(self, connection: Any) -> None:
        """Does nothing: only the driver knows what the address means."""

    def begin(self, connection: Any) -> None:
        connection.autocommit = False

    def end(self, connection: Any) -> None:
        connection.autocommit = True

    def interrupt(self, connection: Any, cursor: Any) -> None:
        cursor.cancel()

    def columns(self, cursor: Any, table: str) -> Sequence[Column]:
        if self.product == SQLITE:  # its driver reports types that the file does not have
            return sqlite_columns(cursor, table)
        if self.product == POSTGRESQL:
            found = cursor.execute(postgresql_types.COLUMNS.replace(PARAMETER, "?"), [table]).fetchall()
            columns = [described.column for described in postgresql_types.describe(found)]
            # The driver would send true as 1, also to a column of text.
            return [replace(column, kind="text") if column.kind == "any" else column for column in columns]
        described = cursor.execute(f"SELECT * FROM {table} WHERE 1 = 0").description
        types, digits = _type_names(cursor, table), _fraction_digits(cursor)
        encodings = self._encodings(cursor, table, [column[0] for column in described])
        if self.product == ORACLE and any(map(has_zone, types.values())):
            cursor.execute("ALTER SESSION SET TIME_ZONE = '+00:00'")  # pyodbc sends a time without its offset
        return [
            describe(self.product, column, types.get(column[0], ""), encodings.get(column[0]), digits)
            for column in described
        ]

    def bind(self, values: Values) -> Values:
        if self.product in (SQLITE, POSTGRESQL) and any(type(value) is str and "\0" in value for value in values):
            raise Rejected("a string has a NUL character, at which the driver would cut it")
        if self.product == ORACLE:  # its driver lacks the type by which pyodbc binds more than 32 bits
            values = [Decimal(value) if type(value) is int and abs(value) >= 2**31 else value for value in values]
        return sqlite_values(values) if self.product == SQLITE else list(map(_whole, values))

    def error_of(self, error: Exception) -> DeliveryError:
        state, message = str(error.args[0]), str(error.args[-1])
        if self.product == SQLITE and (code := _SQLITE_CODE.search(message)):  # its state is HY000 for every error
            return sqlite_error(int(code[1]), message)
        return error_of(state_of(self.product, state, message), message)

    def _encodings(self, cursor: Any, table: str, names: Sequence[str]) -> dict[str, str | None]:
        """The character sets of columns. SQL Server and Oracle store `?` or a similar letter for one that they lack."""
        with suppress(pyodbc.Error):  # the user may not see the catalogue
            if self.product == SQL_SERVER:
                found = cursor.execute(_CODE_PAGES, [table]).fetchall()
                return {name: encoding_of(page) for name, page in found}
            if self.product == ORACLE:
                return dict.fromkeys(names, encoding_of(cursor.execute(_CHARSET).fetchall()[0][0]))
        return {}


class OdbcDatabase(ThreadedDatabase):
    """The driver of PostgreSQL gives a `timestamptz` in the zone of the session, and without an offset. So a query
    asks for such columns in UTC. The session keeps its zone, on which `now()` in other columns depends."""

    def __init__(self, driver: OdbcDriver) -> None:
        super().__init__(driver)
        self._odbc = driver

    async def fetch(self, sql: str, values: Values, count: int) -> Rows:
        if self._odbc.product != POSTGRESQL or not is_select(words_of(sql, "postgresql")):
            return await super().fetch(sql, values, count)
        query = f"({without_end(sql)}\n)"
        names = (await super().fetch(f"SELECT * FROM {query} AS found LIMIT 0", values, 1)).names
        numbered = [f"c{number}" for number in range(len(names))]
        found = f"found ({', '.join(numbered)})"
        tests = ", ".join(
            f"(pg_typeof(CASE WHEN true THEN {name} END) = 'timestamptz'::regtype)::int" for name in numbered
        )
        no_row = f"(SELECT) AS one LEFT JOIN (SELECT * FROM {query} AS found LIMIT 0) AS {found} ON true"
        (are_zoned,) = (await super().fetch(f"SELECT {tests} FROM {no_row}", values, 1)).values
        if not any(are_zoned):
            return await super().fetch(sql, values, count)
        columns = ", ".join(
            f"{name} AT TIME ZONE 'UTC'" if is_zoned else name
            for name, is_zoned in zip(numbered, are_zoned, strict=True)
        )
        rows = await super().fetch(f"SELECT {columns} FROM {query} AS {found}", values, count)
        return replace(rows, names=names, values=[tuple(map(_in_utc, row, are_zoned)) for row in rows.values])


async def connect_odbc(connection_string: str, password: str | None, *, locks: bool) -> ThreadedDatabase:
    """Raises Unavailable or Unauthorized."""
    return await OdbcDatabase(OdbcDriver(connection_string, password, locks=locks)).open()


def _type_names(cursor: Any, table: str) -> dict[str, str]:
    """The names of the types by column. A driver that does not find the table, as behind a synonym, gives none."""
    *path, name = [part.strip('"`') for part in table.split(".")]
    with suppress(pyodbc.Error):
        found = cursor.columns(table=name, **dict(zip(("schema", "catalog"), reversed(path), strict=False))).fetchall()
        return {row[3]: row[5] for row in found if row[2].lower() == name.lower()}  # `_` in the name is a wildcard
    return {}


def _fraction_digits(cursor: Any) -> int:
    """The digits of a second's fraction that pyodbc sends. It cuts them by the driver's first timestamp type."""
    found = cursor.getTypeInfo(pyodbc.SQL_TYPE_TIMESTAMP).fetchall()
    return max(int(found[0][2] or 0) - _SECONDS_LENGTH, 0) if found else 0


def _whole(value: Any) -> Any:
    """A text in place of a value of which pyodbc would send only a part: it drops offsets, and the fraction of a time
    of day."""
    if isinstance(value, datetime | time) and (value.tzinfo or (isinstance(value, time) and value.microsecond)):
        return str(value)
    return literal(value) if isinstance(value, list) else value


def _in_utc(value: Any, is_zoned: int) -> Any:
    return value.replace(tzinfo=UTC) if is_zoned and isinstance(value, datetime) else value
