"""Gives messages the rows of a SQL lookup, which a refresh may replace at any moment.

A step reads the rows that are the newest at its first search, and the decision log of its message records their time.
The log of a message that waits also keeps the rows that its steps have used, so that these steps give the same result
when they run again.
"""

from collections.abc import Callable, Collection, Mapping
from typing import Any
from weakref import WeakKeyDictionary

from esb.config.maps.composed_texts import with_codes
from esb.config.sections.tables.lookups import write_result
from esb.config.tables.database_lookup import DatabaseLookup, IndexedRows, QueryResult
from esb.config.tables.lookup import NO_DEFAULT, Key, Lookup, lookup_function
from esb.engine.routing.purpose import PURPOSE
from esb.engine.routing.row_use import RowCounter, observe_lookup
from esb.message.guesses import WORK
from esb.message.lookup_log import UsedRow, add_time
from esb.message.values.typed_keys import TypedFrom


class LiveLookup:
    """A SQL lookup for steps and expressions. With `marks_codes` a writer does not reformat its cells of digits."""

    def __init__(self, lookup: DatabaseLookup, counter: RowCounter, *, marks_codes: bool) -> None:
        self.name = lookup.name
        self.key = lookup.key
        self._lookup = lookup
        self._counter = counter
        self._marks_codes = marks_codes
        self._tables: WeakKeyDictionary[IndexedRows, tuple[Lookup, tuple[str, ...]]] = WeakKeyDictionary()

    @property
    def rows(self) -> Mapping[Key, Any]:
        return self._lookup.rows

    @property
    def columns(self) -> tuple[str, ...]:
        return self._lookup.columns

    @property
    def has_empty_key(self) -> bool:
        """Whether the compiler may assume a row with an empty key.

        It is always False, because an expression is compiled for all future rows.
        The expression calls `accepts_absent_key` when it runs.
        """
        return False

    def with_columns(self, named: Collection[str]) -> LiveLookup:
        lookup = self._lookup.with_columns(named)
        return LiveLookup(lookup, self._counter, marks_codes=self._marks_codes)

    def accepts_absent_key(self) -> bool:
        """Whether an absent field counts as an empty key, which is so while a row has one. Raises NotReady."""
        search = ascii((WORK.get().place, self.name))
        result, indexed = self._choose_rows(search)
        self._record(search, result, indexed, indexed.empty_key)
        return indexed.empty_key is not None

    def find(self, key: Any, default: Any = NO_DEFAULT, decimal_mark: str = "", typed_from: TypedFrom = "") -> Any:
        """Finds a row as `Lookup.find` does. Raises NotReady while the lookup has no rows."""
        search = ascii((WORK.get().place, self.name, key))
        result, indexed = self._choose_rows(search)
        table, columns = self._bind(indexed)
        written, found = table.match(key, decimal_mark, typed_from)
        self._record(search, result, indexed, found)
        row = table.take(written, found, default)
        if found is None:
            return row
        if columns != table.columns:
            row = dict(zip(columns, row.values(), strict=True))
        return with_codes(row) if self._marks_codes else row

    def _choose_rows(self, search: str) -> tuple[QueryResult, IndexedRows]:
        log = WORK.get().lookup_log
        used = None if log is None else log.lookup_rows.get(search)
        return self._lookup.require_rows(self._choose_result(used))

    def _record(self, search: str, result: QueryResult, indexed: IndexedRows, found: Key | None) -> None:
        """Writes the result of a search to the message's log, unless it is there from an earlier run of the step."""
        log = WORK.get().lookup_log
        if log is not None and search not in log.lookup_rows:
            cells = () if found is None else indexed.cells[found]
            log.lookup_rows[search] = UsedRow(result.read_at, indexed.header, cells)
            add_time(log.lookups, self.name, result.read_at)

    def _choose_result(self, used: UsedRow | None) -> QueryResult | None:
        """Chooses the rows for a search. `used` is the row that the same step has found for this message and key."""
        lookup = self._lookup
        purpose = PURPOSE.get()
        result = lookup.newest
        versions = WORK.get().lookup_versions if purpose.preview_rows is None else purpose.preview_rows
        if versions is not None:
            result = versions.setdefault(lookup.saved, result) or result
        if used is None:
            # A message from before 2.0 has no record. Its steps have used the rows in its configuration.
            return (lookup.in_folder or result) if purpose.is_restore else result
        if result is not None and result.read_at == used.read_at:
            return result
        return QueryResult(write_result(used.header, [used.cells] if used.cells else []), used.read_at)

    def _bind(self, indexed: IndexedRows) -> tuple[Lookup, tuple[str, ...]]:
        """Returns the table of a result with the counters of this configuration, and its spelt columns."""
        bound = self._tables.get(indexed)
        if bound is None:
            table = observe_lookup(indexed.table, self._counter)
            bound = self._tables[indexed] = table, self._lookup.spell(table.columns)
        return bound


def live_lookup_function(lookups: Mapping[str, Lookup | LiveLookup]) -> Callable[..., Any]:
    """Builds the function `lookup` for the expressions of a bus.

    Its expressions ask each SQL lookup whether it accepts an absent key.
    """
    function = lookup_function(lookups)
    live = (lookup for lookup in lookups.values() if isinstance(lookup, LiveLookup))
    vars(function)["absent_key_tests"] = {lookup.name: lookup.accepts_absent_key for lookup in live}
    return function
