"""Reads the rows of a `[lookup.NAME]`, with the addresses, drivers and connections of the source `sql`.

The bus finds `LOOKUP` by `LOOKUP_READER` of `esb_plugins`. No route can name it.
"""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing, asynccontextmanager
from itertools import groupby
from typing import Final

from esb_plugins.adapters.sql import SOURCE, calls_of, probe, reach_of
from esb_plugins.adapters.sql.address import Kind, kind_of, split_password
from esb_plugins.adapters.sql.options import SqlLookup, check_database, driver_of, is_select, warnings_of
from esb_plugins.adapters.sql.statements import tokens_of, without_end, words_of
from esb_plugins.adapters.sql.zones import zones_of
from msgspec.structs import replace
lazy from esb_plugins.adapters.sql.database import Database, Rows
lazy from esb_plugins.adapters.sql.pooling import Connections
lazy from esb_plugins.adapters.sql.table_changes import run_if_any

from esb import Component, Context, OptionError, Reach, Remote, Unavailable

QUERY_TIMEOUT_S: Final = 30.0
"""The longest time in which a server must give all rows. An SQLite file has no limit."""


def check_lookup(options: SqlLookup) -> None:
    """Raises OptionError for a wrong address or login, and for SQL that could leave its read-only transaction.

    A password beside an SQLite file is ignored, because an environment may have replaced only the address.
    """
    is_file = kind_of(options.sql) == "sqlite"
    kind = check_database(replace(options, password=None) if is_file else options)
    query = str(options.query)
    # Some databases behind ODBC, such as SQL Server, have no read-only transactions.
    may_write = kind == "odbc" and not is_select(words_of(query, kind))
    if may_write or _count_statements(query, kind) != 1:
        raise OptionError("query", "a lookup takes one query that only reads", 'write sql = "SELECT ..."')


def _count_statements(sql: str, kind: Kind) -> int:
    runs = groupby(tokens_of(sql, kind), lambda token: token == ";")
    return sum(not is_separator for is_separator, _ in runs)


def _with_login(options: SqlLookup) -> SqlLookup:
    """Checks options whose address may come from a secret, and moves the password out of that address."""
    url, password = split_password(options.sql)
    tls = None if kind_of(url) == "sqlite" else options.tls
    checked = replace(options, sql=url, tls=tls, known_password=None)
    check_lookup(checked)
    return replace(checked, known_password=options.known_password or password)


@asynccontextmanager
async def open_lookup(options: SqlLookup, context: Context) -> AsyncIterator[AsyncGenerator[Rows]]:
    """Runs the query on a new connection that counts against the limit of its pool, and yields the pages of its rows.

    The transaction is never committed. Raises OptionError and DeliveryError.
    """
    options = _with_login(options)
    limit_s = None if kind_of(options.sql) == "sqlite" else QUERY_TIMEOUT_S
    try:
        async with Connections(options, context).fresh() as database, asyncio.timeout(limit_s):
            await database.begin()
            await run_if_any(database, database.dialect.read_only)
            async with aclosing(_read_pages(database, options, context)) as pages:
                yield pages
    except TimeoutError:
        raise Unavailable(f"the database did not give all rows within {QUERY_TIMEOUT_S:g}s") from None


async def _read_pages(database: Database, options: SqlLookup, context: Context) -> AsyncGenerator[Rows]:
    """Yields the rows with the offsets of their times. The last page is empty, and has the names of the columns too."""
    zones = zones_of(options, context.time_zone)
    async with aclosing(database.pages(without_end(str(options.query)), options.page)) as pages:
        async for page in pages:
            yield replace(page, values=await asyncio.to_thread(zones.read, page.values))
            if not page.values:
                return


async def _probe(options: SqlLookup, context: Context) -> str:
    return await probe(_with_login(options), context)


def _calls(options: SqlLookup, context: Context) -> list[Remote]:
    return [replace(remote, option="url") for remote in calls_of(options, context)]


def _reach(options: SqlLookup) -> Reach:
    reach = reach_of(options)
    return Reach(reads=reach.writes, programs=reach.programs)


LOOKUP: Final = Component(
    kind="source",
    name=SOURCE.name,
    about="Reads all rows of a query for a lookup",
    options=SqlLookup,
    main="sql",
    reach=_reach,
    calls=_calls,
    open=open_lookup,
    trusted=True,
    check=check_lookup,
    warnings=warnings_of,
    needs_with=driver_of,
    probe=_probe,
    example="",
)
