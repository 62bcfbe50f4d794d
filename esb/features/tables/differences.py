"""Compares and merges versions of a table's rows. Pure."""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import count

from esb.features.tables.responses import ChangeCounts, Clash, RowChange
from esb.features.tables.table import Cells, Row, TableFile, is_blank


def align_rows(table: TableFile, old: Sequence[Row], new: Sequence[Cells], first_id: int) -> list[Row]:
    """Gives each new row the id of the old row with the same cells, or else the same key, or else an unused id."""
    ids: dict[int, int] = {}
    identities: list[Callable[[Cells], tuple[str, ...]]] = [tuple, table.key_of, table.key_by_value]
    for identity in identities:
        taken = set(ids.values())
        free = defaultdict[object, deque[int]](deque)
        for id, cells in old:
            if id not in taken:
                free[identity(cells)].append(id)
        for at, cells in enumerate(new):
            if at in ids:
                continue
            same = free.get(identity(cells))
            if same:
                ids[at] = same.popleft()
    unused = count(first_id)
    return [(ids.get(at) or next(unused), cells) for at, cells in enumerate(new)]


def changed_cells(columns: Sequence[str], old: Cells, new: Cells) -> dict[str, str]:
    """Returns the former text of each changed cell of a row, by column."""
    return {name: was for name, was, now in zip(columns, old, new, strict=True) if was != now}


def find_moved(old: Sequence[Row], new: Sequence[Row]) -> set[int]:
    """Returns the IDs of the fewest rows whose moves explain the new order.

    These are the rows outside a longest increasing subsequence.
    """
    places = {id: at for at, (id, _) in enumerate(old)}
    ends: list[int] = []
    previous: dict[int, int] = {}
    for place in (places[id] for id, _ in new if id in places):
        length = bisect_left(ends, place)
        previous[place] = ends[length - 1] if length else -1
        ends[length : length + 1] = [place]
    place = ends[-1] if ends else -1
    while place >= 0:
        place = previous.pop(place)
    return {old[place][0] for place in previous}


def compare_rows(table: TableFile, old: Sequence[Row], new: Sequence[Row]) -> list[RowChange]:
    """Lists the rows that were added, changed, moved or removed. A blank row counts as absent."""

    def change(number: int, id: int, cells: Cells) -> RowChange:
        return {"kind": "added", "row": id, "number": number, "key": table.label(cells), "cells": cells, "before": {}}

    left = dict(old)
    moved = find_moved(old, new)
    changes: list[RowChange] = []
    for number, (id, cells) in enumerate(new, 1):
        if is_blank(cells):
            continue
        if (was := left.pop(id, None)) is None:
            changes.append(change(number, id, cells))
        elif was != cells:
            before = changed_cells(table.columns, was, cells)
            changes.append({**change(number, id, cells), "kind": "changed", "before": before})
        if id in moved:
            changes.append({**change(number, id, cells), "kind": "moved"})
    changes += [{**change(number, *row), "kind": "removed"} for number, row in enumerate(old, 1) if row[0] in left]
    return changes


def count_changes(changes: Sequence[RowChange]) -> ChangeCounts:
    kinds = Counter(item["kind"] for item in changes)
    return {"added": kinds["added"], "changed": kinds["changed"], "removed": kinds["removed"], "moved": kinds["moved"]}


def merge_rows(
    table: TableFile, base: Sequence[Row], draft: Sequence[Row], other: Sequence[Cells], *, prefer_draft: bool = True
) -> tuple[list[Cells], list[Clash]]:
    """Merges a draft and another version of `base`. Returns the rows, and the cells that both changed differently."""
    old = dict(base)
    mine = {id: cells for id, cells in draft if not is_blank(cells)}
    added = [(id, cells) for id, cells in mine.items() if id not in old]
    theirs = dict(align_rows(table, [*base, *added], other, max([0, *old, *dict(draft)]) + 1))
    merged: list[Cells] = []
    clashes: list[Clash] = []
    for id in merge_order(mine, theirs, find_moved(base, draft)):
        was = old.get(id)
        own = mine.get(id)
        their = theirs.get(id)
        if own == their or was in (own, their):
            cells = their if own == was else own
        elif own is None or their is None:
            one, two = (", ".join(side or ["(removed)"]) for side in (own, their))
            clashes.append({"key": table.label(old[id]), "column": "", "draft": one, "other": two})
            cells = own if prefer_draft else their
        else:
            cells = []
            for at, (column, one, two) in enumerate(zip(table.columns, own, their, strict=True)):
                former = None if was is None else was[at]
                if is_clash := one != two and former not in (one, two):
                    clashes.append({"key": table.label(own), "column": column, "draft": one, "other": two})
                cells.append(two if one == former or (is_clash and not prefer_draft) else one)
        merged += [] if cells is None else [cells]
    return merged, clashes


def merge_order(mine: Mapping[int, Cells], theirs: Mapping[int, Cells], moved: set[int]) -> Iterator[int]:
    """Yields the row IDs of a merge, in the order of `theirs`.

    A row that the draft `mine` has added or moved follows the same row as in the draft.
    """
    following = defaultdict[int, list[int]](list)
    anchor = 0
    for id in mine:
        if id in theirs and id not in moved:
            anchor = id
        else:
            following[anchor].append(id)
    yield from following[0]
    for id in theirs:
        if id not in moved or id not in mine:
            yield id
            yield from following.get(id, ())
