"""The interface of a connection to a database, and the meaning of its errors."""

import re
from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import AbstractContextManager
from decimal import Decimal
from typing import Any, Final, Literal, Protocol, runtime_checkable

from esb_plugins.adapters.sql.columns import Column
from esb_plugins.adapters.sql.numbers import is_number
from esb_plugins.adapters.sql.statements import Dialect
from msgspec import Struct

from esb import DeliveryError, Rejected, Unauthorized, Unavailable

CONNECT_TIMEOUT_S: Final = 10.0
CANCEL_TIMEOUT_S: Final = 1.5
"""The time for ending the statement of a cancelled call at the server."""

Values = Sequence[Any]
Trait = Literal["date", "required date", "numbered", "single", "milliseconds", "seven digits"]
"""Marks a column whose values are not read as the database stores or compares them. The driver gives None for a `date`
of MariaDB that is not in the calendar. An ENUM or SET is `numbered`, a FLOAT `single`. The others are times that ODBC
gives rounded to `milliseconds`, or without the last of `seven digits`."""

_NOT_ABOUT_THE_ROW: Final = (
    "0A",
    "25",
    "26",
    "3D",
    "3F",
    "40",
    "42",
    "53",
    "55",
    "57",
    "58",
    "72",
    "F0",
    "HY",
    "IM",
    "S1",
    "XX",
)
"""Classes of SQLSTATE for a busy or broken database, and for a missing table or another fault of the configuration."""
_ABOUT_THE_ROW: Final = ("40002", "428C9")
"""Exceptions from these classes: a deferred constraint, and a value for a generated column."""
_GENERAL: Final = ("0A000", "37000", "42000", "72000", "HY000", "HY090", "HY104", "HY105", "S1000", "XX000")
"""States that databases give to faults of a row as well as to their own."""
_OUT_OF_TIME: Final = ("57014", "HYT00", "S1T00")
LOCKED: Final = "55P03"
UNREADABLE_STRING: Final = "22S00"
"""A state of esb's own for a string that the database cannot convert, and does not quote."""
_OF_A_PARAMETER: Final = (UNREADABLE_STRING, "22021", "22025", "2201B", "2201W", "2201X")
"""Also a character that no stored text has, a wrong pattern, and a negative LIMIT or OFFSET."""
_EACH_QUOTED: Final = re.compile("[\"'«»](.*?)[\"'«»]", re.DOTALL)
_ALL_QUOTED: Final = re.compile("[\"'«»](.*)[\"'«»]", re.DOTALL)
_CONSTRAINT: Final = re.compile(
    r"CHECK constraint failed: (.{1,80})"  # SQLite, which gives the condition of one without a name
    r'|(?:new row for|duplicate key|insert or update on) [\w ".]+ violates [a-z ]+ constraint "([^"]+)"'  # PostgreSQL
    r"|CONSTRAINT `([^`]+)` failed"  # MariaDB
    r"|Check constraint '([^']+)' is violated"  # MySQL
)
"""The name in the message of a broken constraint. No value of the row comes before it."""


class UnclearError(Unavailable):
    """A database error that may be caused by a row, or by the database itself. Only other rows can show which."""

    def __init__(self, message: str) -> None:
        super().__init__("the database answered with an error")
        self.quoting(message)


class ConnectionLost(Unavailable):
    """The connection has ended. The database undoes a transaction that was not committed."""

    def __init__(self, reason: object) -> None:
        super().__init__(f"the connection to the database has ended: {reason}", code="D411")


class OutOfTime(Unavailable):
    """A time limit has ended a statement or a transaction: the `timeout` of the target, or a limit of the database."""


class Locked(Unavailable):
    """The wait for the lock of another transaction has reached its limit."""


class NoResult(Rejected):
    """A statement has given no result, not even one without rows."""

    def __init__(self) -> None:
        super().__init__("the statement or its driver gives no rows at all. End it with SELECT or RETURNING")


class TooLarge(Exception):
    """Reading a result was stopped at the limit of its size. The connection can then only be closed."""


class ParameterRefused(Rejected):
    """The database has refused a parameter without saying which: a string that it cannot read, or a negative count."""

    is_about_values = True

    def blame(self, parameters: Values) -> None:
        """Names the parameters that can have caused this error as its invalid values."""
        given = [value for value in parameters if value is not None]
        self.with_invalid_values(*(value for value in given if not (is_number(value) and Decimal(value) >= 0)))


class RowRefused(Rejected):
    """The database has refused a batch of rows, and `suspect` is the row that has probably caused it.

    Only a try of that row alone decides.
    """

    def __init__(self, refusal: Rejected, suspect: Values) -> None:
        super().__init__(str(refusal))
        self.plain = refusal
        self.suspect = suspect


class Rows(Struct, frozen=True):
    """The result of a query. `traits` are listed by the index of the column. `instants` are the columns whose times
    the session converts with one fixed offset."""

    names: Sequence[str]
    values: Sequence[Values]
    traits: Mapping[int, Trait] = {}
    instants: Sequence[int] = ()


class Database(Protocol):
    """The interface that each driver implements: one connection to a database, for one task at a time.

    A call raises Rejected when the database refuses a value, ConnectionLost, or another DeliveryError. After a
    cancelled call the connection can only be closed.
    """

    dialect: Dialect

    async def fetch(self, sql: str, values: Values, count: int, /) -> Rows:
        """The first `count` rows of a query."""
        ...

    def limit_bytes(self, size: int, /) -> AbstractContextManager[None]:
        """Limits the size of results within a `with` block.

        `fetch` stops reading, and raises TooLarge, when its rows are far over `size` bytes in JSON.
        """
        ...

    def pages(self, query: str, count: int, /) -> AsyncGenerator[Rows]:
        """All rows of a query from one snapshot, `count` at a time, and then pages without rows. Afterwards the
        connection can only be closed."""
        ...

    async def execute(self, sql: str, values: Values, /) -> int:
        """Runs a statement. Returns the number of rows that it has changed, or -1 if that is unknown."""
        ...

    async def execute_many(self, sql: str, rows: Sequence[Values], /) -> None:
        """Runs a statement that has parameters once for each row."""
        ...

    async def columns(self, table: str, /) -> Sequence[Column]:
        """The columns of a table. Raises Unavailable when there is no such table, or when it has no transactions."""
        ...

    async def parameters(self, sql: str, /) -> Sequence[Column]:
        """The types of a statement's parameters; none if the database does not report them."""
        ...

    async def arguments(self, procedure: str, /) -> Sequence[Column]:
        """The declared types of a procedure's arguments, if they are known and say more than `parameters`."""
        ...

    async def begin(self, *, lazily: bool = False) -> None:
        """Begins a transaction.

        With `lazily` the transaction may begin with the next statement, and so does every later one of this connection.
        Only that statement then notices a lock, or a connection that has ended.
        """
        ...

    async def commit(self) -> None: ...

    async def rollback(self) -> None: ...

    async def ping(self) -> None:
        """Waits for any answer of the server."""
        ...

    async def close(self) -> None:
        """Ends the connection, and with it an open transaction and the statement of a cancelled call. Never raises."""
        ...


@runtime_checkable
class ServerDatabase(Protocol):
    """A connection to a server that can be reset, and so can pass from one source or target to another.

    `is_pooled` is true behind a pooler such as PgBouncer.
    """

    is_pooled: bool

    def is_open(self) -> bool:
        """Whether the connection is still open, as far as that is known without a call to the server."""
        ...

    async def reset(self, cache_key: object, limit_s: float | None, /) -> None:
        """Gives the session the state that it had after the login, or raises.

        Both arguments belong to the next user of the connection: the key of its cached types, and its time limit for a
        statement of MariaDB.
        """
        ...


@runtime_checkable
class CopyingDatabase(Protocol):
    """A connection that has a faster way than INSERT for many rows."""

    async def can_copy(self, table: str, columns: Sequence[str], /) -> bool:
        """Whether `copy` has the effect of an INSERT for each row."""
        ...

    async def copy(self, table: str, columns: Sequence[str], rows: Sequence[Values], /) -> None: ...


@runtime_checkable
class MultiResultDatabase(Protocol):
    """A connection that can read more than the first result of a request."""

    async def fetch_ends(self, sql: str, values: Values, count: int, /) -> list[Rows]:
        """The first `count` rows of the first and of the last result. A single result is listed once."""
        ...


@runtime_checkable
class BatchingDatabase(Database, Protocol):
    """A connection that gets the results for many rows in few round trips."""

    async def fetch_each(self, query: str, rows: Sequence[Values], /) -> Sequence[Values]:
        """Runs a query for each row of parameters. Each row of the result begins with the index of its parameters."""
        ...

    async def insert_all(
        self, table: str, columns: Sequence[str], rows: Sequence[Values], returned: Sequence[str], /
    ) -> Sequence[Values]:
        """Inserts rows in their order, and gives their values in the columns `returned`, if there are any."""
        ...


def bad_value(message: str) -> Rejected:
    """Returns a Rejected error that blames the values of a row, and not the configuration."""
    refusal = Rejected(message)
    refusal.is_about_values = True
    return refusal


def with_outage_words(error: Unavailable, message: str) -> Unavailable:
    """Quotes the database's message in an error that is not about a row, so that no waiting sender gets it.

    The log and the status keep that message, because the operator needs it to end the outage.
    """
    summary = f"{error}: {message}"
    error.quoting(message)
    error.summary = summary
    return error


def error_of(state: str, message: str) -> DeliveryError:
    """Maps an SQLSTATE to a delivery error: a lost connection, a refused user, a timeout, an outage or a bad row."""
    if state.startswith(("08", "57P")):
        return with_outage_words(ConnectionLost("the driver reports an error"), message)
    if state == "42501":
        return Unauthorized(f"the database refuses the user: {message}").as_missing_right()
    if state.startswith("28"):
        return Unauthorized(f"the database refuses the user: {message}")
    if state in _OUT_OF_TIME:
        return with_outage_words(OutOfTime("the database answered"), message)
    if state == LOCKED:
        return with_outage_words(Locked("another transaction has locked the row or its table"), message)
    if state in _GENERAL:
        return UnclearError(message)
    if state.startswith(_NOT_ABOUT_THE_ROW) and state not in _ABOUT_THE_ROW:
        return with_outage_words(Unavailable("the database answered"), message)
    text = describe_refusal(message)
    if state in _OF_A_PARAMETER:
        return ParameterRefused(text).quoting(message)
    return bad_value(text).quoting(message).with_invalid_values(*_quoted_values(state, message))


def describe_refusal(message: str) -> str:
    """Says that a database refuses a row, with the name of the constraint if its message has one."""
    found = _CONSTRAINT.match(message)
    name = f" by its constraint {''.join(filter(None, found.groups()))}" if found else ""
    return f"the database refuses the row{name}"


def _quoted_values(state: str, message: str) -> list[str]:
    """Returns the values that a database quotes in an error about wrong data. A value may have quotes itself."""
    patterns = (_EACH_QUOTED, _ALL_QUOTED) if state.startswith("22") else ()
    return [value for pattern in patterns for value in pattern.findall(message)]
