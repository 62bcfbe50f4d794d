"""Writes a row as a head, and the lists in its fields to other tables: the option `lines`."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from esb_plugins.adapters.sql.database import Database, Values
from esb_plugins.adapters.sql.options import SqlTarget
from esb_plugins.adapters.sql.row_writers import BoundRow, Fields, TableWriter, Writer, open_table_writer, open_writer
from esb_plugins.adapters.sql.table_changes import ask_about, count_rows, delete_rows, require_known_table
from msgspec import Struct
from msgspec.structs import replace

from esb import DatabaseZones, Rejected, Unavailable


class LineTable(Struct, frozen=True):
    """The table for the lines in `field`. Its `column` gets the value of the head's column `head_column`.
    The deletion of a line changes the tables in `cascades`, which has the answer to `Dialect.cascades`."""

    field: str
    table: str
    column: str
    head_column: str
    writer: TableWriter
    cascades: Sequence[Values]

    def bind(self, head: Fields) -> list[BoundRow] | None:
        """The lines, still without the id of their head; None if the head lacks the field. XML gives an object for one
        line, and an empty text for an empty element."""
        if self.field not in head:
            return None
        value, bound = head[self.field], []
        for number, line in enumerate(value if isinstance(value, list) else [] if value in (None, "") else [value], 1):
            with self.naming(number):
                if not isinstance(line, dict):
                    raise Rejected("it is not an object")
                bound += self.writer.bind([line], [""])
        return bound

    async def write(self, lines: Sequence[BoundRow], head_id: Any, *, singly: bool) -> None:
        """With `singly` each line has its own statement, so that a refusal names its line."""
        if lines and head_id is None:
            raise Rejected(f"the head has no value in {self.head_column}, to which its lines refer")
        rows: list[BoundRow] = [
            (names, [head_id if name == self.column else value for name, value in zip(names, values, strict=True)])
            for names, values in lines
        ]
        if not singly:
            await self.writer.write(rows)
        for number, row in enumerate(rows if singly else (), 1):
            with self.naming(number):
                await self.writer.write([row])

    @contextmanager
    def naming(self, number: int) -> Iterator[None]:
        """Adds the position of a line to its refusal."""
        try:
            yield
        except Rejected as error:
            raise error.with_message(f"item {number} of {self.field}: {error}") from error


class LineWriter:
    """The values of a bound row are its head, and then its lines for each table."""

    def __init__(self, options: SqlTarget, database: Database, head: TableWriter, tables: Sequence[LineTable]) -> None:
        self._options = options
        self._database = database
        self._head = head
        self._tables = tables
        self.refuses_repeats = head.refuses_repeats

    def bind(self, rows: Sequence[Fields], row_ids: Sequence[str]) -> list[BoundRow]:
        heads = zip(self._head.bind(rows, row_ids), rows, strict=True)
        return [((), [head, *(table.bind(row) for table in self._tables)]) for head, row in heads]

    async def write(self, rows: Sequence[BoundRow], *, is_last_try: bool = False) -> str:
        columns = [table.head_column for table in self._tables]
        for _, (head, *lists) in rows:
            ids = await self._head.write_returning(head, columns, is_last_try=is_last_try)
            for at, (table, lines, head_id) in enumerate(zip(self._tables, lists, ids, strict=True)):
                if self._options.upsert and await self._delete_lines(table, head_id):
                    self._require_no_loss(at, lists)
                await table.write(lines or (), head_id, singly=is_last_try)
        return ""

    def _require_no_loss(self, at: int, lists: Sequence[Sequence[BoundRow] | None]) -> None:
        """Raises Rejected if the old lines of this table must stay. A cascade may reach lines that are written next."""
        table, later = self._tables[at], zip(self._tables[at + 1 :], lists[at + 1 :], strict=True)
        if lists[at] is None:  # XML without lines lacks the field, but so does a message that changes only the head
            raise Rejected(f"the row has no field {table.field}, but its head has lines; [] deletes them")
        renewed = {other.table.rpartition(".")[2].lower() for other, lines in later if lines is not None}
        if changed := [name for name, link, *_ in table.cascades if not link and name.lower() not in renewed]:
            text = f"ON DELETE of a foreign key would change {changed[0]}, also for the lines that stay"
            raise Rejected(f"{text}; write {table.table} by a target of its own, with upsert and replace")

    async def _delete_lines(self, table: LineTable, head_id: Any) -> int:
        """Raises Rejected if a cascade within the table would reach more than the lines of this head."""
        dialect = self._database.dialect
        rows = f"{dialect.path(table.table)} WHERE {table.writer.has_values([table.column])}"
        for link in (link for _, link, *_ in table.cascades if link):
            column = dialect.name(table.column)
            reached = (
                f"(SELECT * FROM {rows}) gone JOIN {dialect.path(table.table)} other ON {link} "
                f"WHERE other.{column} <> gone.{column} OR other.{column} IS NULL"
            )
            if await count_rows(self._database, reached, [head_id]):
                raise Rejected(
                    "ON DELETE of a foreign key would change lines of another head; "
                    f"write {table.table} by a target of its own, with upsert and replace"
                )
        return await delete_rows(self._database, rows, [head_id])


async def open_line_writer(options: SqlTarget, database: Database, zones: DatabaseZones) -> Writer:
    """`open_writer` that also knows `lines`."""
    if not options.lines:
        return await open_writer(options, database, zones)
    head = await open_table_writer(replace(options, ignore=(*options.ignore, *options.lines)), database, zones)
    await require_known_table(database, str(options.table))
    tables = [await _open_table(options, database, zones, field) for field in options.lines]
    return LineWriter(options, database, head, tables)


async def _open_table(options: SqlTarget, database: Database, zones: DatabaseZones, field: str) -> LineTable:
    table, _, column = options.lines[field].rpartition(".")
    ignore = tuple(name.removeprefix(f"{field}.") for name in options.ignore if name.startswith((f"{field}.", "*")))
    of_lines = SqlTarget(sql=options.sql, table=table, id_column=column, ignore=ignore)
    writer = await open_table_writer(of_lines, database, zones)
    await require_known_table(database, table)
    column, dialect = writer.column_name(column), database.dialect
    head = str(options.table).rpartition(".")[::2]
    found = await database.fetch(dialect.referenced, [column, *table.rpartition(".")[::2], *head], 2)
    if not found.values or found.values[0][0] is None:  # a foreign key of SQLite may leave out the primary key
        found = await database.fetch(dialect.primary_key, head, 2)
    if len(found.values) != 1:
        raise Unavailable(
            f"{table}.{column} refers to no single column of {options.table}: give it a foreign key of one column"
        )
    cascades = await ask_about(database, dialect.cascades, table)
    return LineTable(field, table, column, found.values[0][0], writer, cascades)
