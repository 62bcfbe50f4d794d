"""The model of a week. It knows what was sent and what the other systems have got, and nothing of the bus."""

import re
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import Literal, NamedTuple

from support.week.deleting_lists import DeletingLists

Lists = Literal["", "replace", "equal"]
"""How a target takes a file as its whole list: in one transaction, or row by row before it deletes the others."""


class Row(NamedTuple):
    """One business record. `id` rises with the time, so it is also the value of its `sku`. A correction keeps it."""

    id: str
    sku: str
    qty: str = "1"
    code: str = "B"
    terms: str = "net"


class Write(NamedTuple):
    """A row has taken effect at a target."""

    target: str
    id: str
    qty: int | None = None

    @property
    def step(self) -> tuple[str, str]:
        """The spare target stands in for the shop, so a row must reach only one of them."""
        return self.target.replace("spare", "shop"), self.id


def find_ids(text: str) -> list[str]:
    return re.findall(r"row\d{3}", text)


class Judge:
    def __init__(self, steps: Sequence[str], overwrites: bool, lists: Lists = "") -> None:
        self.rows: dict[str, Row] = {}
        self._lists, self._file_of = lists, dict[str, list[str]]()
        self.deleting_lists = DeletingLists()
        self.given_up: set[str] = set()
        """Rows that the operator has discarded of their own will. A discard on the advice of esb excuses nothing."""
        self.insisted: set[str] = set()
        """Rows that the operator has told to overwrite a newer value."""
        self._steps, self._overwrites = steps, overwrites
        self._repeats: dict[tuple[str, str], list[str]] = {}

    def add(self, rows: Sequence[Row]) -> None:
        self.rows |= {row.id: row for row in rows}
        self._file_of |= dict.fromkeys(ids := [row.id for row in rows], ids)

    def name_file(self, id: str) -> str:
        return self._file_of[id][0]

    def with_fellows(self, id: str) -> list[str]:
        """The rows that share the fate of this one."""
        return self._file_of[id] if self._lists == "replace" else [id]

    def allow_repeat(self, writes: Iterable[Write], rule: str) -> None:
        """Each of these writes may happen once more, by this rule of the guarantees."""
        for write in writes:
            self._repeats.setdefault(write.step, []).append(rule)

    def has_newer(self, id: str, others: Iterable[str]) -> bool:
        return self._overwrites and any(self._outdates(other, id) for other in others)

    def _outdates(self, other: str, id: str) -> bool:
        if self._lists and self._file_of[other] > self._file_of[id]:
            return True
        return self._lists != "replace" and other > id and self.rows[other].sku == self.rows[id].sku

    def check_tables(self, tables: Mapping[str, Sequence[str]], writes: Sequence[Write]) -> None:
        """A replaced table has one whole list. Any other loses a key only by a list that lacks it."""
        for target, ids in tables.items():
            written = [write.id for write in writes if write.target == target]
            if self._lists == "replace":
                assert sorted(ids) == (self._file_of[written[-1]] if written else []), f"{target} has {ids}"
                continue
            for sku, id in {self.rows[id].sku: id for id in written}.items():
                files = [file for other, file in self._file_of.items() if other > id or other in self.insisted]
                may_be_deleted = self._lists and any(all(self.rows[it].sku != sku for it in file) for file in files)
                assert id in ids or may_be_deleted, f"{id} is missing in {target}"

    def check_order(self, writes: Sequence[Write]) -> None:
        values = [write for write in writes if write.step[0] == "shop"]
        for at, write in enumerate(values):
            before = [other.id for other in values[:at] if other.target == write.target]
            before = [other for other in before if self._concerns(other, write, at)]
            is_outdated = write.id not in self.insisted and self.has_newer(write.id, before)
            assert not is_outdated, f"R14: {write} has overwritten a newer value"

    def _concerns(self, other: str, write: Write, at: int) -> bool:
        """In a table that is kept equal, a row says something about other keys only through the list of its file."""
        if self._lists != "equal" or self.rows[other].sku == self.rows[write.id].sku:
            return True
        return self.deleting_lists.is_in_force(self.name_file(other), write.target, at)

    def check(self, writes: Sequence[Write]) -> None:
        """The rules that hold at any time."""
        self.check_order(writes)
        for step, count in Counter(write.step for write in writes).items():
            rules = self._repeats.get(step, [])
            assert count <= 1 + len(rules), f"R13, R21: {step} was written {count} times; allowed repeats: {rules}"

    def check_end(self, writes: Sequence[Write]) -> None:
        """Nothing is lost: each row has passed each step, unless a newer value of its key has."""
        for step in self._steps:
            written = {write.id for write in writes if write.step[0] == step}
            lost = [id for id in self.rows.keys() - self.given_up - written if not self.has_newer(id, written)]
            assert not lost, f"{sorted(lost)} never reached {step}"
