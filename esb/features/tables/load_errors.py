"""Loads the configuration with the rows of a draft, and places its problems at their cells, for grid and review."""

import asyncio
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Final

from esb.dry_run.replan import Replanner
from esb.engine.bus import Bus
from esb.errors import ConfigError, DecodeError, Problem, with_hint
from esb.features.tables.conditions import warn_of_unreachable
from esb.features.tables.responses import CellProblem
from esb.features.tables.table import Row, Table, is_blank
from esb.features.tables.template_columns import find_filling_column
from esb.features.tables.trial import open_version

MAX_PROBLEMS: Final = 100


class FaultyRows(Exception):
    """The configuration cannot be loaded with these rows."""

    def __init__(self, errors: list[CellProblem]) -> None:
        super().__init__()
        self.errors = errors


def problem_of_table(table: Table, text: str) -> CellProblem:
    return {"table": table.name, "row": 0, "number": 0, "column": "", "text": text}


@asynccontextmanager
async def open_rows(bus: Bus, table: Table, rows: Sequence[Row]) -> AsyncIterator[tuple[Replanner, list[CellProblem]]]:
    """Opens planners for the table's routes with these rows. Yields them with the warnings. Raises FaultyRows."""
    try:
        data = await asyncio.to_thread(table.write, rows)
    except DecodeError as error:
        raise FaultyRows([problem_of_table(table, str(error))]) from error
    try:
        async with open_version(bus, table, data, is_draft=True) as (changed, warnings):
            yield changed, await asyncio.to_thread(list, _at_cells(table, rows, data, warnings))
    except ConfigError as error:
        raise FaultyRows(await asyncio.to_thread(list, _at_cells(table, rows, data, error.problems))) from error


async def find_load_errors(bus: Bus, table: Table, rows: Sequence[Row]) -> list[CellProblem]:
    """Returns the errors that the review would find by loading these rows."""
    try:
        async with open_rows(bus, table, rows):
            return []
    except FaultyRows as error:
        return error.errors


def _at_cells(table: Table, rows: Sequence[Row], data: bytes, problems: Sequence[Problem]) -> Iterator[CellProblem]:
    """Converts the loader's problems to problems of cells. Warnings about other files are left out."""
    if not problems:
        return
    file = table.read(data)
    filled = [(id, number) for number, (id, cells) in enumerate(rows, 1) if not is_blank(cells)]
    by_line = {record.line: (record, *row) for record, row in zip(file.rows, filled, strict=False)}
    unreachable = {item["row"]: item["text"] for item in warn_of_unreachable(table, rows)}
    for problem in problems[:MAX_PROBLEMS]:
        found = problem_of_table(table, with_hint(problem.message, problem.hint))
        is_own = Path(problem.file or "").name == table.name
        user, line = problem.used_in or ("", 0)
        if is_own and problem.line in by_line:
            record, id, number = by_line[problem.line]
            if problem.code == "W350" and id in unreachable:  # the file lacks the blank rows that the grid numbers
                found["text"] = unreachable[id]
            columns = {file.position_of(record, at)[1]: name for at, name in enumerate(table.columns)}
            column = columns.get(problem.column or 0, table.columns[0])
            found["text"] = found["text"].removeprefix(f"{column}: ")  # the place names the column already
            yield {**found, "row": id, "number": number, "column": column}
        elif problem.severity == "error" and Path(user).name == table.name and line in by_line:
            _, id, number = by_line[line]
            yield {**found, "row": id, "number": number, "column": find_filling_column(table, problem.place)}
        elif is_own or problem.severity == "error":
            yield found
