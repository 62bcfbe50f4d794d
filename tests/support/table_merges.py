"""Random edits of a table whose rows keep their true identities, and a judge of what a merge makes of two of them."""

from collections.abc import Iterator
from itertools import combinations, count
from random import Random
from types import SimpleNamespace

from esb.features.tables.table import Cells, Row, TableFile

HEADER = "country,postcode,kg,to,note"
CONDITIONS = {"when": {"country": "body.country", "postcode": "body.zip", "kg": "body.kg"}}
ROW_COUNT = 12


def open_table(options: dict = CONDITIONS, header: str = HEADER) -> TableFile:
    """An empty routing table, or a lookup if the options have a key."""
    kind = "lookup" if "key" in options else "routing"
    return TableFile(SimpleNamespace(name="t.csv", file="t.csv", kind=kind, options=options), f"{header}\n".encode())


class Editor:
    """Makes rows and edits. Only the postcode is unique, so rows resemble each other as they do in real tables."""

    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        self.ids = count(1)
        self.postcodes = count(10_000)

    def make_cell(self, at: int) -> str:
        choices = [
            ["DE", "DE", "DE", "AT", "CH", "FR"],
            [str(next(self.postcodes))],
            ["", "<= 10", "<= 20", "<= 30", "> 30"],
            ["leipzig", "wien", "koeln", "hamburg", "lyon"],
            ["", "", "heavy", "since May", "ask Anna"],
        ]
        return self.random.choice(choices[at])

    def make_row(self) -> Row:
        return next(self.ids), [self.make_cell(at) for at in range(5)]

    def edit(self, base: list[Row]) -> list[Row]:
        """Makes one to three edits: each sets a cell, or adds, removes or moves a row."""
        rows = list(base)
        for _ in range(self.random.randint(1, 3)):
            kind = self.random.choice(["condition", "result", "add", "remove", "move"])
            at = self.random.randrange(len(rows))
            if kind == "add":
                rows.insert(self.random.randint(0, len(rows)), self.make_row())
            elif kind == "remove":
                del rows[at]
            elif kind == "move":
                rows.insert(self.random.randrange(len(rows)), rows.pop(at))
            else:
                column = self.random.choice([0, 1, 2] if kind == "condition" else [3, 4])
                id, cells = rows[at]
                rows[at] = id, [*cells[:column], self.make_cell(column), *cells[column + 1 :]]
        return rows


def make_pair(seed: int) -> tuple[list[Row], list[Row], list[Row]]:
    """Returns the rows of a table, and two edited versions of them."""
    editor = Editor(seed)
    base = [editor.make_row() for _ in range(ROW_COUNT)]
    return base, editor.edit(base), editor.edit(base)


def find_faults(base: list[Row], one: list[Row], two: list[Row], merged: list[Cells], *, is_ordered: bool) -> list[str]:
    """Says why `merged` is no right result of a merge that asks nothing."""
    try:
        wanted = dict(_merge_cells(dict(base), dict(one), dict(two)))
    except ValueError as clash:
        return [str(clash)]
    if sorted(wanted.values()) != sorted(merged):
        return ["the rows differ"]
    order = sorted(wanted, key=lambda id: merged.index(wanted[id]))
    sides = [[id for id, _ in rows] for rows in (base, one, two)]
    pairs = combinations(order, 2) if is_ordered else ()
    return [f"row {upper} is above row {lower}" for upper, lower in pairs if _must_be_above(lower, upper, *sides)]


def _merge_cells(base: dict[int, Cells], one: dict[int, Cells], two: dict[int, Cells]) -> Iterator[Row]:
    for id in one | two:
        if id not in base:
            yield id, (one | two)[id]
        elif id in one and id in two:
            texts = list(zip(base[id], one[id], two[id], strict=True))
            if any(len(set(three)) == 3 for three in texts):
                raise ValueError(f"both changed a cell of row {id}")
            yield id, [second if first == old else first for old, first, second in texts]
        elif (one | two)[id] != base[id]:
            raise ValueError(f"row {id} was changed and removed")


def _must_be_above(upper: int, lower: int, base: list[int], one: list[int], two: list[int]) -> bool:
    """Whether a side has chosen this order of two rows, or both have left it so."""
    was, *now = (upper in ids and lower in ids and ids.index(upper) < ids.index(lower) for ids in (base, one, two))
    return all(now) if was else any(now)
