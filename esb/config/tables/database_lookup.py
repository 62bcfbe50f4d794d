"""Lookups whose rows come from a database. The configuration has their definition, and refers to the newest rows.

The rows are data: they are replaced while the configuration stays the same.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from pathlib import Path
from typing import Any, Final

from esb.config.tables.lookup import Key, Lookup
from esb.errors import NotReady
from esb.message.csv.column_names import spell_columns

UNKNOWN_TIME: Final = 0.0
"""The `read_at` of rows that are in a file of the configuration."""


@dataclass(frozen=True, eq=False, repr=False)
class IndexedRows:
    """The result of a query as one lookup uses it. `cells` has the texts of each row, in the order of `header`.

    `fault` says why the lookup cannot use the result. Its `table` is empty then.
    """

    table: Lookup
    header: Sequence[str] = ()
    cells: Mapping[Key, Sequence[str]] = field(default_factory=dict)
    fault: str = ""

    @cached_property
    def empty_key(self) -> Key | None:
        """The first key that has an empty cell."""
        return next((key for key in self.cells if not all(key)), None)


type Indexer = Callable[[bytes], IndexedRows]
"""Indexes the CSV text of a result. The indexers of lookups with the same options are equal."""


@dataclass(frozen=True, repr=False)
class QueryResult:
    """The rows that a query has returned, as CSV, and the time at which it first returned them."""

    content: bytes
    read_at: float
    _indexed: dict[Indexer, IndexedRows] = field(default_factory=dict, compare=False)

    def index(self, indexer: Indexer) -> IndexedRows:
        """Returns the rows by their keys. The first call for a lookup takes long."""
        indexed = self._indexed.get(indexer)
        if indexed is None:
            indexed = self._indexed.setdefault(indexer, indexer(self.content))
        return indexed


@dataclass(eq=False, repr=False)
class SavedResult:
    """The newest result of one query to one database, and the file that keeps it. All configurations of a process that
    have this query share one object. `file_version` identifies the file from which `newest` was read.
    """

    file: Path
    newest: QueryResult | None = None
    file_version: tuple[int, ...] = ()


@dataclass(frozen=True)
class DatabaseLookup:
    """A `[lookup.NAME]` with `sql`. Its `rows` and `columns` are those of the newest result, if there is one.

    `in_folder` are the rows in the folder `lookups` of the configuration, where versions before 2.0 saved them. With
    `starts_from_folder` they are used until the database has been read. Lookups with the same options are equal,
    whatever rows they have.
    """

    name: str
    key: tuple[str, ...]
    indexer: Indexer
    saved: SavedResult
    in_folder: QueryResult | None = field(default=None, compare=False)
    starts_from_folder: bool = field(default=False, compare=False)
    named_columns: frozenset[str] = frozenset()

    @property
    def newest(self) -> QueryResult | None:
        return self.saved.newest or (self.in_folder if self.starts_from_folder else None)

    @property
    def fault(self) -> str:
        """The reason why the lookup has no rows; "" if it has them."""
        return self._describe_fault(self.newest)

    def _describe_fault(self, result: QueryResult | None) -> str:
        if result is None:
            return f"lookup {self.name} has not been read from its database yet"
        fault = result.index(self.indexer).fault
        return fault and f"lookup {self.name} must be read again: {fault}"

    def require_rows(self, result: QueryResult | None) -> tuple[QueryResult, IndexedRows]:
        """Returns a result with its index. Raises NotReady if there is none, or the lookup cannot use it."""
        if result is None or result.index(self.indexer).fault:
            raise NotReady(self._describe_fault(result))
        return result, result.index(self.indexer)

    @property
    def _table(self) -> Lookup:
        result = self.newest
        return Lookup(self.name, self.key, {}) if result is None else result.index(self.indexer).table

    @property
    def rows(self) -> Mapping[Key, Any]:
        return self._table.rows

    @property
    def columns(self) -> tuple[str, ...]:
        return self.spell(self._table.columns)

    def spell(self, columns: Sequence[str]) -> tuple[str, ...]:
        """Returns the columns of a result as the routes spell them."""
        return tuple(spell_columns(columns, {*self.key, *self.named_columns}))

    def with_columns(self, named: Collection[str]) -> DatabaseLookup:
        """Returns the lookup with its columns spelt as in `named`, where they match."""
        return replace(self, named_columns=frozenset(named))


def freeze_rows(lookup: Lookup | DatabaseLookup) -> Lookup:
    """Returns a lookup with the rows that it has now, which no refresh changes."""
    return lookup if isinstance(lookup, Lookup) else lookup._table.with_columns(lookup.named_columns)
