"""Updates or inserts rows by plain SQL: a search for their keys, and then UPDATE or INSERT.

MariaDB's own upsert is not used: it would change a row that has another key, if any unique column agrees."""

from collections.abc import Sequence
from itertools import batched, chain, groupby
from operator import itemgetter
from typing import Final

from esb_plugins.adapters.sql.columns import Column
from esb_plugins.adapters.sql.database import Database, Values
from esb_plugins.adapters.sql.statements import MAX_PARAMETERS, PARAMETER, Dialect, parameters
from esb_plugins.adapters.sql.table_changes import count_rows

from esb import Rejected

MIN_SET_ROWS: Final = 4
MAX_SET_ROWS: Final = 500
"""Oracle takes 1000 values after IN."""


def equal_to_parameters(dialect: Dialect, columns: Sequence[Column]) -> str:
    """The condition that compares each of these columns with a parameter."""
    return " AND ".join(f"{dialect.name(column.name)} = {column.compared_as.format(PARAMETER)}" for column in columns)


class Upsert:
    """Updates or inserts rows that have the columns `names`, in their order, by a search for each key."""

    def __init__(self, database: Database, table: str, names: Sequence[str], key: Sequence[Column]) -> None:
        dialect = database.dialect
        key_names = [column.name for column in key]
        changed = [name for name in names if name not in key_names]
        self._database = database
        self._searched = dialect.path(table) + dialect.table_lock
        self._key = dialect.names(key_names)
        self._key_columns = key
        self._has_key = equal_to_parameters(dialect, key)
        self._key_places = list(map(names.index, key_names))
        self._update_places = list(map(names.index, changed + key_names))
        self._insert = dialect.insert(table, names, key_names if dialect.merges else ())
        update = f"UPDATE {dialect.path(table)} SET {dialect.equal(changed, ', ')} WHERE {self._has_key}"
        self._update = update if changed else ""

    async def write_singly(self, rows: Sequence[Values]) -> None:
        """Upserts row by row: searches for the key, and then runs INSERT or UPDATE."""
        database = self._database
        search = f"SELECT 1 FROM {self._searched} WHERE {self._has_key}{database.dialect.lock}"
        for row in rows:
            if not (await database.fetch(search, [row[at] for at in self._key_places], 1)).values:
                await database.execute(self._insert, row)
            elif self._update:
                await database.execute(self._update, [row[at] for at in self._update_places])

    async def write_sets(self, rows: Sequence[Values]) -> None:
        """Upserts the rows in batches, with one search for all keys of a batch.

        After Rejected the caller must undo the rows. Only `write_singly` decides that a row is bad.
        """
        size = min(MAX_SET_ROWS, MAX_PARAMETERS // len(self._key_places))
        for part in batched(rows, size, strict=False):
            await (self._write_set(part) if len(part) >= MIN_SET_ROWS else self.write_singly(part))

    async def _write_set(self, rows: Sequence[Values]) -> None:
        """Upserts one batch: searches for all its keys at once, updates the known rows, and inserts the others.

        The search has no FOR UPDATE: it may scan a small table, and two connections would wait for each other. The
        count at the end finds a row that was deleted meanwhile, and two spellings of one key.
        """
        keys = _chosen(rows, self._key_places)
        spellings = self._spellings(keys)
        values = list(chain.from_iterable(keys))
        search = f"SELECT DISTINCT {self._key} FROM {self._searched} WHERE {self._has_any_key(len(rows))}"
        known = set(self._spellings((await self._database.fetch(search, values, len(rows))).values))
        if not known.issubset(spellings):  # only the database knows which row has the key that it spells otherwise
            await self.write_singly(rows)
            return
        planned = []
        for spelling, row in zip(spellings, rows, strict=True):
            planned.append((spelling in known, row))
            known.add(spelling)
        for exists, group in groupby(planned, itemgetter(0)):
            alike = list(map(itemgetter(1), group))
            if not exists:
                await self._database.execute_many(self._insert, alike)
            elif self._update:
                await self._database.execute_many(self._update, _chosen(alike, self._update_places))
        if await count_rows(self._database, f"({search}) written", values) != len(known):
            raise Rejected("the table has not one row for each key")

    def _spellings(self, keys: Sequence[Values]) -> list[tuple[str, ...]]:
        """Returns each key as texts, so that keys of the message and of the database can be compared."""
        return [tuple(map(_spelling, key, self._key_columns)) for key in keys]

    def _has_any_key(self, count: int) -> str:
        if self._has_key == f"{self._key} = {PARAMETER}":
            return f"{self._key} IN ({parameters(count)})"
        return " OR ".join([f"({self._has_key})"] * count)


def _chosen(rows: Sequence[Values], places: Sequence[int]) -> list[Values]:
    """Returns each row with only the values at these indexes."""
    return list(zip(*(map(itemgetter(at), rows) for at in places), strict=True))


def _spelling(value: object, column: Column) -> str:
    return str(value).rstrip(" ") if column.is_padded else str(value)
