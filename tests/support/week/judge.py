"""The model of a week. It knows what was sent and what the other systems have got, and nothing of the bus."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Sequence
from typing import NamedTuple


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

    @property
    def step(self) -> tuple[str, str]:
        """The spare target stands in for the shop, so a row must reach only one of them."""
        return self.target.replace("spare", "shop"), self.id


def find_ids(text: str) -> list[str]:
    return re.findall(r"row\d{3}", text)


class Judge:
    def __init__(self, steps: Sequence[str], overwrites: bool) -> None:
        self.rows: dict[str, Row] = {}
        self.given_up: set[str] = set()
        """Rows that the operator has discarded of their own will. A discard on the advice of esb excuses nothing."""
        self.insisted: set[str] = set()
        """Rows that the operator has told to overwrite a newer value."""
        self._steps, self._overwrites = steps, overwrites
        self._repeats: dict[tuple[str, str], list[str]] = {}

    def allow_repeat(self, writes: Iterable[Write], rule: str) -> None:
        """Each of these writes may happen once more, by this rule of the guarantees."""
        for write in writes:
            self._repeats.setdefault(write.step, []).append(rule)

    def has_newer(self, id: str, others: Iterable[str]) -> bool:
        return self._overwrites and any(other > id and self.rows[other].sku == self.rows[id].sku for other in others)

    def check(self, writes: Sequence[Write]) -> None:
        """The rules that hold at any time."""
        values = [write for write in writes if write.step[0] == "shop"]
        for at, write in enumerate(values):
            before = [other.id for other in values[:at] if other.target == write.target]
            is_outdated = write.id not in self.insisted and self.has_newer(write.id, before)
            assert not is_outdated, f"R14: {write} has overwritten a newer value"
        for step, count in Counter(write.step for write in writes).items():
            rules = self._repeats.get(step, [])
            assert count <= 1 + len(rules), f"R13, R21: {step} was written {count} times; allowed repeats: {rules}"

    def check_end(self, writes: Sequence[Write]) -> None:
        """Nothing is lost: each row has passed each step, unless a newer value of its key has."""
        for step in self._steps:
            written = {write.id for write in writes if write.step[0] == step}
            lost = [id for id in self.rows.keys() - self.given_up - written if not self.has_newer(id, written)]
            assert not lost, f"{sorted(lost)} never reached {step}"
