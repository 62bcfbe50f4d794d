"""The source and the target `sql`: read and write the rows of PostgreSQL, MariaDB, SQLite and ODBC databases.

Read in this order:

- `options` has the settings, and `database` the interface of a connection, which `drivers/` implements.
- `source` polls with one of the readers in `reading/`, and `row_bodies` makes messages of the rows.
- `target` writes deliveries in transactions. `row_writers` binds their rows, and `columns` converts each value.
  `items` has the state of each delivery, and `responses` makes a response of the returned rows.
- `parameter_places` follows the parameters of a statement, and `parameter_columns` finds the types that they meet.
- `lists` implements the option `replace`, and `line_writer` the option `lines`.
- `lookups` reads the rows of a `[lookup.NAME]`.
- `statements` and `dialects` build the SQL, and `names` reads names. `pooling` and `sharing` lend the connections.

Only this module, the options and their analysis are imported before a component is opened.
"""

import re
from collections.abc import AsyncIterator, Iterable, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path
from typing import Any, Final

from esb_plugins.adapters.sql.address import kind_of, parse_address
from esb_plugins.adapters.sql.names import plain_path
from esb_plugins.adapters.sql.options import (
    SqlSource,
    SqlTarget,
    check_source,
    check_target,
    driver_of,
    only_reads,
    responds,
    warnings_of,
    with_plain_names,
    writes,
    zone_warnings,
)
from esb_plugins.adapters.sql.row_keys import accumulates, has_unknown_key, overwrites
from esb_plugins.adapters.sql.statement_columns import queried_table_of, table_of
from msgspec.structs import astuple
lazy from esb_plugins.adapters.sql.lists import ListTarget
lazy from esb_plugins.adapters.sql.peers import outbox_table, scripted_server
lazy from esb_plugins.adapters.sql.probe import probe_database
lazy from esb_plugins.adapters.sql.reading.export import Export
lazy from esb_plugins.adapters.sql.reading.new_rows import UNREAD_PROBLEM, WAITING_PROBLEM
lazy from esb_plugins.adapters.sql.reading.position import describe_position
lazy from esb_plugins.adapters.sql.row_writers import field_parameters
lazy from esb_plugins.adapters.sql.source import RowSource
lazy from esb_plugins.adapters.sql.target import RowTarget, TableTarget

from esb import Component, Context, Location, Reach, Remote, Sample, Script, Source, SourcePeer, Target, Trait, hook


@asynccontextmanager
async def open_source(options: SqlSource, context: Context) -> AsyncIterator[Source]:
    """Opens the source that the options ask for: a reader of new rows, or a scheduled export."""
    check_source(options)
    options = with_plain_names(options)
    if options.export is None:
        await context.problems.end("export")  # of an earlier configuration
    if options.export is None or options.mark is None:
        for key in {WAITING_PROBLEM, UNREAD_PROBLEM}.intersection(await context.problems.list_keys()):
            await context.problems.end(key)
    source = RowSource(options, context) if options.export is None else Export(options, context)
    async with source.connections:
        yield source


@asynccontextmanager
async def open_target(options: SqlTarget, context: Context) -> AsyncIterator[Target]:
    """Opens the target that the options ask for: for a statement or procedure, a table, or whole lists."""
    check_target(options)
    options = with_plain_names(options)
    target = (RowTarget if options.table is None else ListTarget if options.replace else TableTarget)(options, context)
    async with target.connections:
        yield target


def check_export(options: SqlSource, context: Context) -> None:
    """Checks the schedule and the CSV options of an export, which can be checked only with a context."""
    if options.export is not None:
        Export(options, context)


async def probe(options: SqlSource | SqlTarget, context: Context) -> str:
    """Connects to the database as a test, and returns a text about the result."""
    return await probe_database(with_plain_names(options), context)


def position(options: SqlSource, checkpoint: bytes | None, reset: bytes | None) -> Mapping[str, str]:
    """Describes the saved reading position of a source for the operator."""
    return describe_position(with_plain_names(options), checkpoint, reset)


def list_reset_keys(options: SqlSource) -> Mapping[str, str]:
    """The values that a reset takes: that of the column `growing`, or the fate of an export's last file."""
    if growing := with_plain_names(options).growing:
        return {growing: "The rows from this value on are read."}
    if options.export is not None and options.mark:
        return {
            "delivered": "The ID of the last file, if it has arrived. Its rows are marked.",
            "undelivered": "The ID of the last file, if it has not arrived. Its rows are exported again.",
        }
    return {}


def source_traits(options: SqlSource) -> list[Trait]:
    """The traits of a source. One that only listens is not reopened, because it would lose notifications."""
    if options.export is not None:
        return ["polls", "runs at reset", "awaits delivery" if options.mark else "repeated lists"]
    return ["polls", "runs at open"] if options.table or options.query else ["polls", "unconfirmed"]


def source_peer(folder: Path) -> AbstractAsyncContextManager[SourcePeer]:
    """Opens the SQLite outbox table from which the source reads in `esb plugin check`."""
    return outbox_table(folder)


def target_peer(script: Script) -> AbstractAsyncContextManager[Mapping[str, Any]]:
    """Starts the mock MariaDB server to which the target writes in `esb plugin check`."""
    return scripted_server(script)


SAMPLE_ROW: Final = b'{"sku":"A-1"}'
OTHER_ROW: Final = b'{"sku":"B-2"}'
NO_TABLE: Final = {"table": None, "id_column": None}
TARGET_MOVES: Final = ("yes", "no", "later", "silence", "close", "late")
_ODBC_TLS: Final = re.compile(
    r"\b(encrypt ?= ?(yes|true|strict|mandatory)|sslmode ?= ?(require|verify)|tcps\b)", re.IGNORECASE
)
_ODBC_LOOPBACK: Final = re.compile(
    r"(^|;) *(server|servername|host|dbq) *= *(tcp:)?(localhost|127(\.\d+){3}) *([;,:/\\]|$)", re.IGNORECASE
)


def calls_of(options: SqlSource | SqlTarget, context: Context) -> list[Remote]:
    """Returns the remote server that the component connects to, and whether the connection is surely encrypted.

    Without `tls` PostgreSQL uses TLS only when the server offers it, and checks no certificate.
    """
    address = parse_address(options.sql)
    if address.kind == "odbc":
        is_protected = _ODBC_TLS.search(address.name) or _ODBC_LOOPBACK.search(address.name)
        return [Remote("", is_encrypted=is_protected is not None)]
    return [Remote(address.host, address.port, bool(options.tls), login="always")] if address.is_remote else []


def reach_of(options: SqlSource | SqlTarget) -> Reach:
    """Returns the local files and programs that the options use: the files of SQLite, or the library of an ODBC
    driver.
    """
    kind = kind_of(options.sql)
    if kind == "sqlite":
        texts = (value for value in astuple(options) if isinstance(value, str))
        return Reach.of_sqlite(options.sql.partition(":")[2].removeprefix("///"), " ".join(texts))
    return Reach(programs=["of an ODBC driver"] if kind == "odbc" else [])


def _locations(options: SqlSource | SqlTarget, change: str) -> list[Location]:
    """Returns the location of the configured table with this kind of change, or none without a `table`.

    The kind of change matters, because only a source with `growing` reads a row again when it is updated.
    """
    return [] if options.table is None else [Location(options.sql, f"{plain_path(options.table).lower()} {change}")]


def _source_locations(options: SqlSource) -> list[Location]:
    """Returns the location that a source reads: its table, or the first table of its query.

    Two queries of one table may bring the same row. No target is taken to write what a query selects.
    """
    table = queried_table_of(options) if options.growing else ""
    if table:
        return [Location(options.sql, f"{table.lower()} query")]
    return _locations(options, "rows *" if options.growing else "rows inserted")


def _target_locations(options: SqlTarget) -> list[Location]:
    """Returns the location that a target writes: its table, or the table of its statement.

    The change of a statement is not known, so no source is taken to read it.
    """
    if options.table is None:
        table = table_of(options)
        if table:
            return [Location(options.sql, f"{table.lower()} statement")]
    return _locations(options, "rows updated" if options.upsert else "rows inserted")


def _body_fields(options: SqlTarget) -> Iterable[str]:
    """Returns the fields of the body that the statement or the procedure takes as parameters.

    The columns of a `table` need no such list: the target finds them in any letter case itself.
    """
    return field_parameters(options)


def _taken_fields(options: SqlTarget) -> Iterable[str] | None:
    """Returns all fields that the target accepts in a body, or None if the options do not limit them.

    A statement with parameters also takes a list in `rows`.
    """
    if options.table is not None or "*" in options.ignore:
        return None
    names = [*_body_fields(options), *options.ignore]
    return [*names, "rows"] if names else []


def _is_safe_to_repeat(options: SqlTarget) -> bool:
    return options.id_column is not None or bool(options.upsert or options.replace) or only_reads(options)


def _traits(options: SqlTarget) -> list[Trait]:
    """Returns the traits that tell the bus how the target writes, such as "whole lists" or "reads".

    A crash repeats a whole transaction, so deliveries share one by default only where a repeat does no harm.
    """
    if options.replace:
        return ["rows", "typed columns", "whole lists"]
    if options.table is not None:
        return ["rows", "typed columns", "appends"] if _is_safe_to_repeat(options) else ["rows", "typed columns"]
    if only_reads(options):
        return ["reads"]
    traits: list[Trait] = ["transactions", "typed columns"]
    if writes(options):
        traits.append("writes")
    if accumulates(options):
        traits.append("accumulates")
    return [*traits, "ordered"] if has_unknown_key(options) else traits


def _zone_traits(options: SqlSource | SqlTarget) -> list[Trait]:
    """Returns the trait "unzoned times" for an SQLite database without `time_zone`.

    Only SQLite may lack its zone on a bus outside UTC: for other databases `esb check` asks for it.
    """
    return ["unzoned times"] if kind_of(options.sql) == "sqlite" and options.time_zone is None else []


def _source_fields(options: SqlSource) -> list[str]:
    """Returns the names of the `source` fields that the messages of this source have."""
    if options.export is not None:
        return ["scheduled"]
    return ["table", "row" if options.payload else "times", *(["channel"] if options.listen else [])]


SOURCE: Final = Component(
    kind="source",
    name="sql",
    about="Reads the rows of a database: by a growing column, by marking or deleting them, or on a notification",
    pooled=True,
    options=SqlSource,
    main="sql",
    source_fields=_source_fields,
    reach=reach_of,
    locations=_source_locations,
    calls=calls_of,
    open=open_source,
    trusted=True,
    check=check_source,
    check_files=check_export,
    warnings=warnings_of,
    zone_warnings=zone_warnings,
    needs_with=driver_of,
    probe=probe,
    position=position,
    reset_keys=list_reset_keys,
    traits=lambda options: [*source_traits(options), *_zone_traits(options), "null values"],
    # With `growing` a restart reads again all rows above the floor, such as rows with a time in the future.
    source_id_lifetime=lambda options: 6 * 3600.0 if options.growing is None else None,
    rereads=lambda options: options.growing is not None or options.export is not None,
    placement="one node",
    sample=Sample(body=SAMPLE_ROW, other=OTHER_ROW, source_peer=source_peer),
    example="""
esb = 2

[defaults]
owner = "integration@example.org"

[target.out]
memory = "out"

[route.orders]
from = { sql = "sqlite:///shop.db", table = "outbox", delete = true, every = "2s" }
to = ["out"]
""",
)

TARGET: Final = Component(
    kind="target",
    name="sql",
    about="Inserts or updates rows of a database, calls a procedure, or runs a statement or a query",
    pooled=True,
    options=SqlTarget,
    main="sql",
    reach=reach_of,
    body_fields=_body_fields,
    takes_fields=_taken_fields,
    locations=_target_locations,
    calls=calls_of,
    open=open_target,
    trusted=True,
    check=check_target,
    warnings=warnings_of,
    zone_warnings=zone_warnings,
    needs_with=driver_of,
    probe=probe,
    safe_to_repeat=_is_safe_to_repeat,
    overwrites=overwrites,
    traits=lambda options: [*_traits(options), *_zone_traits(options)],
    responds=responds,
    response_hint="give it a statement with SELECT or RETURNING, or rows. With id_table, also set response_column",
    sample=Sample(body=SAMPLE_ROW, other=OTHER_ROW, options=NO_TABLE, target_peer=target_peer, moves=TARGET_MOVES),
    example="""
[target.out]
sql = "sqlite:///shop.db"
table = "orders"
id_column = "delivery_id"
""",
)


@hook
def esb_sources() -> Iterable[Component[Any]]:
    return [SOURCE]


@hook
def esb_targets() -> Iterable[Component[Any]]:
    return [TARGET]
