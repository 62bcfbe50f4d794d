"""Reads the rows of SQL lookups on their schedule. The rows are saved in a file beside the configuration: they belong
to its hash, and stay in use while the database is down."""

from __future__ import annotations

import asyncio
import csv
import io
import math
import os
import sqlite3
from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager, closing, nullcontext, suppress
from datetime import date, time
from decimal import Decimal
from pathlib import Path
from ssl import SSLContext
from typing import Any, Final
from urllib.parse import unquote, urlsplit
from uuid import UUID, uuid4

from msgspec.structs import replace

from esb.admin.api.members import ask_supervisor
from esb.admin.changes.applying import PlanOutdated, apply_lookup_rows
from esb.admin.endpoints import find_endpoint
from esb.config.locations import rejection_reason
from esb.config.model import Config
from esb.config.sections.tables.lookups import (
    POSTGRES_PREFIXES,
    SQLITE_PREFIX,
    LookupQuery,
    first_fault,
    postgres_servers,
    read_queries,
)
from esb.engine.bus import Bus
from esb.errors import Busy, EsbError, Unavailable, cause_code, describe
from esb.features.sql_lookups.lookup_logins import LookupLogins
from esb.message.guesses import Guess, noting_guesses
from esb.message.values.database_zones import DatabaseZones
from esb.network.client_pool import ClientPool
from esb.network.egress import check_egress
from esb.network.server_pool import PoolServer
from esb.network.tls import Tls
from esb.plugin.context import Context
from esb.plugin.extras import install_hint
from esb.redaction import Secrets, shown

QUERY_TIMEOUT_S: Final = 30.0
"""The longest time of a query."""
MAX_ROWS: Final = 1_000_000
"""The rows of a lookup are all kept in memory."""
PAGE_ROWS: Final = 2000
RETRY_DELAY_S: Final = 60.0
"""Before a database is read again after an error, when the schedule names a later time."""
MAX_CHECK_INTERVAL_S: Final = 5.0
"""Between two checks of the schedules."""


class LookupUnavailable(EsbError):
    """The rows of a lookup could not be read from its database. The old ones stay in use."""

    code = "S690"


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
    zones = DatabaseZones.of(bus_zone, zone, has_time_texts=url.startswith(SQLITE_PREFIX), may_doubt=True)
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
    return _write_csv(columns, rows)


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


def _write_csv(columns: Sequence[str], lines: Iterable[str]) -> bytes:
    """Returns the sorted rows as a CSV file. It quotes every cell, because a text may contain a line break."""
    text = io.StringIO()
    writer = csv.writer(text, quoting=csv.QUOTE_ALL, lineterminator="\n")
    writer.writerow(columns)
    writer.writerows(line.split("\0") for line in sorted(lines))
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
        f"the query returns a {type(value).__name__}, which is neither a string nor a number. Cast it in the query"
    )


def _run_query(folder: Path, query: LookupQuery, sql: str, secret: Callable[[str], str]) -> bytes:
    options = query.options
    url = secret(options.url) if options.url.startswith("secret:") else options.url
    password = None if options.password is None else secret(options.password)
    return read_rows(url, sql, password, folder, options.time_zone, query.bus_zone, tls=options.tls)


def probe_database(bus: Bus, name: str) -> None:
    """Logs in to the database of a lookup. Blocks. Raises LookupUnavailable."""
    (query,) = (query for query in read_queries(bus.config.raw_values) if query.name == name)
    _run_query(bus.config.folder, query, "SELECT 1", bus.services.secret)


def _claim_result_file(folder: Path, query: LookupQuery) -> None:
    """Records which database a lookup's file comes from, unless one is recorded already. A read-only folder is an error
    only when rows must be written.
    """
    origin = query.origin_file(folder)
    origin.parent.mkdir(exist_ok=True)
    if os.access(origin.parent, os.W_OK):
        with suppress(FileExistsError), origin.open("xb", buffering=0) as writing:
            writing.write(query.database_id.encode())
            os.fsync(writing.fileno())


def fetch(folder: Path, query: LookupQuery, secret: Callable[[str], str]) -> bool:
    """Reads the rows into the file of the lookup, and returns whether they have changed. Blocks. Raises
    LookupUnavailable when there are none, or none that the lookup can use; then the file stays as it was."""
    found = _run_query(folder, query, query.options.sql, secret)
    _claim_result_file(folder, query)
    file = query.result_file(folder)
    if file.is_file() and file.read_bytes() == found:
        return False
    part = file.with_suffix(".part")
    try:
        with part.open("wb") as writing:
            writing.write(found)
            writing.flush()
            os.fsync(writing.fileno())
        if wrong := first_fault(part, query):
            raise LookupUnavailable(f"the rows from the database cannot be used: {wrong}")
        part.replace(file)
    finally:
        part.unlink(missing_ok=True)
    return True


def read_ahead(bus: Bus, config: Config) -> None:
    """Fetches the rows of the running lookups to which a new configuration gives another database. Blocks.

    A failure is ignored here; the refresh after the change reports it.
    """
    for query in read_queries(config.raw_values, config.environment):
        if query.name in bus.config.lookups and not query.result_file(config.folder).exists():
            with suppress(EsbError, OSError):
                fetch(config.folder, query, Secrets(config.secrets, config.folder).read)


class LookupSchedule:
    """Decides when a lookup is due: at the start, after a change of its query, and `every` so often. `unapplied` has
    the lookups whose saved rows wait for a worker, with the guesses of their reading."""

    def __init__(self) -> None:
        self._next: dict[str, tuple[LookupQuery, float]] = {}
        self.unapplied: dict[str, set[Guess]] = {}
        self.logins = LookupLogins(self._make_due)

    def _make_due(self, name: str) -> None:
        self._next.pop(name, None)

    def due(self, query: LookupQuery, now: float) -> bool:
        asked, due_at = self._next.get(query.name, (None, 0.0))
        return asked != query or now >= due_at

    def postpone(self, query: LookupQuery, now: float, longest_s: float = math.inf) -> None:
        every = query.options.every
        self._next[query.name] = query, now + (longest_s if every is None else min(longest_s, float(every)))


async def refresh_periodically(bus: Bus) -> None:
    """Reads each lookup that is due and applies the rows. Runs until cancelled."""
    schedule = LookupSchedule()
    while True:
        queries = read_queries(bus.config.raw_values, bus.config.environment)
        schedule.logins.keep_only(queries, bus.services)
        for query in queries:
            if bus.pauses.connections.find(("lookup", query.name)) is not None:
                continue
            if schedule.due(query, bus.clock.now()) or query.name in schedule.unapplied:
                await refresh(bus, query, schedule)
        await asyncio.sleep(_check_interval(bus.config.raw_values))


def _check_interval(values: Mapping[str, object]) -> float:
    """Lookups with a short schedule are checked more often."""
    return min(
        [
            MAX_CHECK_INTERVAL_S,
            *(float(query.options.every) / 4 for query in read_queries(values) if query.options.every is not None),
        ]
    )


async def refresh(bus: Bus, query: LookupQuery, schedule: LookupSchedule) -> None:
    """Reads one lookup if it is due, and applies its rows. After an error the old rows stay in use, and status has
    the reason."""
    name = f"lookup.{query.name}"
    guesses = schedule.unapplied.pop(query.name, set())
    why = _postpone_reason(bus)
    try:
        if why:
            raise LookupUnavailable(why)
        if schedule.due(query, bus.clock.now()):
            with noting_guesses(guesses.add):
                async with schedule.logins.find(query, bus.services).attempt(), room_in_pool(bus, query):
                    await asyncio.to_thread(fetch, bus.config.folder, query, bus.services.secret)
            schedule.postpone(query, bus.clock.now())
            bus.services.last_reads[name] = bus.clock.now()
        obstacle = await _apply_rows(bus, query.name)
    except (EsbError, OSError) as error:
        if isinstance(error, Busy):  # a worker that is starting responds at the next check
            schedule.unapplied[query.name] = guesses
        else:
            schedule.postpone(query, bus.clock.now(), RETRY_DELAY_S)
        old = "The previous rows stay in use" if query.name in bus.config.lookups else "Routes that use it are stopped"
        bus.services.health(name, "degraded", f"{describe(error)}. {old}", cause_code(error))
        return
    for guess in guesses:
        bus.services.format.report(replace(guess, place=name))
    bus.services.health(
        name, "degraded" if obstacle else "up", obstacle and f"the new rows are not used yet: {obstacle}"
    )


async def _apply_rows(bus: Bus, name: str) -> str:
    """Applies the rows, in all workers or in none. Returns why they have to wait for a plan, if they do."""
    if bus.cluster.workers.own_folder is None:
        try:
            await apply_lookup_rows(bus, name)
        except PlanOutdated as error:
            return str(error)
        return ""
    result = await ask_supervisor(bus, find_endpoint("POST", "/reload"), {"lookup": name})
    reason: str = result.get("detail") or result.get("title", "")
    if reason and result["code"] != PlanOutdated.code:
        raise Busy(reason) if result["status"] == 503 else LookupUnavailable(reason)
    return reason


def _postpone_reason(bus: Bus) -> str:
    """Why lookups are not refreshed now: the files differ from the running configuration, or a canary trial runs."""
    if rejection_reason(bus.config.file):
        return "not read while the configuration on disk is not the running one"
    if len(bus.slots.planner_choice.config_hashes()) > 1:
        return "not read while another configuration is on trial"
    return ""


@asynccontextmanager
async def room_in_pool(bus: Bus, query: LookupQuery) -> AsyncIterator[None]:
    """Waits until the pool has room for one more connection, and holds that room. The lookup opens the connection
    itself, in a thread and with other settings. Lookups are read one at a time, so alone they need no pool."""
    folder = bus.config.folder.absolute()
    key = _pool_key(query, folder)
    shared = bus.services.pools.pools.get(key)
    if shared is None:
        yield
        return
    figures = shared.figures()
    server = PoolServer(key=key, title=figures.title, limit=figures.limit)
    context = Context(name=f"lookup.{query.name}", folder=folder, services=bus.services, clock=bus.clock)
    pool: ClientPool[None] = ClientPool(context, nullcontext, server=server, sharing="private")
    async with pool, pool.borrow() as loan:
        loan.discard()
        yield


def _pool_key(query: LookupQuery, folder: Path) -> tuple[object, ...]:
    """Returns the key of the connection pool that the adapter `sql` has for a lookup's database.

    It is empty for an address that only lookups take.
    """
    options = query.options
    if not options.url.startswith(POSTGRES_PREFIXES):
        return ()
    try:
        parts = urlsplit(options.url)
        port = parts.port or 5432
    except ValueError:
        return ()
    name = unquote(parts.path.removeprefix("/"))
    address = ("postgresql", name, unquote(parts.hostname or ""), port, unquote(parts.username or ""))
    tls = None if options.tls is None else (options.tls, folder)
    return address, options.password, tls, options.time_zone
