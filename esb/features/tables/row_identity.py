"""Tells which rows of two versions of a table are the same. A file has no IDs, so cells and places decide. Pure."""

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

    `filled` counts the columns that either row fills, and `differing` those in which the rows differ. With `is_beside`
    they are between the same unchanged rows, and with `is_opposite` they also have the same position there.
    """

    old: int
    new: int
    filled: int
    differing: int
    is_beside: bool
    is_opposite: bool

    @property
    def rank(self) -> tuple[int, bool, bool]:
        """The sort key that puts the likeliest pair first."""
        return self.differing, not self.is_beside, not self.is_opposite

    @property
    def is_related(self) -> bool:
        """Whether the rows share a filled cell, and a few edits can lead from one to the other."""
        return self.differing < self.filled and self.differing <= max(2, self.filled // 2)


def is_mostly_equal(was: Cells, cells: Cells) -> bool:
    """Whether most of the cells that either row fills are equal, or one of only two."""
    filled, differing = _count_cells(was, cells)
    return 2 * differing < filled or (differing, filled) == (1, 2)


def _count_cells(was: Cells, cells: Cells) -> tuple[int, int]:
    """Counts the columns that either row fills, and those in which the rows differ."""
    texts = [(one, two) for one, two in zip(was, cells, strict=True) if one or two]
    return len(texts), sum(one != two for one, two in texts)


def identify_rows(table: TableFile, old: Sequence[Row], new: Sequence[Cells], first_id: int) -> list[Row]:
    """Gives each new row the ID of the old row that it is, or else an unused ID.

    A key names its row, but conditions do not, because they are edited like any cell. So in a table with conditions,
    a row in the same place with mostly equal cells is the same row.
    """
    if not table.has_conditions:
        return align_rows(table, old, new, first_id)
    ids = pair_equal_rows(old, new, tuple, {})
    rows = [(ids.get(at, first_id + at), cells) for at, cells in enumerate(new)]
    former = dict(old)
    for pair in _find_unrivalled(_list_pairs(old, rows, former)):
        at = pair.new - first_id
        if pair.is_beside and is_mostly_equal(former[pair.old], new[at]):
            ids[at] = pair.old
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


def _find_unrivalled(pairs: Sequence[_Pair]) -> Iterator[_Pair]:
    """Yields the pairs whose rows fit each other better than any third row."""
    best: dict[int, tuple[int, bool, bool]] = {}
    rivals = Counter[int]()
    for pair in sorted(pairs, key=lambda pair: pair.rank):
        rivals.update(id for id in (pair.old, pair.new) if best.setdefault(id, pair.rank) == pair.rank)
    for pair in pairs:
        if all(best[id] == pair.rank and rivals[id] == 1 for id in (pair.old, pair.new)):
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
            filled, differing = _count_cells(was, cells)
            pair = _Pair(
                old=id,
                new=new_id,
                filled=filled,
                differing=differing,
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
