"""The model of a week with mistakes. It knows the right configuration and the one in force, and nothing of the bus."""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from itertools import pairwise

from support.week.judge import Judge, Row, Write

RIGHT_WAYS = {"A": "shop", "B": "spare", "C": "shop spare"}
RIGHT_QTY = 1


class Ways:
    """The routing table, as "From git to production" describes it."""

    def __init__(self, in_git: Mapping[str, str]) -> None:
        self.in_git = dict(in_git)
        self.in_force = dict(in_git)
        self.edited = dict(in_git)
        """The rows of git with the operator's edits."""
        self.is_undecided = False

    def edit(self, sku: str, to: str) -> None:
        self.in_force[sku] = to
        self.edited[sku] = to

    def deploy(self) -> None:
        self.in_force = dict(self.edited)
        self.is_undecided = self.edited != self.in_git

    def decide(self, restores: bool) -> None:
        self.in_force = dict(self.edited if restores else self.in_git)
        self.edited = dict(self.in_force)
        self.is_undecided = False


class MistakeJudge(Judge):
    """Here the shop and the spare are two warehouses, and a row may come again with another quantity."""

    def __init__(self, steps: Sequence[str], overwrites: bool) -> None:
        super().__init__(steps, overwrites)
        self._targets = defaultdict[str, set[str]](set)
        self._quantities = defaultdict[str, set[int]](set)
        self._excused: list[tuple[str, str]] = []

    def allow(self, row: Row, ways: Mapping[str, str], qty: int) -> None:
        """A configuration is in force while the bus has this row. A held row may get its quantity from one
        configuration, and its targets from a later one."""
        self._targets[row.id].update(ways[row.sku].split())
        self._quantities[row.id].add(qty)

    def allow_repeat(self, writes: Iterable[Write], rule: str) -> None:
        self._excused += [(write.target, write.id) for write in writes]

    def check(self, writes: Sequence[Write]) -> None:
        self.check_order(writes)
        for write in writes:
            is_asked = write.target in self._targets[write.id] and write.qty in self._quantities[write.id]
            assert write.qty is None or is_asked, f"no configuration has asked for {write}"
        for key, quantities in _list_quantities(writes).items():
            repeats = sum(before == after for before, after in pairwise(quantities))
            assert repeats <= self._excused.count(key), f"R13, R21: {key} was written twice: {quantities}"

    def check_end(self, writes: Sequence[Write]) -> None:
        super().check_end(writes)
        quantities = _list_quantities(writes)
        for row in self.rows.values():
            if not self.has_newer(row.id, self.rows):
                for target in RIGHT_WAYS[row.sku].split():
                    got = quantities[target, row.id]
                    assert got[-1:] == [RIGHT_QTY], f"{target} has got {row.id} with the quantities {got}"

    def count_wrong(self, writes: Sequence[Write], target: str) -> int:
        ids = {write.id for write in writes if write.target == target}
        return sum(target not in RIGHT_WAYS[self.rows[id].sku] for id in ids)


def _list_quantities(writes: Sequence[Write]) -> dict[tuple[str, str], list[int | None]]:
    quantities = defaultdict(list)
    for write in writes:
        quantities[write.target, write.id].append(write.qty)
    return quantities
