"""Merges the orders that two sides have given to the rows of a table. Pure."""

from collections import defaultdict, deque
from collections.abc import Collection, Iterator, Sequence
from itertools import chain, product

from esb.features.tables.differences import find_moved
from esb.features.tables.table import Row


class Ordering:
    """The order of the rows on one side of a merge.

    `guessed` are rows that have the ID of an old row, but may be new.
    """

    def __init__(self, base: Sequence[Row], rows: Sequence[Row], guessed: Collection[int] = ()) -> None:
        self.rows = rows
        self.places = {id: at for at, (id, _) in enumerate(rows)}
        self.former_places = {id: at for at, (id, _) in enumerate(base)}
        self.moved = find_moved(base, rows)
        self.new = {id for id in self.places if id not in self.former_places or id in guessed}

    def has_above(self, upper: int, lower: int) -> bool:
        return upper in self.places and lower in self.places and self.places[upper] < self.places[lower]

    def demands(self, upper: int, lower: int, other: Ordering) -> bool:
        """Whether the merge must have `upper` above `lower` for this side.

        Each order counts, unless this side has only left it as it was, and the other side has reversed it.
        """
        if not self.has_above(upper, lower):
            return False
        is_chosen = upper in self.new or lower in self.new or self.former_places[upper] > self.former_places[lower]
        return is_chosen or not other.has_above(lower, upper)


def weave_orders(first: Ordering, second: Ordering, overruled: Collection[int] = ()) -> list[int]:
    """Returns the IDs of the rows of both sides, each where the side that has added or moved it has put it.

    A place is the gap between two rows that nobody has moved, so no row follows a neighbour that was moved away.
    `first` places the rows that both have added or moved, and the `overruled` rows.
    """
    common = first.places.keys() & second.places.keys()
    unmoved = _find_unmoved(first, second)
    of_second = (second.places.keys() - common) | (second.moved - first.moved).difference(overruled)
    first_gaps = _group_by_gap(first, unmoved, first.places.keys() - of_second)
    second_gaps = _group_by_gap(second, unmoved, of_second)
    order = _interleave(first, second, first_gaps[0], second_gaps[0])
    for id in first.places:
        if id in unmoved:
            order.append(id)
            if id in first_gaps or id in second_gaps:
                order += _interleave(first, second, first_gaps[id], second_gaps[id])
    return order


def _find_unmoved(first: Ordering, second: Ordering) -> set[int]:
    return (first.former_places.keys() & first.places.keys() & second.places.keys()) - first.moved - second.moved


def _group_by_gap(side: Ordering, unmoved: set[int], placed: set[int]) -> defaultdict[int, list[int]]:
    """Groups the `placed` rows by the unmoved row above them, or by 0 at the top."""
    gaps = defaultdict[int, list[int]](list)
    above = 0
    for id in side.places:
        if id in unmoved:
            above = id
        elif id in placed:
            gaps[above].append(id)
    return gaps


def _interleave(first: Ordering, second: Ordering, first_ids: list[int], second_ids: list[int]) -> list[int]:
    """Orders the rows that both sides have put into one gap. Those of `first` lead, unless a side demands otherwise."""
    waiting = deque(second_ids)
    shared = [id for id in second_ids if id in first.places]
    order = []
    for id in first_ids:
        rivals = second_ids if id in second.places else shared
        above = [rival for rival in rivals if first.demands(rival, id, second) or second.demands(rival, id, first)]
        while above and waiting and not second.has_above(above[-1], waiting[0]):
            order.append(waiting.popleft())
        order.append(id)
    return [*order, *waiting]


def find_contested(first: Ordering, second: Ordering) -> set[int]:
    """Returns the IDs of the rows about whose place the orders of the two sides conflict."""
    order = weave_orders(first, second)
    moved = first.moved | second.moved
    common = first.places.keys() & second.places.keys()
    contested = set[int]()
    for pair in chain(_find_broken(order, first, second), _find_broken(order, second, first)):
        contested |= (pair & common & moved) or (pair & common & first.new & second.new) or (pair & common)
    if moved_twice := first.moved & second.moved:
        first_gaps = _group_by_gap(first, common - moved, moved_twice)
        second_gaps = _group_by_gap(second, common - moved, moved_twice)
        for above, ids in first_gaps.items():
            contested |= set(ids).difference(second_gaps[above])
    return contested


def list_undecided(first: Ordering, second: Ordering) -> Iterator[tuple[int, int]]:
    """Yields each pair of rows that the two sides have added at the same place. Nobody has chosen their order."""
    common = first.places.keys() & second.places.keys()
    unmoved = _find_unmoved(first, second)
    second_gaps = _group_by_gap(second, unmoved, second.new - common)
    for above, ids in _group_by_gap(first, unmoved, first.new - common).items():
        yield from product(ids, second_gaps[above])


def settle_order(winner: Ordering, loser: Ordering) -> list[int]:
    """Returns an order that has all that the winner demands, and those moves of the loser that do not disturb it."""
    overruled = set[int]()
    while True:
        order = weave_orders(winner, loser, overruled)
        disturbing = loser.moved.intersection(chain.from_iterable(_find_broken(order, winner, loser)))
        if disturbing <= overruled:
            return order
        overruled |= disturbing


def _find_broken(order: Sequence[int], side: Ordering, other: Ordering) -> Iterator[set[int]]:
    """Yields the pairs of rows that `order` has the other way round than `side` demands."""
    places = {id: at for at, id in enumerate(order)}
    displaced = find_moved(side.rows, [(id, []) for id in order])
    # Each such pair has a row in both sets. The smaller one keeps a large table from being compared row by row.
    for id in min(displaced, side.moved | side.new, key=len):
        for second_id in side.places:
            upper, lower = (id, second_id) if places[id] > places[second_id] else (second_id, id)
            if side.demands(upper, lower, other):
                yield {id, second_id}
