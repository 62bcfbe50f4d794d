"""What esb knows about each database product behind ODBC: its dialect, its columns and its errors. Pure functions.

ODBC reports one type for columns that keep different values, such as `datetime` and `datetime2`, and one SQLSTATE for
most errors. The name of the type and the number of the error tell them apart.
"""

import re
from collections.abc import Sequence
from datetime import date, datetime, time
from decimal import Decimal
from typing import Any, Final

from esb_plugins.adapters.sql import dialects
from esb_plugins.adapters.sql.columns import Column, Kind
from esb_plugins.adapters.sql.drivers import error_states, sqlite
from esb_plugins.adapters.sql.drivers.odbc_binding import Binding
from esb_plugins.adapters.sql.moments import MICROSECOND_DIGITS
from esb_plugins.adapters.sql.statements import Dialect
from msgspec.structs import replace

POSTGRESQL: Final = "PostgreSQL"
MARIADB: Final = "MariaDB"
MYSQL: Final = "MySQL"
VIRTUOSO: Final = "OpenLink Virtuoso"
SQLITE: Final = "SQLite"
SQL_SERVER: Final = "Microsoft SQL Server"
ORACLE: Final = "Oracle"
DB2: Final = "DB2"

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
_WITHOUT_EMPTY: Final = ("uniqueidentifier", "uuid", "inet4", "inet6", "xml", "json", "enum")
"""Types that a driver reports as text, though they are for something else."""
_STEPS_S: Final = frozendict({"datetime": 1 / 300, "smalldatetime": 60.0})
_NATIVE_ERROR: Final = re.compile(r"\((-?\d+)\) \(SQL\w+\)")
_STATE_BY_NUMBER: Final = {
    SQL_SERVER: error_states.sql_server_state,
    ORACLE: error_states.oracle_state,
    MARIADB: error_states.mariadb_state,
    MYSQL: error_states.mariadb_state,
}
_MAX_VARCHAR_BYTES: Final = 8000
_CHECKED_MARIADB: Final = replace(dialects.MARIADB, obstacle=dialects.WITHOUT_TRANSACTIONS)
_DIALECTS: Final = {
    SQL_SERVER: dialects.SQL_SERVER,
    ORACLE: dialects.ORACLE,
    DB2: dialects.DB2,
    POSTGRESQL: replace(dialects.POSTGRESQL, block="{}", is_procedure=dialects.PG_PROCEDURE),
    MARIADB: replace(_CHECKED_MARIADB, block="BEGIN NOT ATOMIC {}; END", streaming_scheme="mariadb://"),
    MYSQL: replace(_CHECKED_MARIADB, outputs=None),
    # Its driver returns rows only for a statement that begins like a query.
    SQLITE: replace(
        sqlite.DIALECT,
        returning="WITH esb AS (SELECT 1) " + sqlite.DIALECT.returning,
        streaming_scheme="sqlite:",
        compares_times_as_text=True,
    ),
}
_PADDED: Final = frozendict({"char": "CAST({} AS CHAR(2000))", "nchar": "CAST({} AS NCHAR(1000))"})
"""Oracle ignores the spaces at the end of such a column only if the other side has a fixed length too."""


def dialect_of(product: str, quote: str) -> Dialect:
    """Returns the SQL dialect for a database product behind ODBC, without the shortcuts that need its native driver."""
    family = product.partition("/")[0]  # Db2 adds its platform
    dialect = _DIALECTS.get(family) or Dialect(quote, page=dialects.ALL_ROWS)
    if not dialect.block:  # the facts only serve to write many heads in a request
        dialect = replace(dialect, table_facts="")
    return replace(dialect, call="{{CALL {}({})}}", lock="", merges=False, arrays=False, limited="{query}", storage="")


def binding_of(product: str, *, is_latin: bool) -> Binding:
    """Returns what the driver of a database product needs for its parameters."""
    return Binding(
        cuts_at_nul=product in (SQLITE, POSTGRESQL),
        is_latin=is_latin,
        lacks_big_integers=product == ORACLE,
        drops_fractions=product == MARIADB,
        is_sqlite=product == SQLITE,
        declares_types=product == SQL_SERVER,
    )


def describe(product: str, described: Sequence[Any], type_name: str, encoding: str | None, digits: int) -> Column:
    """The column for an entry of `cursor.description`. `digits` is the length of a second's fraction that pyodbc sends
    to this driver."""
    name, type_, _, size, _, scale, *_ = described
    column, type_name = Column(name, _KINDS.get(type_, "any"), scale), type_name.lower().removesuffix(" identity")
    if type_name == "datetimeoffset" or (has_zone(type_name) and product != ORACLE):
        return replace(column, kind="zoned")
    if column.kind == "local":
        step_s = _STEPS_S.get(type_name) if product == SQL_SERVER else None
        most = 7 if type_name == "datetime2" else MICROSECOND_DIGITS  # only this type is known to take a text
        return replace(column, scale=min(scale or 0, digits, most), step_s=step_s)
    if column.kind == "float64":
        if product == ORACLE and not type_name.startswith("binary_"):  # a NUMBER without a precision
            return Column(name, "exact")
        return Column(name, "float32" if type_name in ("real", "binary_float") else "float64")
    if column.kind == "text":
        is_cut = "varchar" in type_name or type_name == "uniqueidentifier"
        is_unicode = type_name.startswith("n") or type_name in ("xml", "sysname", "")
        column = Column(name, "text", length=(is_cut and size) or None, encoding=None if is_unicode else encoding)
        is_padded = type_name in _PADDED and product in (SQL_SERVER, ORACLE)
        column = replace(column, lacks_empty=type_name in _WITHOUT_EMPTY, is_padded=is_padded)
        return replace(column, compared_as=_PADDED.get(type_name, "{}")) if product == ORACLE else column
    return replace(column, length=size) if type_name == "binary" else column


def with_cast(column: Column, type_name: str, database_encoding: str | None) -> Column:
    """Returns an SQL Server column with a CAST for its parameter, so that comparisons use the column's own type.

    pyodbc sends `datetime2` and `nvarchar`, to which the server would widen the column: a stored .003 becomes .0033333,
    and the index of a `varchar` is scanned.

    A cast cuts and replaces characters without an error, by the code page of the database. So a text is cast only if
    `fit` refuses all values that would change. A character has up to two bytes.
    """
    if type_name == "datetime":
        return replace(column, compared_as="CAST({} AS datetime)", has_narrow_cast=True)
    keeps_characters = column.encoding is not None and column.encoding == database_encoding
    keeps_length = column.length is not None and 2 * column.length <= _MAX_VARCHAR_BYTES
    if type_name == "varchar" and keeps_characters and keeps_length:
        return replace(column, compared_as=f"CAST({{}} AS varchar({_MAX_VARCHAR_BYTES}))", has_narrow_cast=True)
    return column


def has_zone(type_name: str) -> bool:
    """Whether the type is a time with a zone."""
    return re.search(r"with (local )?time ?zone|timestamp_?l?tz", type_name, re.IGNORECASE) is not None


def state_of(product: str, state: str, message: str) -> str:
    """Refines an SQLSTATE of pyodbc by the product's native error number in the message.

    The number beside the state of a connection may be that of a network error.
    """
    state = state if len(state) == 5 else "HY000"
    found = _NATIVE_ERROR.search(message)
    if found is None or state.startswith("08") or product not in _STATE_BY_NUMBER:
        return state
    return _STATE_BY_NUMBER[product](int(found[1]), state, message)
