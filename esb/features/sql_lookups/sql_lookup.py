"""Reads the rows of a lookup from SQLite, or from PostgreSQL with the extra `postgres` (`[lookup.NAME] sql`)."""

from __future__ import annotations

import asyncio
import csv
import io
import sqlite3
from collections.abc import Iterable, Sequence
from contextlib import closing
from datetime import date, time
from decimal import Decimal
from pathlib import Path
from typing import Any, Final
from uuid import UUID, uuid4

from esb.config.sections.lookups import SQLITE_PREFIX, postgres_servers
from esb.errors import EsbError, Unavailable, describe
from esb.network.egress import check_egress
from esb.plugin.extras import install_hint
from esb.redaction import shown

QUERY_TIMEOUT_S: Final = 30.0
"""The longest time of a query."""
MAX_ROWS: Final = 1_000_000
"""The rows of a lookup are all kept in memory."""


class LookupUnavailable(EsbError):
    """The rows could not be read. The old ones stay in use."""

    code = "S690"


def read_rows(url: str, sql: str, password: str | None, folder: Path) -> bytes:
    """The result of the query as a CSV file. The same rows give the same file, in whatever order they arrive. The
    connection is read-only. Blocks. Raises LookupUnavailable."""
    try:
        if url.startswith(SQLITE_PREFIX):
            columns, rows = _sqlite(folder / url.removeprefix(SQLITE_PREFIX), sql)
        else:
            for server in postgres_servers(url):
                check_egress(server.host, server.port)
            columns, rows = asyncio.run(_postgres(url, sql, password))
    except Unavailable as error:
        raise LookupUnavailable(str(error)) from error
    except ImportError as error:
        raise LookupUnavailable(f"PostgreSQL needs: {install_hint('postgres')}") from error
    except (OSError, sqlite3.Error, ValueError, TimeoutError) as error:
        raise LookupUnavailable(f"the database returned no rows: {describe(error)}") from error
    if len(rows) > MAX_ROWS:
        raise LookupUnavailable(f"the query returns more than {MAX_ROWS} rows")
    _refuse_nul(columns, rows)
    return _write_csv(columns, rows)


def _refuse_nul(columns: Sequence[str], rows: Iterable[Sequence[Any]]) -> None:
    for row in rows:
        for column, value in zip(columns, row, strict=True):
            if isinstance(value, str) and "\0" in value:
                place = f"{column} of the row with {columns[0]} {shown(row[0], columns[0])}"
                raise LookupUnavailable(f"{place} has a NUL character: correct it, or remove it in the query")


def _sqlite(file: Path, sql: str) -> tuple[Sequence[str], list[Sequence[Any]]]:
    if not file.is_file():
        raise OSError(f"there is no file {file.name}")
    with closing(sqlite3.connect(f"{file.resolve().as_uri()}?mode=ro", uri=True, timeout=5.0)) as db:
        found = db.execute(sql)
        if found.description is None:
            raise ValueError("the query returns no rows; write SELECT ...")
        return [column[0] for column in found.description], found.fetchmany(MAX_ROWS + 1)


async def _postgres(url: str, sql: str, password: str | None) -> tuple[Sequence[str], list[Sequence[Any]]]:
    import asyncpg

    try:
        async with asyncio.timeout(QUERY_TIMEOUT_S):
            # Behind a pooler the session may have the prepared statements of other clients, under the driver's names.
            db = await asyncpg.connect(
                url, password=password, timeout=10.0, command_timeout=QUERY_TIMEOUT_S, statement_cache_size=0
            )
            try:
                # In its binary form the driver makes 0.10000000149 of a real 0.1.
                await db.set_type_codec("float4", schema="pg_catalog", encoder=str, decoder=float, format="text")
                async with db.transaction(readonly=True):
                    query = await db.prepare(sql, name=f"esb_{uuid4().hex}")
                    columns = [column.name for column in query.get_attributes()]
                    cursor = await query.cursor()
                    return columns, [tuple(row) for row in await cursor.fetch(MAX_ROWS + 1)]
            finally:
                await db.close(timeout=5.0)
    except (asyncpg.PostgresError, asyncpg.InterfaceError) as error:
        raise ValueError(f"{type(error).__name__}: {error}") from error


def _write_csv(columns: Sequence[str], rows: Iterable[Sequence[Any]]) -> bytes:
    """Quotes every cell, because a text may contain a line break."""
    text = io.StringIO()
    writer = csv.writer(text, quoting=csv.QUOTE_ALL, lineterminator="\n")
    writer.writerow(columns)
    writer.writerows(sorted([_format_cell(value) for value in row] for row in rows))
    return text.getvalue().encode()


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
        case date() | time():
            return value.isoformat()
    raise LookupUnavailable(
        f"the query returns a {type(value).__name__}, which is neither a text nor a number: cast it"
    )
