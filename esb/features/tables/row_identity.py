"""Tells which rows of two versions of a table are the same. A file has no IDs, so cells and places decide. Pure."""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from typing import Final

from msgspec import Struct

from esb.features.tables.differences import align_rows, assign_ids, find_moved, pair_by_key, pair_equal_rows
from esb.features.tables.table import Cells, Row, TableFile

MAX_DISTANCE: Final = 20
"""A row that is gone is compared with this many new rows above its place, and as many below."""


class _Pair(Struct, frozen=True, kw_only=True):
    """An old row that is gone, and a new row that it may have become.

    `filled` counts the columns that either row fills, and `differing` those in which the rows differ. Rows `is_beside`
    each other between the same unchanged rows. With `is_opposite` they also have the same position there.
    """

    old: int
    new: int
    filled: int
    differing: int
    is_beside: bool
    is_opposite: bool

    @property
    def rank(self) -> tuple[int, bool, bool]:
        """Sorts the likeliest pair first."""
        return self.differing, not self.is_beside, not self.is_opposite

    @property
    def is_mostly_equal(self) -> bool:
        return 2 * self.differing < self.filled or (self.differing, self.filled) == (1, 2)

    @property
    def is_related(self) -> bool:
        """Whether the rows share a filled cell, and a few edits can lead from one to the other."""
        return self.differing < self.filled and self.differing <= max(2, self.filled // 2)


def identify_rows(table: TableFile, old: Sequence[Row], new: Sequence[Cells], first_id: int) -> list[Row]:
    """Gives each new row the ID of the old row that it is, or else an unused ID.

    A key names its row, but conditions do not, because they are edited like any cell. So in a table with conditions,
    a row in the same place with mostly equal cells is the same row.
    """
    if not table.has_conditions:
        return align_rows(table, old, new, first_id)
    ids = pair_equal_rows(old, new, tuple, {})
    rows = [(ids.get(at, first_id + at), cells) for at, cells in enumerate(new)]
    ids |= {pair.new - first_id: pair.old for pair in _find_certain(_list_pairs(old, rows, dict(old)))}
    return assign_ids(new, pair_by_key(table, old, new, ids), first_id)


def guess_successors(
    table: TableFile, old: Sequence[Row], new: Sequence[Row], touched: Collection[int]
) -> dict[int, int]:
    """Maps the ID of each new row that may be an edited old row to the ID of that row.

    Among equally likely old rows it takes a `touched` one, because a merge must ask about those. In a table without
    conditions no other row is considered.
    """
    pairs = _list_pairs(old, new, dict(old) if table.has_conditions else touched)
    likely = [pair for pair in pairs if pair.is_related or (pair.is_beside and table.has_conditions)]
    successors: dict[int, int] = {}
    taken = set[int]()
    for pair in sorted(likely, key=lambda pair: (pair.differing, pair.old not in touched, pair.rank)):
        if pair.new not in successors and pair.old not in taken:
            successors[pair.new] = pair.old
            taken.add(pair.old)
    return successors


def _find_certain(pairs: Sequence[_Pair]) -> Iterator[_Pair]:
    """Yields the mostly equal rows in the same place, unless one of them fits a third row just as well."""
    best: dict[int, tuple[int, bool, bool]] = {}
    rivals = Counter[int]()
    for pair in sorted(pairs, key=lambda pair: pair.rank):
        rivals.update(id for id in (pair.old, pair.new) if best.setdefault(id, pair.rank) == pair.rank)
    for pair in pairs:
        is_unrivalled = all(best[id] == pair.rank and rivals[id] == 1 for id in (pair.old, pair.new))
        if is_unrivalled and pair.is_beside and pair.is_mostly_equal:
            yield pair


def _list_pairs(old: Sequence[Row], new: Sequence[Row], considered: Collection[int]) -> list[_Pair]:
    """Compares each considered row that only `old` has with the rows near its place that only `new` has."""
    common = dict(old).keys() & dict(new).keys()
    unmoved = common - find_moved(old, new)
    gone = _locate(old, common, unmoved)
    come = _locate(new, common, unmoved)
    sizes = Counter(gap for (gap, _), _ in gone)
    sizes.subtract(gap for (gap, _), _ in come)
    pairs = []
    for place, (id, was) in gone:
        if id not in considered:
            continue
        middle = bisect_left(come, place, key=lambda located: located[0])
        for new_place, (new_id, cells) in come[max(middle - MAX_DISTANCE, 0) : middle + MAX_DISTANCE]:
            texts = [(one, two) for one, two in zip(was, cells, strict=True) if one or two]
            pair = _Pair(
                old=id,
                new=new_id,
                filled=len(texts),
                differing=sum(one != two for one, two in texts),
                is_beside=place[0] == new_place[0],
                is_opposite=place == new_place and not sizes[place[0]],
            )
            pairs.append(pair)
    return pairs


def _locate(rows: Sequence[Row], common: set[int], unmoved: set[int]) -> list[tuple[tuple[int, int], Row]]:
    """Returns the rows that are not common, each with the number of its gap between unmoved rows and its position
    there."""
    located = []
    gap = 0
    position = 0
    for row in rows:
        if row[0] in unmoved:
            gap += 1
            position = 0
        elif row[0] not in common:
            located.append(((gap, position), row))
            position += 1
    return located
