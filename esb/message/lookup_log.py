"""The record of the rows from databases that a message has used."""

from collections.abc import Iterable, Sequence
from typing import Final, Protocol

from msgspec import Struct

USED_ROWS_KEY: Final = "lookup_rows"
"""The name of the used rows in a stored decision log."""

type LookupTimes = dict[str, list[float]]
"""For each SQL lookup, the times at which the used rows were read from its database."""


class UsedRow(Struct, frozen=True, array_like=True):
    """The result of one search in a SQL lookup. It has no `cells` if no row was found."""

    read_at: float
    header: Sequence[str]
    cells: Sequence[str]


class LookupLog(Protocol):
    """The part of a message's decision log to which SQL lookups write."""

    lookups: LookupTimes
    lookup_rows: dict[str, UsedRow]


def add_time(times: LookupTimes, lookup: str, read_at: float) -> None:
    known = times.setdefault(lookup, [])
    if read_at not in known:
        known.append(read_at)


def join_times(parts: Iterable[LookupTimes]) -> LookupTimes:
    joined: LookupTimes = {}
    for times in filter(None, parts):
        for lookup, known in times.items():
            for read_at in known:
                add_time(joined, lookup, read_at)
    return joined
