"""Notices the rows of a table that look like totals, a header or a title. Each stays a row, because it may be one."""

from __future__ import annotations

import json
import re
from collections import deque
from collections.abc import Sequence
from decimal import Decimal
from itertools import accumulate
from typing import Final, NamedTuple

from esb import GuessedRows, HeaderRule, Mark, cell_number, note_guess

KEPT_ROWS: Final = 100
"""The last rows that a reader keeps for this check, so that it need not add up each row."""
_SUM_ENDINGS: Final = ("tota+(l(e|es|s|t|i)?|ux)", "sum(me|men|a|ma)?", "gesamt(betrag|ergebnis)?", "razem", "celkem")
_SUM_WORDS: Final = rf"((grand|sub)\W?|end|gesamt|zwischen|ins)?({'|'.join(_SUM_ENDINGS)})"
_WORD: Final = re.compile(
    rf"\W*({_SUM_WORDS}|anzahl|count|ende?|eof|trailer|footer)"
    r"(\W+(\d[\d.,]*|[a-z]{3}|rows|records|general))*\W*",
    re.IGNORECASE,
)
_LETTERS: Final = re.compile(r"[^\W\d]{4}")
"""More letters than a currency has."""
_NUMBERED: Final = re.compile(r"[0-8]")
"""A label has no digit, is a record type of nines, or has a word for totals."""
_ENDINGS: Final = {re.split(r"\W", ending)[0].encode(): re.compile(rf"{ending}\b".encode()) for ending in _SUM_ENDINGS}
"""Each pattern by its fixed beginning, which is found in a block of rows much faster than `_LABEL`."""
_LABEL: Final = re.compile(rf"\b({_SUM_WORDS})\b", re.IGNORECASE)
_MINUS: Final = re.compile(r"[-\u2212](?:(?<!\w.)|(?!\w))")
"""Finds the sign before or behind a number, but no hyphen within a day or a code."""


class FoundTitle(NamedTuple):
    """A title line that was detected above a table's header, and that no option declares.

    It has the `width` of its table, and in `cure` the option with the value that would skip it.
    """

    width: int
    cure: tuple[str, str | int]


class LineWatch:
    """Watches the rows of one table, and gives a notice for those that look like totals, a header or a title.

    It gets the rows in their order, each before the reader yields it. `columns` are the declared names of a table
    without a header. With a `foot` of 0 no line is taken for totals. Only a table with a found `title` is searched for
    more titles.
    """

    def __init__(self, columns: Sequence[str], foot: int | None, title: FoundTitle | None = None) -> None:
        self._names = [name.strip().lower() for name in columns]
        self._foot = foot
        self._count = 0
        self._tail: deque[Sequence[str]] = deque(maxlen=KEPT_ROWS)
        self._subtotals: deque[Sequence[str]] = deque(maxlen=KEPT_ROWS)
        self._subtotal_at = 0
        self._ends_with_totals = False
        self._title = title
        self._ends_with_title = False
        self.totals_numbers: list[int] = []
        """The numbers of the rows that were noted as totals."""

    def has_title(self, rows: Sequence[Sequence[str]]) -> bool:
        """Returns whether one of these rows looks like a title. False if no title was found above the header."""
        title = self._title
        return title is not None and any(HeaderRule.is_title(cells, title.width) for cells in rows)

    def is_plain(self, text: str) -> bool:
        """Whether the rows of this text are certainly neither totals nor a header."""
        if self._names and self._has_names(text.lower()):
            return False
        if self._foot == 0:
            return True
        lower = text.encode(errors="replace").lower()  # `str.lower` is slow beyond ASCII
        return not any(stem in lower and ending.search(lower) for stem, ending in _ENDINGS.items())

    def _has_names(self, text: str) -> bool:
        return all(name in text for name in self._names)

    def add_plain(self, rows: Sequence[Sequence[str]]) -> None:
        """Records rows that certainly are no totals, header or title, without checking each.

        The caller has made sure that none is a title, and that their text `is_plain`.
        """
        if rows:
            self._note_title()
            self._note_inner_totals()
        self._count += len(rows)
        self._tail.extend(rows)

    def add(self, cells: Sequence[str]) -> None:
        """Checks whether the next row looks like totals, a header or a title. Totals and titles are noted with the row
        after it, because the last line needs other advice.
        """
        self._note_title()
        self._note_inner_totals()
        self._count += 1
        if not self.is_plain(" ".join(cells)):
            self._note_header(cells)
            self._ends_with_totals = self._foot != 0 and self._adds_up(cells)
        if self._ends_with_totals:
            self._subtotals.append(cells)
            self._subtotal_at = self._count
        else:
            self._ends_with_title = self.has_title([cells])
        self._tail.append(cells)

    def finish(self, width: int | None = None) -> None:
        """Gives a notice at the end of the table if its last row looks like totals or a title. For that row weaker
        signs are enough.

        The cells beyond `width` may be shifted, so the row above is not compared by them.
        """
        self._note_last_totals(width)
        if self._foot != 0:
            self._note_title(foot=(self._foot or 0) + 1)

    def _note_title(self, foot: int = 0) -> None:
        if self._title is None or not self._ends_with_title:
            return
        self._ends_with_title = False
        option, value = self._title.cure
        setting = f"{option} = {json.dumps(value)}"
        remedy = f"leave it out by a keep or by the foot of the read, or write {setting} if it is a row"
        meaning = "a line below the header looks like a title, and is read as a row"
        rows = GuessedRows((self._count,), cure=self._title.cure, foot=foot)
        note_guess(meaning, remedy, is_information="unless strict", rows=rows)

    def _note_last_totals(self, width: int | None) -> None:
        if self._foot is not None or self._count < 2:
            self._note_inner_totals()
            return
        *above, last = self._tail
        if width is not None and not "".join(last[width:]).strip():
            above[-1] = above[-1][:width]
        if self._ends_with_totals or _is_totals(last, above, self._count - 1):
            self._ends_with_title = False
            self.totals_numbers.append(self._count)
            remedy = "write foot = 1 in the read to leave it out, or foot = 0 if it is a row"
            meaning = "the last line of a table looks like totals, and is read as a row"
            note_guess(meaning, remedy, is_notice=True, rows=GuessedRows((self._count,), cure=("foot", 0), foot=1))

    def _note_inner_totals(self) -> None:
        if self._ends_with_totals:
            self._ends_with_totals = False
            self.totals_numbers.append(self._count)
            remedy = "leave it out by a keep or by the foot of the read, or write foot = 0 if it is a row"
            meaning = "a line within a table looks like totals, and is read as a row"
            note_guess(meaning, remedy, is_notice=True, rows=GuessedRows((self._count,), cure=("foot", 0)))

    def _note_header(self, cells: Sequence[str]) -> None:
        if [cell.strip().lower() for cell in cells] == self._names:
            remedy = "write header = true in the read, or leave the line out by a keep"
            meaning = "a line has the names of the declared columns, and is read as a row"
            note_guess(meaning, remedy, is_notice=True, rows=GuessedRows((self._count,)))

    def _adds_up(self, cells: Sequence[str]) -> bool:
        """Whether a row has a label such as "Total", and the sums of the rows or of the subtotals above it.

        The rows count from the last subtotal on.
        """
        labels = [cell.strip() for cell in cells if _LABEL.search(cell)]
        if not labels:
            return False
        size = self._count - 1 - self._subtotal_at
        group = list(self._tail)[-size:] if size else list(self._subtotals)
        is_subtotal = bool(self._subtotals) or labels[0].lower().startswith(("sub", "zwischen"))
        if len(group) < (1 if is_subtotal else 2):
            return False
        is_longer = size > KEPT_ROWS and _WORD.fullmatch(labels[0]) is not None
        return _has_only_sums(cells, group, is_longer=is_longer)


def _has_only_sums(cells: Sequence[str], group: Sequence[Sequence[str]], *, is_longer: bool) -> bool:
    """Whether a row totals the rows of `group`: it has a sum, and each other cell is empty, a label, or as above.

    The label alone is not enough: a firm can be called Total too. With `is_longer` the first rows of the group are
    unknown.
    """
    has_sum = False
    for at, cell in enumerate(cells):
        if not cell.strip() or _LABEL.search(cell):
            continue
        total = _number(cell)
        known = sum(_number(row[at]) for row in group if at < len(row)) if total else 0
        if known and (total == known or (is_longer and total > known > 0)):
            has_sum = True
        elif cell not in group[-1][at : at + 1]:
            return False
    return has_sum


def _is_totals(last: Sequence[str], above: Sequence[Sequence[str]], count: int) -> bool:
    """Returns whether the last row of a table looks like a line of totals.

    It does if it has only numbers beside a word for totals, or if it is unlike the row above and has a count or a sum.
    """
    filled = {at: cell.strip() for at, cell in enumerate(last) if cell.strip()}
    words = [at for at, cell in filled.items() if _WORD.fullmatch(cell)]
    if words and not any(_LETTERS.search(cell) for at, cell in filled.items() if at not in words):
        return not any(_WORD.fullmatch(cell) for row in above for cell in row[words[0] : words[0] + 1])
    is_sparse = len(filled) < sum(bool(cell.strip()) for cell in above[-1])
    if _is_code(filled.get(0, ""), above) or not (is_sparse or _NUMBERED.search("".join(above[-1][:1]))):
        return False
    rows = (*above, last)
    columns = ([row[at] for row in rows if at < len(row)] for at in filled if at)
    return any(_sums_up(column, count, may_count=len(filled) <= 2) for column in columns)


def _is_code(label: str, above: Sequence[Sequence[str]]) -> bool:
    """Whether the first cell of a row is a record's code and no label of totals, as `A4` is, or `A99` below `A98`."""
    if _NUMBERED.search(label):
        return not any(map(_WORD.fullmatch, label.split()))
    return label.endswith("9") and f"{label[:-1]}8" in above[-1][:1]


def _sums_up(column: Sequence[str], count: int, *, may_count: bool) -> bool:
    """Whether the last number of a column looks like a total: the sum of the `count` rows above it, or their count.

    The count may include header and foot. Of a long table only the last rows are known, and a single row is seldom
    larger than their sum.
    """
    if not may_count and _is_no_sum(column[-1], column[:-1]):
        return False
    *above, total = map(_number, column)
    is_sum = sum(map(bool, above)) > 1 and (total == sum(above) or (count >= KEPT_ROWS and total > sum(above) > 0))
    is_count = may_count and count > 1 and total - count in (0, 1, 2)
    return (is_sum or is_count) and above[-1:] != [total - 1]  # else the column numbers the rows


def _is_no_sum(cell: str, above: Sequence[str]) -> bool:
    """Whether a cell is certainly too small to be the sum of the cells above it.

    Without negative numbers, the first rows mostly show that.
    """
    if _MINUS.search(" ".join(above)):
        return False
    total = _number(cell)
    sums = accumulate(map(_number, above), initial=Decimal(0))
    return total <= 0 or any(so_far > total for so_far in sums)


def _number(cell: str) -> Decimal:
    """The number of a cell, whose last comma or point is its decimal mark; 0 for any other text."""
    mark: Mark = "," if cell.rfind(",") > cell.rfind(".") else "."
    return cell_number(cell.strip(), mark) or Decimal(0)
