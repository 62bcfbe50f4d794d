"""Writes many heads (parent rows) with their lines in a few round trips: all heads, all deletions, then all lines."""

import sys
from collections.abc import Collection, Iterator, Sequence
from itertools import groupby
from operator import itemgetter
from typing import Any, Final, Literal

from esb_plugins.adapters.sql.database import BatchingDatabase, Values
from esb_plugins.adapters.sql.line_tables import LineTable
from esb_plugins.adapters.sql.names import schema_and_name, split_name
from esb_plugins.adapters.sql.row_writers import BoundRow, TableWriter
from esb_plugins.adapters.sql.statements import PARAMETER
from esb_plugins.adapters.sql.table_changes import count_rows
from msgspec import Struct
from msgspec.structs import replace

from esb import Rejected

MIN_SHARED_HEADS: Final = 2

LinesOfHead = tuple[Sequence[BoundRow] | None, Any]
"""The lines for one table, None if the head lacks their field, and the id of the head."""


class TableFact(Struct, frozen=True):
    """A fact from the catalogue that decides whether the rows of a table may be written in batches.

    `logic` is a trigger, a rule, a row policy or a view, which may read other rows. A `link` is a foreign key from
    `column` to `other_table`. The default of a column is `null`, or a function that may be a `counter`.
    """

    kind: Literal["logic", "link", "null", "counter"]
    column: str
    other_table: str


class SharedStatements:
    """Writes many heads (parent rows) and their lines with batched statements.

    It takes the bound rows of `LineWriter`. After Rejected the caller must undo them, and write them one by one.
    """

    def __init__(self, database: BatchingDatabase, head: TableWriter, tables: Sequence[LineTable]) -> None:
        self._database = database
        self._head = head
        self._tables = tables
        self._id_columns = [table.head_column for table in tables]
        self._facts: dict[str, list[TableFact]] = {}

    async def is_safe(self) -> bool:
        """Whether batching gives the same result as writing head by head.

        The tables must have no logic such as triggers, and no foreign keys among them but those from lines to their
        head.
        """
        if not self._database.dialect.table_facts:
            return False
        tables = [self._head.table, *(table.table for table in self._tables)]
        if not self._facts:
            self._facts = {table: await self._read_facts(table) for table in tables}
        names = set(map(_short_name, tables))
        to_head = {(table.table, table.column, _short_name(self._head.table)) for table in self._tables}
        for table, facts in self._facts.items():
            for fact in facts:
                other = fact.other_table.lower()
                if fact.kind == "logic" or (other in names and (table, fact.column, other) not in to_head):
                    return False
        return len(names) == len(tables)

    async def _read_facts(self, table: str) -> list[TableFact]:
        query = self._database.dialect.table_facts
        schema, name = schema_and_name(table)
        found = await self._database.fetch(query, [schema, name] * (query.count(PARAMETER) // 2), sys.maxsize)
        return [TableFact(*row) for row in found.values]

    async def write(self, rows: Sequence[BoundRow]) -> None:
        """Writes parent rows with different keys, and their child rows, in batches. Call it only if `is_safe`."""
        heads, *lists = zip(*map(itemgetter(1), rows), strict=True)
        found = await (self._upsert_heads(heads) if self._head.key else self._insert_heads(heads))
        for place, table in enumerate(self._tables):
            lines_of_heads = list(zip(lists[place], map(itemgetter(place), found), strict=True))
            if self._head.key:
                await self._delete_lines(table, lines_of_heads)
            new = [row for lines, head_id in lines_of_heads for row in table.with_head(lines or (), head_id)]
            await self._insert(table.writer, new)

    async def _insert_heads(self, heads: Sequence[BoundRow]) -> list[Values]:
        found = await self._insert(self._head, heads, self._id_columns)
        if len(found) != len(heads):
            raise Rejected("the table has not one row for each head")
        return [self._head.require_one([ids]) for ids in found]

    async def _upsert_heads(self, heads: Sequence[BoundRow]) -> list[Values]:
        """Upserts the parent rows (heads), locks them, and returns the ids of each.

        Heads with the same columns go together, unless the database numbers them in their order.
        """
        writer = self._head
        is_numbered = any(fact.kind == "counter" for fact in self._facts[writer.table])
        await writer.write(heads if is_numbered else sorted(heads, key=itemgetter(0)))
        keys = list(map(writer.key_of, heads))
        found: list[list[Values]] = [[] for _ in heads]
        for index, *ids in await self._database.fetch_each(writer.locking_query(self._id_columns), keys):
            found[index].append(ids)
        return list(map(writer.require_one, found))

    async def _delete_lines(self, table: LineTable, lines_of_heads: Sequence[LinesOfHead]) -> None:
        ids = [head_id for _, head_id in lines_of_heads]
        if len(set(map(repr, ids))) < len(ids):
            raise Rejected("the database takes the keys of two heads for the same")
        without_field = [head_id for lines, head_id in lines_of_heads if lines is None]
        for old_lines, values in self._lines_of(table, without_field):
            if await count_rows(self._database, old_lines, values):
                raise Rejected(f"a head with lines has no field {table.field}")
        for cascade in table.cascades:
            for old_lines, values in self._lines_of(table, ids):
                if await cascade.changes_rows(self._database, old_lines, values):
                    raise Rejected(f"ON DELETE of a foreign key would change {cascade.table}")
        # For a list after IN, MariaDB may scan the table and wait for the lines of another connection.
        await self._database.execute_many(f"DELETE FROM {table.lines_of_head}", [[head_id] for head_id in ids])

    def _lines_of(self, table: LineTable, ids: Values) -> Iterator[tuple[str, Values]]:
        """Yields the SQL texts after FROM, with parameters, that select the child rows of these parent ids.

        It uses no array, because that would not be converted to the type of the column.
        """
        dialect = replace(self._database.dialect, arrays=False)
        for condition, values in dialect.among(table.column, ids):
            yield f"{dialect.path(table.table)} WHERE {condition}", values

    async def _insert(
        self, writer: TableWriter, rows: Sequence[BoundRow], returned: Sequence[str] = ()
    ) -> list[Values]:
        optional = {fact.column for fact in self._facts[writer.table] if fact.kind == "null"}
        found: list[Values] = []
        for names, group in groupby(_filled(rows, optional), itemgetter(0)):
            alike = list(map(itemgetter(1), group))
            await writer.check(names, alike)
            found += await self._database.insert_all(writer.table, names, alike, returned)
        return found


def runs_of_distinct_heads(rows: Sequence[BoundRow], head: TableWriter) -> Iterator[Sequence[BoundRow]]:
    """Splits the rows into consecutive batches in which no two parent rows (heads) have the same key.

    Keys that only the database takes for equal are missed here. The ids of the heads show them later.
    """
    begin = 0
    keys: set[tuple[str, ...]] = set()
    for place, (_, values) in enumerate(rows):
        key = tuple(str(value).rstrip().casefold() for value in head.key_of(values[0]))
        if head.key and key in keys:
            yield rows[begin:place]
            begin = place
            keys.clear()
        keys.add(key)
    yield rows[begin:]


def _filled(rows: Sequence[BoundRow], optional: Collection[str]) -> Sequence[BoundRow]:
    """The rows with null in each `optional` column that another row has, so that they fit one statement."""
    layouts = {names for names, _ in rows}
    if len(layouts) == 1:
        return rows
    added = {name for names in layouts for name in names if name in optional}
    wider = {names: tuple(sorted(added.union(names))) for names in layouts}
    filled: list[BoundRow] = []
    for names, values in rows:
        given = dict(zip(names, values, strict=True))
        filled.append((wider[names], list(map(given.get, wider[names]))))
    return filled


def _short_name(table: str) -> str:
    return split_name(table)[-1].lower()
