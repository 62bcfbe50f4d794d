"""Counts the rows of tables that messages use, and notes the rows that a dry run misses."""

from collections import defaultdict
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any

from msgspec.structs import replace

from esb.config.specs.components import Place
from esb.config.tables.lookup import Key, Lookup
from esb.engine.routing.purpose import PURPOSE, MissedRow, planning_with

MAX_MISSED = 20


@contextmanager
def noting_missed_rows() -> Iterator[list[MissedRow]]:
    """Collects the rows that planning in this block misses. Rows that it finds are not counted."""
    missed: list[MissedRow] = []
    with planning_with(counts=False, missed_rows=missed):
        yield missed


class RowCounter:
    """Counts how often each row of a table has matched a message since the last `take`."""

    def __init__(self) -> None:
        self._counts: dict[Any, int] = defaultdict(int)

    def count(self, key: Any) -> None:
        """Counts one use of a row, unless the message is only tried or planned again."""
        if PURPOSE.get().counts:
            self._counts[key] += 1

    def take(self) -> dict[Any, int]:
        """Returns the counts, and begins again at zero."""
        counts = self._counts
        self._counts = defaultdict(int)
        return counts.copy()  # a thread may still count in it

    def can_add(self, counts: Mapping[Any, int]) -> bool:
        return True

    def add(self, counts: Mapping[Any, int]) -> None:
        """Adds the uses that a process of the pool has counted."""
        for key, count in counts.items():
            self._counts[key] += count


def note_missed(section: Place, values: Mapping[str, Any]) -> None:
    """Records that a search in a table found no row for these values, if a dry run collects such misses.

    Only the latest ones stay.
    """
    missed = PURPOSE.get().missed_rows
    if missed is not None:
        missed.append(MissedRow(section, values))
        del missed[:-MAX_MISSED]


def observe_lookup(lookup: Lookup, counter: RowCounter) -> Lookup:
    """Returns a copy of the lookup that counts its hits in `counter`, and reports its misses to a dry run."""

    def on_miss(key: Key) -> None:
        note_missed(("lookup", lookup.name), dict(zip(lookup.key, key, strict=True)))

    return replace(lookup, on_hit=counter.count, on_miss=on_miss)
