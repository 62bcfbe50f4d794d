"""Runs the query of a SQL lookup, and saves its rows."""

from __future__ import annotations

import asyncio
import sqlite3
from collections.abc import Callable, Iterable, Sequence
from contextlib import closing
from datetime import date, datetime, time
from decimal import Decimal
from pathlib import Path
from ssl import SSLContext
from typing import Any, Final
from uuid import UUID, uuid4

from esb.config.saved_results import had_rows, has_saved, new_result, save_result
from esb.config.sections.tables.lookups import (
    SQLITE_PREFIX,
    LookupQuery,
    postgres_servers,
    read_queries,
    write_result,
)
from esb.config.tables.database_lookup import DatabaseLookup
from esb.config.tables.lost_values import UNCLEAR_OFFSET
from esb.engine.bus import Bus
from esb.errors import EsbError, Unavailable, describe
from esb.message.values.database_zones import DatabaseZones, is_ambiguous
from esb.message.vanished_rows import has_vanished
from esb.network.egress import check_egress
from esb.network.tls import Tls
from esb.plugin.extras import install_hint
from esb.redaction import shown

QUERY_TIMEOUT_S: Final = 30.0
"""The longest time of a query."""
MAX_ROWS: Final = 1_000_000
"""The rows of a lookup are all kept in memory."""
PAGE_ROWS: Final = 2000


class LookupUnavailable(EsbError):
    """The rows of a lookup could not be read from its database. The old ones stay in use."""

    code = "S690"


class RowsVanished(LookupUnavailable):
    """A query returns suspiciously few rows. They are not used until an operator accepts them."""

    code = "S691"


def read_rows(
    url: str,
    sql: str,
    password: str | None,
    folder: Path,
    zone: str | None = None,
    bus_zone: str = "UTC",
    *,
    tls: Tls | None = None,
) -> bytes:
    """Reads the rows of a lookup from SQLite, or from PostgreSQL with the extra `postgres` (`[lookup.NAME] sql`).
    Returns them as a CSV file. The same rows give the same file, in whatever order they arrive. The connection is
    read-only. `zone` is that of the database. Blocks. Raises LookupUnavailable."""
    zones = DatabaseZones.of(bus_zone, zone, has_time_texts=url.startswith(SQLITE_PREFIX))
    try:
        if url.startswith(SQLITE_PREFIX):
            columns, rows = _sqlite(folder / url.removeprefix(SQLITE_PREFIX), sql, zones)
        else:
            for server in postgres_servers(url):
                check_egress(server.host, server.port)
            columns, rows = asyncio.run(_postgres(url, sql, password, zones, tls.client(folder) if tls else None))
    except Unavailable as error:
        raise LookupUnavailable(str(error)) from error
    except ImportError as error:
        raise LookupUnavailable(f"PostgreSQL needs: {install_hint('postgres')}") from error
    except (OSError, sqlite3.Error, ValueError, TimeoutError) as error:
        raise LookupUnavailable(f"the query failed: {describe(error)}") from error
    return write_result(columns, (line.split("\0") for line in sorted(rows)))


def _add_rows(lines: list[str], columns: Sequence[str], rows: Iterable[Sequence[Any]], zones: DatabaseZones) -> None:
    """Appends rows to `lines`, each as one text with NUL between its cells, which takes a fraction of the memory."""
    for row in rows:
        if len(lines) >= MAX_ROWS:
            raise LookupUnavailable(f"the query returns more than {MAX_ROWS} rows")
        for column, value in zip(columns, row, strict=True):
            if isinstance(value, str) and "\0" in value:
                place = f"{column} of the row with {columns[0]} {shown(row[0], columns[0])}"
                raise LookupUnavailable(f"{place} has a NUL character. Correct it, or remove it in the query")
        lines.append("\0".join(map(_format_cell, zones.read([row])[0])))


def _sqlite(file: Path, sql: str, zones: DatabaseZones) -> tuple[Sequence[str], list[str]]:
    if not file.is_file():
        raise OSError(f"there is no file {file.name}")
    with closing(sqlite3.connect(f"{file.resolve().as_uri()}?mode=ro", uri=True, timeout=5.0)) as db:
        found = db.execute(sql)
        if found.description is None:
            raise ValueError("the query returns no rows. Write SELECT ...")
        columns = [column[0] for column in found.description]
        lines = list[str]()
        _add_rows(lines, columns, found, zones)
        return columns, lines


async def _postgres(
    url: str, sql: str, password: str | None, zones: DatabaseZones, tls: SSLContext | None
) -> tuple[Sequence[str], list[str]]:
    import asyncpg

    try:
        async with asyncio.timeout(QUERY_TIMEOUT_S):
            # Behind a pooler the session may have the prepared statements of other clients, under the driver's names.
            db = await asyncpg.connect(
                url, password=password, ssl=tls, timeout=10.0, command_timeout=QUERY_TIMEOUT_S, statement_cache_size=0
            )
            try:
                # In its binary form the driver makes 0.10000000149 of a real 0.1.
                await db.set_type_codec("float4", schema="pg_catalog", encoder=str, decoder=float, format="text")
                async with db.transaction(readonly=True):
                    if zones.is_named:
                        await db.execute("SELECT set_config('TimeZone', $1, true)", str(zones.database))
                    query = await db.prepare(sql, name=f"esb_{uuid4().hex}")
                    columns = [column.name for column in query.get_attributes()]
                    cursor = await query.cursor()
                    lines = list[str]()
                    while rows := await cursor.fetch(PAGE_ROWS):
                        _add_rows(lines, columns, rows, zones)
                    return columns, lines
            finally:
                await db.close(timeout=5.0)
    except (asyncpg.PostgresError, asyncpg.InterfaceError) as error:
        raise ValueError(f"{type(error).__name__}: {error}") from error


def _format_cell(value: Any) -> str:
    """A value as CSV text. Null is an empty cell."""
    match value:
        case None:
            return ""
        case bool():
            return "true" if value else "false"
        case str():
            return value
        case Decimal():
            return format(value, "f")
        case int() | float() | UUID():
            return str(value)
        case datetime() if is_ambiguous(value):
            return value.isoformat() + UNCLEAR_OFFSET
        case date() | time():
            return value.isoformat()
    raise LookupUnavailable(
        f"the query returns a {type(value).__name__}, which is neither a string nor a number. Cast it in the query"
    )


def _run_query(folder: Path, query: LookupQuery, sql: str, secret: Callable[[str], str]) -> bytes:
    options = query.options
    url = secret(options.url) if options.url.startswith("secret:") else options.url
    password = None if options.password is None else secret(options.password)
    return read_rows(url, sql, password, folder, options.time_zone, query.bus_zone, tls=options.required_tls)


def probe_database(bus: Bus, name: str) -> None:
    """Logs in to the database of a lookup. Blocks. Raises LookupUnavailable."""
    (query,) = (query for query in read_queries(bus.config.raw_values) if query.name == name)
    _run_query(bus.config.folder, query, "SELECT 1", bus.services.secret)


def fetch(
    folder: Path,
    query: LookupQuery,
    lookup: DatabaseLookup,
    secret: Callable[[str], str],
    now: float,
    *,
    is_accepted: bool = False,
) -> bool:
    """Replaces the rows of a lookup with those in its database, and returns whether they have changed. Blocks. Raises
    LookupUnavailable when there are none, or none that the lookup can use; then its rows stay as they were. Raises
    RowsVanished for too few rows, unless an operator has accepted them."""
    content = _run_query(folder, query, query.options.sql, secret)
    if has_saved(lookup, content) and not lookup.fault:
        return False
    result = new_result(lookup, content, now)
    indexed = result.index(lookup.indexer)
    if indexed.fault:
        raise LookupUnavailable(f"the rows from the database cannot be used: {indexed.fault}")
    if not is_accepted:
        _require_enough(lookup, len(indexed.cells))
    save_result(lookup.saved, result)
    return True


def _require_enough(lookup: DatabaseLookup, count: int) -> None:
    """Raises RowsVanished if `count` rows are too few to replace those of a lookup.

    A changed query may be meant to return fewer rows, so only its empty result is suspicious.
    """
    before = len(lookup.rows)
    if not has_vanished(count, before):
        return
    if before:
        raise RowsVanished(f"the query returns {count} of formerly {before} rows")
    if lookup.fault and had_rows(lookup):
        raise RowsVanished("the query returns no rows, but the lookup has had some")
