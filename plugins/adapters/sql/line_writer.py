"""Writes a row as a *head* (parent row), and the lists in its fields as *lines* to child tables: the option `lines`."""

from collections.abc import Sequence
from typing import Any

from esb_plugins.adapters.sql.cascades import Cascade, read_cascades
from esb_plugins.adapters.sql.database import BatchingDatabase, Database, Values
from esb_plugins.adapters.sql.line_tables import LineTable
from esb_plugins.adapters.sql.names import schema_and_name, table_and_column
from esb_plugins.adapters.sql.options import SqlTarget
from esb_plugins.adapters.sql.row_writers import BoundRow, Fields, TableWriter, Writer, open_table_writer, open_writer
from esb_plugins.adapters.sql.shared_statements import MIN_SHARED_HEADS, SharedStatements, runs_of_distinct_heads
from esb_plugins.adapters.sql.table_changes import delete_rows, require_known_table
from msgspec.structs import replace

from esb import DatabaseZones, Rejected, Unavailable


class LineWriter:
    """Writes each row to the parent table (as the head), and the lists in its fields to child tables (as its lines).

    The values of a bound row are its head, and then its lines for each table.
    """

    def __init__(self, options: SqlTarget, database: Database, head: TableWriter, tables: Sequence[LineTable]) -> None:
        self._options = options
        self._database = database
        self._head = head
        self._tables = tables
        self._shared = SharedStatements(database, head, tables) if isinstance(database, BatchingDatabase) else None
        self.refuses_repeats = head.refuses_repeats

    def bind(self, rows: Sequence[Fields], row_ids: Sequence[str], *, has_cells: bool) -> list[BoundRow]:
        heads = zip(self._head.bind(rows, row_ids, has_cells=has_cells), rows, strict=True)
        return [((), [head, *(table.bind(row, has_cells=has_cells) for table in self._tables)]) for head, row in heads]

    async def write(self, rows: Sequence[BoundRow], *, is_last_try: bool = False) -> str:
        """Writes parent rows with their child rows, and batches the statements of several parents where that is safe.

        The last try writes one parent after the other, so it alone decides that one is refused, and why.
        """
        shared = None if is_last_try or len(rows) < MIN_SHARED_HEADS else self._shared
        if shared is None or not await shared.is_safe():
            await self._write_singly(rows, is_last_try=is_last_try)
            return ""
        for run in runs_of_distinct_heads(rows, self._head):
            await (shared.write(run) if len(run) >= MIN_SHARED_HEADS else self._write_singly(run))
        return ""

    async def _write_singly(self, rows: Sequence[BoundRow], *, is_last_try: bool = False) -> None:
        columns = [table.head_column for table in self._tables]
        for _, (head, *lists) in rows:
            ids = await self._head.write_returning(head, columns, is_last_try=is_last_try)
            if self._options.upsert:
                await self._delete_lines(lists, ids)
            for table, lines, head_id in zip(self._tables, lists, ids, strict=True):
                await table.write(lines or (), head_id, singly=is_last_try)

    async def _delete_lines(self, lists: Sequence[Sequence[BoundRow] | None], ids: Values) -> None:
        """Deletes the old lines of an upserted head from all child tables. Raises Rejected if old lines must stay.

        All tables are checked first, because one deletion may reach the lines in another table, and through them
        further rows.
        """
        renewed = [table for table, lines in zip(self._tables, lists, strict=True) if lines is not None]
        for table, head_id in zip(self._tables, ids, strict=True):
            for cascade in table.cascades:
                await self._require_no_loss(table, head_id, cascade, renewed)
        for table, lines, head_id in zip(self._tables, lists, ids, strict=True):
            deleted = await delete_rows(self._database, table.lines_of_head, [head_id])
            # XML without lines lacks the field, but so does a message that changes only the head.
            if deleted and lines is None:
                raise Rejected(
                    f"the row has no field {table.field}, but its head has lines in the database. "
                    "To delete them, set the field to []"
                )

    async def _require_no_loss(
        self, table: LineTable, head_id: Any, cascade: Cascade, renewed: Sequence[LineTable]
    ) -> None:
        """Raises Rejected if deleting the child rows of this parent row would change other rows through ON DELETE.

        Rows that are written again with the child rows do not count.
        """
        other = table if cascade.is_own else next((it for it in renewed if cascade.is_of(it.table)), None)
        if other is not None and (other.head_column != table.head_column or cascade in table.unreadable):
            return  # their columns do not show whether two lines have the same head
        same_head = [] if other is None else [(other.column, table.column)]
        if await cascade.changes_rows(self._database, table.lines_of_head, [head_id], same_head):
            changed = "lines of another head" if same_head else f"{cascade.table}, also for the lines that stay"
            remedy = f"Write {table.table} by a target of its own, with upsert and replace"
            raise Rejected(f"ON DELETE of a foreign key would change {changed}. {remedy}")


async def open_line_writer(options: SqlTarget, database: Database, zones: DatabaseZones) -> Writer:
    """Returns the writer for a target: a `LineWriter` with the option `lines`, and else the one of `open_writer`."""
    if not options.lines:
        return await open_writer(options, database, zones)
    head = await open_table_writer(replace(options, ignore=(*options.ignore, *options.lines)), database, zones)
    await require_known_table(database, str(options.table))
    tables = [await _open_table(options, database, zones, head, field) for field in options.lines]
    return LineWriter(options, database, head, tables)


async def _open_table(
    options: SqlTarget, database: Database, zones: DatabaseZones, head_writer: TableWriter, field: str
) -> LineTable:
    """Builds the `LineTable` for one field of `lines` from the catalogue: its columns, its link to the head, its
    cascades.
    """
    table, column = table_and_column(options.lines[field])
    ignore = tuple(name.removeprefix(f"{field}.") for name in options.ignore if name.startswith((f"{field}.", "*")))
    of_lines = SqlTarget(sql=options.sql, table=table, id_column=column, ignore=ignore)
    writer = await open_table_writer(of_lines, database, zones)
    await require_known_table(database, table)
    column, dialect = writer.column_name(column), database.dialect
    head = schema_and_name(str(options.table))
    found = await database.fetch(dialect.referenced, [column, *schema_and_name(table), *head], 2)
    if not found.values or found.values[0][0] is None:  # a foreign key of SQLite may leave out the primary key
        found = await database.fetch(dialect.primary_key, head, 2)
    if len(found.values) != 1:
        raise Unavailable(
            f"{table}.{column} refers to no single column of {options.table}: give it a foreign key of one column"
        )
    cascades = await read_cascades(database, table)
    replaced = [table_and_column(place)[0] for place in options.lines.values() if options.upsert]
    into_lines = [it for it in cascades if not it.is_own and any(map(it.is_of, replaced))]
    unreadable = [it for it in into_lines if not await it.is_readable(database, table)]
    head_column = found.values[0][0]
    return LineTable(
        field=field,
        table=table,
        column=column,
        head_column=head_column,
        lines_of_head=f"{dialect.path(table)} WHERE {writer.refers_to(column, head_writer, head_column)}",
        writer=writer,
        cascades=cascades,
        unreadable=unreadable,
    )
