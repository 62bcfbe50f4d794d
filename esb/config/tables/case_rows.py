"""The rows of a routing table as data. Pure.

The first rows have a case each, because pages and explanations list them. A later row shares the case of the first row
that ends as it does, and whose key has the same form. So checks and compilers walk few cases in any table.
"""

import re
from collections.abc import Hashable, Mapping, Sequence
from functools import cached_property
from itertools import groupby
from typing import Final

from msgspec import Struct

from esb.expressions.case_list import LiteralIndex
from esb.message.values.value_rules import has_no_value

MAX_LISTED_ROWS: Final = 100

_SIGN: Final = re.compile(r"\W")
_LETTER: Final = re.compile(r"[^\W\d]")
_ESCAPES: Final = str.maketrans({"\\": "\\\\", '"': '\\"', "\n": "\\n", "\r": "\\r"})


class RowEnding(Struct, frozen=True, gc=False):
    """The cells of a row that say what happens to its messages."""

    to: str
    map: str
    drop: str


class CaseRow(Struct, frozen=True, gc=False):
    """One row. `condition` is its key, or in a table with `when` the description of its cells."""

    name: str
    condition: str
    ending: RowEnding
    note: str


class CaseRows(Struct, frozen=True, dict=True):
    """All rows of the routing table in the file `name`. `on` is the expression that their keys are compared with, or
    None in a table with `when`."""

    name: str
    on: str | None
    rows: tuple[CaseRow, ...]

    @property
    def is_listed(self) -> bool:
        """Whether the table is short enough to be shown row by row."""
        return len(self.rows) <= MAX_LISTED_ROWS

    @cached_property
    def case_indexes(self) -> Sequence[int]:
        """For each row, the index of its case."""
        indexes = []
        shared: dict[Hashable, int] = {}
        count = 0
        for at, row in enumerate(self.rows):
            form = None if self.on is None else _form_of(row.condition)
            first = shared.setdefault((row.ending, form), count)
            index = count if at < MAX_LISTED_ROWS else first
            count += index == count
            indexes.append(index)
        return indexes

    @cached_property
    def first_rows(self) -> Mapping[int, int]:
        """For each case, the index of its first row."""
        first: dict[int, int] = {}
        for at, index in enumerate(self.case_indexes):
            first.setdefault(index, at)
        return first

    @cached_property
    def key_runs(self) -> Sequence[LiteralIndex]:
        """The index of each run of rows with keys, and of each run with empty ones."""
        runs: list[LiteralIndex] = []
        for _, keys in groupby([row.condition for row in self.rows], has_no_value):
            runs.append(LiteralIndex(list(zip(keys, strict=True)), runs[-1].cases.stop if runs else 0))
        return runs

    def when(self, row: int) -> str:
        """The condition of a row, as a case would have it."""
        condition = self.rows[row].condition
        return condition if self.on is None else f"({self.on}) == {quote_cel(condition)}"


def _form_of(key: str) -> Hashable:
    """What the checks of an expression can find wrong with a key: its letters, separators or decimal places."""
    if key.isalnum():
        return key.isdigit()
    places = None if _LETTER.search(key) else len(key.partition(".")[2])
    return frozenset(_SIGN.findall(key)), places


def quote_cel(text: str) -> str:
    """The text as a CEL string literal."""
    return f'"{text.translate(_ESCAPES)}"'


def find_changed_rows(old: CaseRows, new: CaseRows) -> tuple[Sequence[int], Sequence[int]]:
    """Returns the indexes of the rows in each version that the other version lacks, or has in another order."""
    if old.on != new.on:
        return range(len(old.rows)), range(len(new.rows))
    if old.rows == new.rows:
        return (), ()
    common = set(old.rows) & set(new.rows)
    pairs = zip(filter(common.__contains__, old.rows), filter(common.__contains__, new.rows), strict=False)
    kept = {was for was, now in pairs if was == now}
    return (
        [at for at, row in enumerate(old.rows) if row not in kept],
        [at for at, row in enumerate(new.rows) if row not in kept],
    )
