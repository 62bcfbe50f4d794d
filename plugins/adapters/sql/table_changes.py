"""Helpers with which `replace` and `lines` lock, count and delete rows, and use savepoints, in each dialect."""

from collections.abc import Awaitable, Callable, Sequence
from typing import Final

from esb_plugins.adapters.sql.database import Database, UnclearError, Values
from esb_plugins.adapters.sql.names import schema_and_name, split_name
from esb_plugins.adapters.sql.statements import PARAMETER

from esb import Rejected, Unavailable

MAX_NAMES: Final = 1000


class TransactionUndone(Rejected):
    """A refusal has undone the whole transaction, as a trigger of SQL Server does. No statement may follow."""


async def ask_about(database: Database, query: str, table: str) -> Sequence[Values]:
    """Runs one of the dialect's catalogue queries for a table, and returns its rows: none if the dialect lacks the
    query, or if the table is in another database.
    """
    if not query or not await _is_in_own_database(database, table):
        return ()
    return (await database.fetch(query, schema_and_name(table), MAX_NAMES)).values


async def require_known_table(database: Database, table: str) -> None:
    """Raises Unavailable unless esb can see the foreign keys of the table, and can undo a change of it."""
    if not database.dialect.cascades:
        raise Unavailable("replace and lines are for SQL Server, Oracle, PostgreSQL, MariaDB and SQLite")
    if not await _is_in_own_database(database, table):
        raise Unavailable(f"replace and lines cannot see the foreign keys of {table}: connect to its own database")
    if obstacles := await ask_about(database, database.dialect.obstacle, table):
        raise Unavailable(f"the table {table} {obstacles[0][0]}")


async def _is_in_own_database(database: Database, table: str) -> bool:
    query = database.dialect.is_own_database
    place = split_name(table)[:-2]
    if not query or not place:
        return True
    return len(place) == 1 and bool((await database.fetch(query, place, 1)).values)


async def lock_table(database: Database, table: str) -> None:
    """Takes the lock for writing a list to the table, and so waits for other transactions that write one."""
    if lock := database.dialect.writer_lock:
        await database.execute(lock.format(table=database.dialect.path(table)), [table] * lock.count(PARAMETER))


async def count_rows(database: Database, rows: str, values: Values = ()) -> int:
    """Counts the rows that `rows`, the SQL text after FROM, selects."""
    return int((await database.fetch(f"SELECT COUNT(*) FROM {rows}", values, 1)).values[0][0])


async def delete_rows(database: Database, rows: str, values: Values = ()) -> int:
    """Deletes the rows that `rows`, the SQL text after FROM, selects. Returns their number."""
    counted = None if database.dialect.counts_changes else await count_rows(database, rows, values)
    reported = await database.execute(f"DELETE FROM {rows}", values)
    return reported if counted is None else counted


async def create_temporary(database: Database, name: str, table: str, columns: Sequence[str]) -> str:
    """Creates an empty table with these columns of another. Returns its name, which needs no quotes. Oracle commits
    here: no change may come before, and the other table is locked again."""
    dialect = database.dialect
    name = dialect.fold(dialect.temporary_prefix + name)
    sql = dialect.create_temporary.format(name=name, table=dialect.path(table), columns=dialect.names(columns))
    await database.execute(sql, ())
    await lock_table(database, table)
    return name


async def run_if_any(database: Database, sql: str) -> None:
    """Runs a statement unless it is empty, as it is in a dialect that lacks it."""
    if sql:
        await database.execute(sql, ())


async def try_in_savepoint(
    database: Database, change: Callable[[], Awaitable[object]]
) -> Rejected | UnclearError | None:
    """Makes a change, and ends the savepoint that the caller has set. Returns the refusal of a change that was undone.
    Raises TransactionUndone, or the UnclearError, if the savepoint is gone."""
    refusal = None
    try:
        await change()
    except (Rejected, UnclearError) as error:
        refusal = error
        try:
            await database.execute(database.dialect.to_savepoint, ())
        except (Rejected, Unavailable) as cause:
            raise (TransactionUndone(str(error)) if isinstance(error, Rejected) else error) from cause
    await run_if_any(database, database.dialect.end_savepoint)
    return refusal
