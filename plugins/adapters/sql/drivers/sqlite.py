"""A connection to an SQLite file."""

import os
import re
import sqlite3
from collections.abc import Sequence
from contextlib import suppress
from decimal import Decimal
from operator import methodcaller
from pathlib import Path
from typing import Any, Final

from esb_plugins.adapters.sql.columns import Column
from esb_plugins.adapters.sql.database import (
    ConnectionLost,
    UnclearError,
    Values,
    bad_value,
    describe_refusal,
    with_outage_words,
)
from esb_plugins.adapters.sql.drivers.threaded import ThreadedDatabase
from esb_plugins.adapters.sql.names import plain_path, split_name
from esb_plugins.adapters.sql.statements import PARAMETER, Dialect, parameters
from msgspec.structs import replace

from esb import DeliveryError, Unavailable

LOCK_TIMEOUT_S: Final = 5.0

_PRIMARY_KEY: Final = f"SELECT name, {PARAMETER} FROM pragma_table_info({PARAMETER}) WHERE pk"
_REFERENCED: Final = f"""WITH given (name, line_schema, line, head_schema, head) AS (VALUES ({parameters(5)}))
SELECT DISTINCT whole.`to` FROM given, pragma_foreign_key_list(line) AS own, pragma_foreign_key_list(line) AS whole
WHERE own.id = whole.id AND own.`table` = head COLLATE NOCASE AND own.`from` = given.name COLLATE NOCASE"""
DIALECT: Final = Dialect(
    "`",
    merges=True,
    read_only="PRAGMA query_only = ON",
    primary_key=_PRIMARY_KEY,
    referenced=_REFERENCED,
    json_columns=f"SELECT name, {PARAMETER} FROM pragma_table_info({PARAMETER}) WHERE type LIKE '%JSON%'",
    # Without the plus sign, the number 7 would differ from the 7 of a text column.
    in_json_list="{sign} (SELECT +value FROM json_each(:{field}))",
    cascades=f"""SELECT `from`, coalesce(`to`, part.name), 'main', owner.name, owner.name = `table` COLLATE NOCASE, 0,
id, {PARAMETER} FROM sqlite_master AS owner, pragma_foreign_key_list(owner.name)
LEFT JOIN pragma_table_info(`table`) AS part ON pk = seq + 1 WHERE owner.type = 'table'
AND `table` = {PARAMETER} COLLATE NOCASE AND on_delete NOT IN ('NO ACTION', 'RESTRICT')""",
    key_collations=f"""SELECT part.name, coll, {PARAMETER} FROM pragma_index_list({PARAMETER}) AS list,
pragma_index_xinfo(list.name) AS part WHERE list.`unique` AND part.`key` AND upper(coll) <> 'BINARY'""",
)
"""SQLite takes an unknown name in double quotes for a text, but not one in back quotes."""
_INTEGERS: Final = range(-(2**63), 2**63)
_UNIQUE: Final = """SELECT max(part.name)
FROM sqlite_master AS owner, pragma_index_list(owner.name) AS list, pragma_index_info(list.name) AS part
WHERE owner.type = 'table' AND owner.name = ? COLLATE NOCASE AND owner.sql NOT LIKE '%conflict%'
  AND list.`unique` AND NOT list.partial
GROUP BY list.name HAVING count(*) = 1"""
"""The columns that refuse a second equal value. With ON CONFLICT a table may replace a row instead."""
_DECLARED_TYPES: Final = {
    r"\b(?:U|TINY|SMALL|MEDIUM|BIG)?INT(?:EGER|\d+)?\b": Column("", "double", scale=0),
    "INT": Column("", "loose", lacks_empty=True),
    "CHAR|CLOB|TEXT": Column("", "text"),
    "BLOB": Column("", "binary"),
    "REAL|FLOA|DOUB": Column("", "finite"),
    r"\bNUM|\bDEC|MONEY|CURRENCY": Column("", "double"),
    r"BOOL|^BIT(?:\(1\))?$": Column("", "boolean"),
    "^$|ANY": Column("", "any"),
    "JSON": Column("", "loose json"),
    "DATE|TIMESTAMP": Column("", "loose date"),
    r"^TIME\b": Column("", "loose time"),
    "UUID|GUID|UNIQUEIDENTIFIER|BINARY|BYTEA": Column("", "loose", lacks_empty=True),
    "": Column("", "loose"),
}
"""The column for the first pattern that its declared type has. The order is that of SQLite's rules of affinity,
which also find INT in POINT. SQLite makes a number of a text that looks like one, also in a column of a type that it
does not know."""
_REFUSALS: Final = (sqlite3.SQLITE_CONSTRAINT, sqlite3.SQLITE_MISMATCH, sqlite3.SQLITE_TOOBIG)
_WRONG_VALUE: Final = re.compile("malformed JSON|integer overflow|JSON path error|bad JSON path")
_WRONG_SQL: Final = re.compile("no such |syntax error|has no column|ON CONFLICT clause|foreign key mismatch")


class SqliteDriver:
    """The blocking `Driver` for an SQLite file.

    The file must exist: a misspelt name would otherwise become an empty database.
    """

    error: type[Exception] = sqlite3.Error

    def __init__(self, file: Path, *, writes: bool, is_read_only: bool = False) -> None:
        self._file = file
        self._mode = "ro" if is_read_only else "rw"
        self._begin = "BEGIN IMMEDIATE" if writes else "BEGIN"
        self._seen: os.stat_result | None = None

    def connect(self) -> tuple[Any, Dialect]:
        if not self._file.is_file():
            raise Unavailable(f"there is no file {self._file}")
        self._seen = self._file.stat()
        address = f"{self._file.resolve().as_uri()}?mode={self._mode}"
        connection = sqlite3.connect(address, uri=True, timeout=LOCK_TIMEOUT_S, isolation_level=None)
        connection.text_factory = methodcaller("decode", "utf-8", "surrogateescape")
        connection.execute("PRAGMA foreign_keys = ON")
        return connection, DIALECT

    def verify(self, connection: Any) -> None:
        """Raises ConnectionLost if the file was replaced or removed, and drops the cache if it was changed from
        outside.

        SQLite goes on with a file that has lost its name. It also keeps its cache when a file with the same number
        of commits is copied over its own.
        """
        seen = self._seen
        now = self._stat()
        if seen is None or now is None:
            raise ConnectionLost(f"the file {self._file} was replaced or removed")
        if now.st_ctime_ns != seen.st_ctime_ns and not connection.in_transaction:
            connection.executescript("PRAGMA shrink_memory; PRAGMA writable_schema = RESET")
            self._seen = now

    def begin(self, connection: Any) -> None:
        connection.execute(self._begin)

    def rollback(self, connection: Any) -> None:
        connection.rollback()

    def end(self, connection: Any) -> None:
        self._seen = self._stat()  # the cache has the connection's own changes

    def interrupt(self, connection: Any, cursor: Any) -> None:
        connection.interrupt()

    def skip_row(self, cursor: Any) -> bool:
        return cursor.fetchone() is not None

    def columns(self, cursor: Any, table: str) -> Sequence[Column]:
        return sqlite_columns(cursor, table)

    def bind(self, values: Values) -> Values:
        return sqlite_values(values)

    def execute(self, cursor: Any, sql: str, bound: Values) -> None:
        cursor.execute(sql, bound)

    def error_of(self, error: Exception) -> DeliveryError:
        code = sqlite3.SQLITE_TOOBIG if isinstance(error, sqlite3.DataError) else getattr(error, "sqlite_errorcode", 0)
        return sqlite_error(code, str(error))

    def _stat(self) -> os.stat_result | None:
        """The state of the file; None if the name no longer belongs to the file that was opened."""
        with suppress(OSError):
            if self._seen is not None:
                now = self._file.stat()
                if os.path.samestat(self._seen, now):
                    return now
        return None


async def connect_sqlite(file: Path, *, writes: bool, is_read_only: bool) -> ThreadedDatabase:
    """Opens an existing SQLite file, or raises Unavailable. Without `writes` a transaction takes no write lock."""
    return await ThreadedDatabase(SqliteDriver(file, writes=writes, is_read_only=is_read_only)).open()


def sqlite_error(code: int, message: str) -> DeliveryError:
    """The error for a result code of SQLite."""
    code &= 0xFF
    if code in _REFUSALS or (code == sqlite3.SQLITE_ERROR and _WRONG_VALUE.search(message)):
        return bad_value(describe_refusal(message)).quoting(message)
    if code == sqlite3.SQLITE_ERROR and not _WRONG_SQL.search(message):
        return UnclearError(message)
    return with_outage_words(Unavailable("the database answered"), message)


def sqlite_columns(cursor: Any, table: str) -> Sequence[Column]:
    """The columns of a table by their declared types."""
    name = split_name(table)[-1]
    found = cursor.execute(f"PRAGMA table_info({DIALECT.name(name)})").fetchall()
    if not found:
        raise Unavailable(f"the database has no table {plain_path(table)}")
    unique = {row[0] for row in cursor.execute(_UNIQUE, [name]).fetchall()}
    return [
        replace(_of_type(declared), name=name, is_unique=name in unique, is_required=bool(not_null) and default is None)
        for _, name, declared, not_null, default, _ in found
    ]


def sqlite_values(values: Values) -> Values:
    """Converts parameters for SQLite: a Decimal, or an integer beyond 64 bits, becomes the text of its digits."""
    types = set(map(type, values))
    if types.isdisjoint((int, Decimal)) or (types == {int} and min(values) in _INTEGERS and max(values) in _INTEGERS):
        return values
    return [
        f"{Decimal(value):f}" if type(value) is Decimal or (type(value) is int and value not in _INTEGERS) else value
        for value in values
    ]


def _of_type(declared: str | None) -> Column:
    return next(column for pattern, column in _DECLARED_TYPES.items() if re.search(pattern, (declared or "").upper()))
