"""Merges two versions of a table's rows, so that both sides' edits are kept or a clash is reported. Pure."""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from functools import cache
from itertools import islice
from typing import Final

from msgspec import Struct

from esb.features.tables.conditions import open_reader
from esb.features.tables.differences import find_moved, pair_by_key
from esb.features.tables.responses import Clash
from esb.features.tables.row_identity import guess_successors, identify_rows, is_mostly_equal
from esb.features.tables.row_order import Ordering, find_contested, list_undecided, settle_order, weave_orders
from esb.features.tables.table import Cells, Row, TableFile, is_blank

MAX_COMPARED_PAIRS: Final = 250_000
"""Bounds the search for competing rows, if both sides have added hundreds of rows at one place."""


class Merged(Struct, frozen=True):
    """The rows and the clashes that result from merging two versions of a table.

    A row that the other version has keeps its ID from there, and the rest have 0.
    """

    rows: list[Row]
    clashes: list[Clash]


class _Side(Struct, frozen=True):
    """The rows of one side of a merge by ID. `guessed` rows have the ID of an old row, but may be new."""

    rows: dict[int, Cells]
    guessed: set[int]
    moved: set[int]


def merge_rows(
    table: TableFile, base: Sequence[Row], draft: Sequence[Row], other: Sequence[Row], *, prefer_draft: bool = True
) -> Merged:
    """Merges a draft and another version of `base`, whose IDs have nothing to do with those of `base`.

    Each clash is decided for the preferred side.
    """
    base, draft, other = ([row for row in side if not is_blank(row[1])] for side in (base, draft, other))
    old = dict(base)
    mine, theirs = _identify_sides(table, base, draft, [cells for _, cells in other])
    rows: dict[int, Cells | None] = {}
    clashes: list[Clash] = []
    for id in mine.rows | theirs.rows:
        rows[id], found = _merge_row(table, id, old.get(id), mine, theirs, prefer_draft)
        clashes += found
    order, found = _merge_order(table, base, mine, theirs, prefer_draft)
    clashes += found
    other_ids = {id: other_id for id, (other_id, _) in zip(theirs.rows, other, strict=True)}
    for id in mine.guessed:
        if rows[id] != theirs.rows.get(id):  # the draft goes on showing one removed and one added row
            other_ids.pop(id, None)
    return Merged([(other_ids.get(id, 0), cells) for id in order if (cells := rows[id]) is not None], clashes)


def _identify_sides(
    table: TableFile, base: Sequence[Row], draft: Sequence[Row], other: Sequence[Cells]
) -> tuple[_Side, _Side]:
    """Gives the same ID to the rows of both sides that are, or may be, the same row."""
    old = dict(base)
    mine = dict(draft)
    theirs = dict(identify_rows(table, base, other, max([0, *old, *mine]) + 1))
    only_mine = [row for row in mine.items() if row[0] not in theirs]
    come = [id for id in theirs if id not in old]
    twins = pair_by_key(table, only_mine, [theirs[id] for id in come], {})
    theirs = _rename(theirs, {come[at]: id for at, id in twins.items()})
    return _guess_side(table, base, mine, theirs), _guess_side(table, base, theirs, mine)


def _guess_side(table: TableFile, base: Sequence[Row], rows: dict[int, Cells], other: dict[int, Cells]) -> _Side:
    """Finds the new rows of a side that may be edited old rows."""
    touched = {id for id, _ in base if id not in other}
    if table.has_conditions:
        touched |= {id for id, cells in base if other.get(id) != cells} | find_moved(base, list(other.items()))
    old = dict(base)
    unshared = [row for row in rows.items() if row[0] in old or row[0] not in other]
    successors = guess_successors(table, base, unshared, touched)
    moved = find_moved(base, list(rows.items())) if table.has_conditions else set()
    return _Side(_rename(rows, successors), set(successors.values()), moved)


def _rename(rows: Mapping[int, Cells], ids: Mapping[int, int]) -> dict[int, Cells]:
    return {ids.get(id, id): cells for id, cells in rows.items()}


def _merge_row(
    table: TableFile, id: int, was: Cells | None, mine: _Side, theirs: _Side, prefer_draft: bool
) -> tuple[Cells | None, list[Clash]]:
    """Returns the cells of one row, or None if it is removed, and its clashes."""
    own = mine.rows.get(id)
    their = theirs.rows.get(id)
    is_moved_and_removed = None in (own, their) and (id in mine.moved or id in theirs.moved)
    if own == their or (was in (own, their) and not is_moved_and_removed):
        return (their if own == was else own), []
    if own is not None and their is not None:
        guesses = [side.rows[id] for side in (mine, theirs) if id in side.guessed]
        if was is None or not guesses:
            return _merge_cells(table, was, own, their, prefer_draft)
        if all(is_mostly_equal(was, cells) for cells in guesses):  # the draft's answer confirms that it is one row
            own, _ = _merge_cells(table, was, own, their, prefer_draft=True)
    clash: Clash = {
        "key": _name_row(table, was or []),
        "column": "",
        "draft": _describe_row(own, was),
        "other": _describe_row(their, was),
    }
    return (own if prefer_draft else their), ([] if own == their else [clash])


def _merge_cells(
    table: TableFile, was: Cells | None, own: Cells, their: Cells, prefer_draft: bool
) -> tuple[Cells, list[Clash]]:
    cells = []
    clashes: list[Clash] = []
    for at, (column, one, two) in enumerate(zip(table.columns, own, their, strict=True)):
        former = None if was is None else was[at]
        if is_clash := one != two and former not in (one, two):
            clashes.append({"key": _name_row(table, was or own), "column": column, "draft": one, "other": two})
        cells.append(two if one == former or (is_clash and not prefer_draft) else one)
    return cells, clashes


def _merge_order(
    table: TableFile, base: Sequence[Row], mine: _Side, theirs: _Side, prefer_draft: bool
) -> tuple[list[int], list[Clash]]:
    """Returns the order of the merged rows, and its clashes. Only in a table with conditions has it a meaning."""
    removed = {
        id
        for id, cells in base
        for side, other in ((mine, theirs), (theirs, mine))
        if id not in side.rows and other.rows.get(id) == cells and id not in other.moved
    }
    own = _order_of(base, mine, removed)
    their = _order_of(base, theirs, removed)
    if not table.has_conditions:
        return weave_orders(own, their), []
    clashes = [
        _clash_of_order(table, mine.rows[id], _describe_place(table, own, id), _describe_place(table, their, id))
        for id in sorted(find_contested(own, their))
    ]
    clashes += _find_rivals(table, mine, theirs, list_undecided(own, their))
    if not clashes:
        return weave_orders(own, their), []
    return (settle_order(own, their) if prefer_draft else settle_order(their, own)), clashes


def _find_rivals(table: TableFile, mine: _Side, theirs: _Side, pairs: Iterable[tuple[int, int]]) -> Iterator[Clash]:
    """Yields a clash for each new row of the draft that competes for messages with its new neighbour."""
    parse = cache(open_reader(table, table.use).parse)

    def is_nested(one: str, two: str) -> bool:
        try:
            return parse(one).covers(parse(two)) or parse(two).covers(parse(one))
        except ValueError:  # the cell has an error of its own
            return False

    named = set[int]()
    for own, their in islice(pairs, MAX_COMPARED_PAIRS):
        if own not in named and all(map(is_nested, table.key_of(mine.rows[own]), table.key_of(theirs.rows[their]))):
            named.add(own)
            rival = f"the other new row, “{_name_row(table, theirs.rows[their])}”"
            yield _clash_of_order(table, mine.rows[own], f"above {rival}", f"below {rival}")


def _clash_of_order(table: TableFile, cells: Cells, draft: str, other: str) -> Clash:
    return {"key": _name_row(table, cells), "column": "", "draft": draft, "other": other, "is_order": True}


def _order_of(base: Sequence[Row], side: _Side, removed: Collection[int]) -> Ordering:
    return Ordering(base, [row for row in side.rows.items() if row[0] not in removed], side.guessed)


def _list_cells(cells: Iterable[str]) -> str:
    return ", ".join(filter(None, cells))


def _name_row(table: TableFile, cells: Cells) -> str:
    return _list_cells(table.key_of(cells)) or "(any)"


def _describe_row(cells: Cells | None, was: Cells | None) -> str:
    if cells is None:
        return "(removed)"
    return "(moved)" if cells == was else _list_cells(cells)


def _describe_place(table: TableFile, side: Ordering, id: int) -> str:
    at = side.places[id]
    above = [f"below “{_name_row(table, cells)}”" for _, cells in side.rows[max(at - 1, 0) : at]]
    below = [f"above “{_name_row(table, cells)}”" for _, cells in side.rows[at + 1 : at + 2]]
    return " and ".join([*(above or ["at the top"]), *(below or ["at the end"])])
