"""Finds the changed cells of a draft that its author has probably not meant. Pure."""

import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from decimal import Decimal
from typing import Final

import msgspec

from esb.admin.serializers import format_time
from esb.config.tables.csv_cells import cell_number
from esb.features.tables.draft import DraftRows
from esb.features.tables.history import TableChange
from esb.features.tables.number_marks import UNCLEAR_NUMBER, number_columns
from esb.features.tables.responses import CellProblem, RowChange
from esb.features.tables.table import Row, Table, is_blank

MIN_SUMMED_ROWS: Final = 3
_LEADING_ZEROS: Final = re.compile(r"\b0+(?=[0-9]+\b)")
_TOTAL: Final = re.compile(
    r"(grand |sub)?(totals?|sum|summe|gesamt(summe|ergebnis)?|ergebnis|totaal|totale|suma|somme|razem):?", re.IGNORECASE
)


def find_slips(table: Table, content: DraftRows, changes: Sequence[RowChange]) -> Iterator[CellProblem]:
    """Warns of typical spreadsheet accidents: lost leading zeros, ambiguous numbers, and a line of totals."""
    yield from _lost_zeros(table, changes)
    yield from _unclear_numbers(table, content.base, changes)
    yield from _totals(table, content, changes)


def _at(table: Table, change: RowChange, column: str, text: str) -> CellProblem:
    is_there = change["kind"] != "removed"
    row, number = (change["row"], change["number"]) if is_there else (0, 0)
    return {"table": table.name, "row": row, "number": number, "column": column, "text": text}


def _lost_zeros(table: Table, changes: Sequence[RowChange]) -> Iterator[CellProblem]:
    """Warns of cells that have lost their leading zeros. Such a key shows as one removed and one added row."""
    numbers = {table.columns[at] for at in number_columns(table)[0]}
    removed = {_LEADING_ZEROS.sub("", item["key"]): item["key"] for item in changes if item["kind"] == "removed"}
    for item in changes:
        cells = dict(zip(table.columns, item["cells"], strict=True))
        pairs = [(name, was, cells[name]) for name, was in item["before"].items() if name not in numbers]
        if item["kind"] == "added" and item["key"] in removed:
            pairs.append((table.columns[table.key[0]], removed[item["key"]], item["key"]))
        for name, was, now in pairs:
            if was != now and "." not in was and _LEADING_ZEROS.sub("", was) == now:
                yield _at(table, item, name, f"{was:.60} has lost its leading zeros. Format the column as text")


def _unclear_numbers(table: Table, base: Sequence[Row], changes: Sequence[RowChange]) -> Iterator[CellProblem]:
    """Says how each new ambiguous number such as 1.250 is read.

    A column that has such numbers already is skipped, because the author has seen how they are meant.
    """
    for at in sorted(set[int]().union(*number_columns(table))):
        name = table.columns[at]
        usual = {found[-4] for _, cells in base for found in UNCLEAR_NUMBER.findall(cells[at])}
        for item in changes:
            is_new = item["kind"] == "added" or name in item["before"]
            if not is_new:
                continue
            for found in UNCLEAR_NUMBER.findall(item["cells"][at]):
                if found[-4] in usual:
                    continue
                value = _number(table, found)
                if value is not None:
                    whole = found[:-4] + found[-3:]
                    meaning = f"{whole}, not as a fraction" if value == int(whole) else f"a fraction, not as {whole}"
                    yield _at(table, item, name, f"{found} is read as {meaning}")


def _number(table: Table, text: str) -> Decimal | None:
    with suppress(ValueError):
        return cell_number(text.strip(), table.file.decimal_mark)
    return None


def _totals(table: Table, content: DraftRows, changes: Sequence[RowChange]) -> Iterator[CellProblem]:
    rows = [row for row in content.rows if not is_blank(row[1])]
    for item in (item for item in changes if item["kind"] == "added"):
        is_named = any(_TOTAL.fullmatch(cell.strip()) for cell in item["cells"][:2])
        if is_named or (item["row"] == rows[-1][0] and _has_sum(table, rows)):
            yield _at(table, item, "", "this looks like a line of totals, and would become a row of the table")


def _has_sum(table: Table, rows: Sequence[Row]) -> bool:
    """Whether a cell of the last row, other than its key, is the sum of its column."""
    for at, cell in enumerate(rows[-1][1]):
        if at in table.key:
            continue
        last = _number(table, cell)
        if last:
            above = [value for _, cells in rows[:-1] if (value := _number(table, cells[at]))]
            if len(above) >= MIN_SUMMED_ROWS and sum(above) == last:
                return True
    return False


def find_taken_back(table: Table, changes: Sequence[RowChange], past: Sequence[TableChange]) -> Iterator[CellProblem]:
    """Warns of a draft's changes that reverse an applied change, as far as the history has its rows."""
    by_key: dict[tuple[str, str], RowChange] = {(item["key"], item["kind"]): item for item in changes}
    opposite = {"added": "removed", "removed": "added", "changed": "changed"}
    for applied in past:
        _, columns, rows = msgspec.json.decode(applied.summary)
        who = ", ".join(applied.authors) or "an admin"
        reason = f": {applied.reason}" if applied.reason else ""
        text = f"takes back the change of {who} at {format_time(applied.at)}{reason}"
        if columns != table.columns:
            continue
        for row in rows:
            if (item := by_key.get((row["key"], opposite.get(row["kind"], "")))) is None:
                continue
            cells = dict(zip(columns, item["cells"], strict=True))
            reversed_cells = [
                name for name, was in row["before"].items() if name in item["before"] and cells[name] == was
            ]
            marked_columns = reversed_cells if item["kind"] == "changed" else [""]
            for name in marked_columns:
                subject = f'removing "{item["key"]:.60}"' if item["kind"] == "removed" else "this"
                yield _at(table, item, name, f"{subject} {text}")
