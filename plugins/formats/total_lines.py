"""Notices a last row of a table that looks like a line of totals. The row stays a row, because it may be one."""

from __future__ import annotations

import re
from collections.abc import Sequence
from decimal import Decimal
from typing import Final

from esb import GuessedRows, Mark, cell_number, note_guess

KEPT_ROWS: Final = 100
"""The last rows that a reader keeps for this check, so that it need not add up each row."""
_WORD: Final = re.compile(
    r"\W*((grand|sub)\W?)?(tota+l(e|es|s|t|i)?|totaux|(end|gesamt|zwischen)?sum(me|men|a|ma)?|(ins)?gesamt(betrag|ergebnis)?"
    r"|razem|celkem|anzahl|count|ende?|eof|trailer|footer)(\W+(\d[\d.,]*|[a-z]{3}|rows|records|general))*\W*",
    re.IGNORECASE,
)
_LETTERS: Final = re.compile(r"[^\W\d]{4}")
"""More letters than a currency has."""
_NUMBERED: Final = re.compile(r"[0-8]")
"""A label has no digit, is a record type of nines, or has a word for totals."""


def note_totals(rows: Sequence[Sequence[str]], count: int) -> None:
    """Checks the last of these last rows of a table that has `count` rows."""
    if len(rows) > 1 and _is_totals(rows[-1], rows[:-1], count - 1):
        remedy = "write foot = 1 in the read to leave it out, or foot = 0 if it is a row"
        meaning = "the last line of a table looks like totals, and is read as a row"
        note_guess(meaning, remedy, is_notice=True, rows=GuessedRows((count,), cure=("foot", 0), foot=1))


def _is_totals(last: Sequence[str], above: Sequence[Sequence[str]], count: int) -> bool:
    """Whether the row has only numbers beside a word for totals, or is unlike the row above and counts or adds up."""
    filled = {at: cell.strip() for at, cell in enumerate(last) if cell.strip()}
    words = [at for at, cell in filled.items() if _WORD.fullmatch(cell)]
    if words and not any(_LETTERS.search(cell) for at, cell in filled.items() if at not in words):
        return not any(_WORD.fullmatch(cell) for row in above for cell in row[words[0] : words[0] + 1])
    is_sparse = len(filled) < sum(bool(cell.strip()) for cell in above[-1])
    is_code = _NUMBERED.search(label := filled.get(0, "")) and not any(map(_WORD.fullmatch, label.split()))
    if is_code or not (is_sparse or _NUMBERED.search("".join(above[-1][:1]))):
        return False
    columns = [[_number(row[at]) for row in (*above, last) if at < len(row)] for at in filled if at]
    return any(_sums_up(column, count, may_count=len(filled) <= 2) for column in columns)


def _sums_up(column: Sequence[Decimal], count: int, *, may_count: bool) -> bool:
    """Whether the last number is the sum of `count` rows, or their count with or without header and foot. Of a long
    table only the last rows are known, and a single row is seldom larger than their sum."""
    *above, total = column
    is_sum = sum(map(bool, above)) > 1 and (total == sum(above) or (count >= KEPT_ROWS and total > sum(above) > 0))
    is_count = may_count and count > 1 and total - count in (0, 1, 2)
    return (is_sum or is_count) and above[-1:] != [total - 1]  # else the column numbers the rows


def _number(cell: str) -> Decimal:
    """The number of a cell, whose last comma or point is its decimal mark; 0 for any other text."""
    mark: Mark = "," if cell.rfind(",") > cell.rfind(".") else "."
    return cell_number(cell.strip(), mark) or Decimal(0)
