"""Explains to an editor how esb reads each condition cell, and warns of cells that are read as plain text although they
look like a condition.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import cache
from itertools import islice

from esb.config.tables.column_reader import MAX_SAMPLED_ROWS, ColumnReader
from esb.config.tables.condition_parser import EXACTLY
from esb.config.tables.misread_cells import CellReader, MisreadCell
from esb.features.tables.conditions import MAX_NAMED_ROWS, open_reader, warn_of_unreachable
from esb.features.tables.responses import CellOffer, CellProblem, CellReading, RowChange
from esb.features.tables.table import Cells, Row, Table
from esb.message.csv.column_names import spell_columns

Cell = tuple[str, str]
"""The name of a column, and a text in it."""


def _readers_of(table: Table) -> dict[str, CellReader]:
    """Returns the parser of each column with conditions. The first place in the configuration that names a column
    counts.
    """
    readers: dict[str, CellReader] = {}
    for use in table.uses:
        for name, spelled in zip(table.columns, table.columns_of(use), strict=True):
            if spelled in use.options.get("when", ()):
                readers.setdefault(name, open_reader(table, use))
    return readers


def _open_column(table: Table, rows: Sequence[Row], name: str, reader: CellReader) -> ColumnReader:
    at = table.columns.index(name)
    return ColumnReader(reader, name, [cells[at] for _, cells in rows[:MAX_SAMPLED_ROWS]])


def _searches_of(table: Table, rows: Sequence[Row]) -> dict[str, Callable[[str], MisreadCell | None]]:
    """Returns a checker for each condition column of a table, which finds a cell that looks like a condition but is
    read as plain text.
    """
    searches: dict[str, Callable[[str], MisreadCell | None]] = {
        name: _open_column(table, rows, name, reader).find_misread for name, reader in _readers_of(table).items()
    }
    if table.kind == "routing" and "on" in table.use.options:
        searches.setdefault("key", open_reader(table, table.use).find_misread_key)
    return searches


def read_cells(table: Table, rows: Sequence[Row], cells: Iterable[Cell]) -> list[CellReading]:
    """Explains in words how each distinct condition cell is read, with a warning if it is misread. Blocks."""
    readers = _readers_of(table)
    searches = _searches_of(table, rows)
    readings = []
    for column, text in dict.fromkeys(cell for cell in cells if cell[0] in searches):
        misread = searches[column](text)
        if column in readers or misread:
            readings.append(_read_cell(column, text, readers.get(column), misread))
    return readings


def _read_cell(column: str, text: str, reader: CellReader | None, misread: MisreadCell | None) -> CellReading:
    """Explains in words what one condition cell means, with a warning and other spellings if it is misread.

    The key of a table with `on` has no `reader`.
    """
    meaning = "only this exact key" if reader is None else reader.describe(text)
    offers: list[CellOffer] = []
    if reader is not None and (misread or not meaning):
        cells = [*misread.spellings, EXACTLY + text.strip()] if misread else reader.find_spellings(text)
        offers = [{"cell": cell, "meaning": reader.describe(cell)} for cell in cells]
    sentences = []
    if misread:
        sentences = [f"This {misread.problem}", misread.advice]
    elif reader is not None and offers:
        sentences = [reader.warn_of_units(text)]
    warning = " ".join(f"{sentence}." for sentence in sentences if sentence)
    return {"column": column, "cell": text, "meaning": meaning, "warning": warning, "offers": offers}


def cells_of_rows(table: Table, rows: Iterable[Cells]) -> Iterator[Cell]:
    """All cells of these rows."""
    for cells in rows:
        yield from zip(table.columns, cells, strict=True)


def cells_of_changes(table: Table, changes: Iterable[RowChange]) -> Iterator[Cell]:
    """The changed cells, and all cells of added rows."""
    for change in changes:
        cells = cells_of_rows(table, [change["cells"]])
        yield from (cell for cell in cells if change["kind"] == "added" or cell[0] in change["before"])


def cells_of_edits(table: Table, edits: Iterable[Mapping[str, object]]) -> Iterator[Cell]:
    """The cells that these valid edits have written."""
    for edit in edits:
        cells = edit.get("cells")
        if isinstance(cells, Mapping):
            yield from zip(spell_columns(list(cells), table.columns), cells.values(), strict=True)


def find_warnings(table: Table, rows: Sequence[Row]) -> list[CellProblem]:
    """Returns warnings for the first rows that never match, and the first cells that are misread. Blocks."""
    return [*warn_of_unreachable(table, rows), *islice(_warn_of_misread(table, rows), MAX_NAMED_ROWS)]


def _warn_of_misread(table: Table, rows: Sequence[Row]) -> Iterator[CellProblem]:
    searches = [(table.columns.index(name), cache(find)) for name, find in _searches_of(table, rows).items()]
    for number, (id, cells) in enumerate(rows if searches else (), 1):
        for at, find in searches:
            misread = find(cells[at])
            if misread:
                yield {
                    "table": table.name,
                    "row": id,
                    "number": number,
                    "column": table.columns[at],
                    "text": misread.message,
                    "is_misread": True,
                }
