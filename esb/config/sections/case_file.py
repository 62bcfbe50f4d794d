"""`cases = { table = "partners.csv", on = 'header["x-partner"]' }`: one case for each row of a CSV file."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from difflib import SequenceMatcher
from pathlib import Path
from typing import Any, Final

from esb.config.model import Place
from esb.config.sections.csv_file import CsvFile, FileForm, read_csv_file, warn_about_cells, warn_about_equal_keys
from esb.config.sections.parse_context import ParseContext
from esb.config.sections.targets import read_recipients
from esb.config.toml import structs as values
from esb.config.toml.diagnostics import TomlFile, message_prefix
from esb.message.csv_reader import CsvRecord
from esb.plugin.option_types import Expression
from esb.plugin.steps import OUTCOME_WORDS

COLUMNS: Final = ("key", "name", "to", "map", "drop", "note")
"""The columns that the file may have; `key` is mandatory. Any other column has remarks."""
_CASE_KEYS: Final = ("target", "targets", "when", "if", "do", "otherwise", *OUTCOME_WORDS)
_NEAR_RATIO: Final = 0.75
NAME_SEPARATOR: Final = re.compile(r"[\s,]+")


class CaseFileOptions(FileForm, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The value of `cases`. `on` is compared with the column `key`. `otherwise` is the last case, for messages that
    match no row. `allow` has the recipients that the column `to` may name; without it, all."""

    table: str
    on: Expression
    otherwise: str | Mapping[str, Any] | None = None
    allow: tuple[str, ...] | None = None
    editors: tuple[str, ...] = ()
    approvers: tuple[str, ...] = ()


class CellPositions:
    """Positions of the cases in their CSV file: `(4, "to")` is a cell of the fifth row. It replaces the positions of
    a TOML file."""

    def __init__(self, file: CsvFile) -> None:
        self._file = file

    def __contains__(self, path: Place) -> bool:
        return True

    def has_header(self, path: Place) -> bool:
        """A CSV file has no TOML headers."""
        return False

    def position(self, path: Place, *, key: bool = False) -> tuple[int, int]:
        column = "key" if path[1:2] in ((), ("when",)) else {"do": "map"}.get(str(path[1]), str(path[1]))
        return self._file.position_of(self._file.rows[int(path[0])], self._file.column_index(column) or 0)

    def position_in_text(self, path: Place, offset: int) -> tuple[int, int]:
        """The position of the cell; offsets within a cell are ignored."""
        return self.position(path)


class CaseFileSource(TomlFile):
    """The CSV file as the origin of cases, so that problems show its name and line."""

    def __init__(self, file: str, folder: Path, cells: CsvFile) -> None:
        super().__init__(file, folder, "")
        self.positions = CellPositions(cells)  # type: ignore[assignment]  # replaces the positions of a TOML file


def read_case_file(context: ParseContext, value: Mapping[str, Any], place: Place) -> list[Mapping[str, Any]]:
    """Returns the cases as if they were written in the route. Problems are reported at their cell."""
    options = values.convert(value, CaseFileOptions, place, context.diagnostics)
    if options is None:
        return []
    context.add_expression(options.on, (*place, "on"))
    file = read_csv_file(
        context.base_folder, options.table, options, (*place, "table"), context.diagnostics, wanted=COLUMNS
    )
    if file is None or file.has_errors() or not _has_case_columns(context, file, place):
        return []
    warn_about_cells(file, ())
    keys = [(row, row.cells[file.columns.index("key")].strip()) for row in file.rows]
    warn_about_equal_keys(file, "key", keys, "with esb = 2 a message matches both rows")
    source = CaseFileSource(str(context.base_folder / file.name), context.base_folder, file)
    result: list[Mapping[str, Any]] = []
    for index, row in enumerate(file.rows):
        context.diagnostics.source_map.add((*place, index), source, (index,))
        result.append(_build_case(file, row, options.on))
    if options.allow is not None:
        _check_allowed(context, options.allow, result, place)
    if options.otherwise is not None:
        ends = options.otherwise
        if isinstance(ends, str):
            ends = {ends: f"no row of {file.name} matches"}
        context.diagnostics.source_map.add(
            (*place, len(result)), *context.diagnostics.source_map.require_location((*place, "otherwise"))
        )
        result.append({"name": "otherwise", "otherwise": True, **ends})
    return result


def _check_allowed(
    context: ParseContext, allowed: Sequence[str], cases: Sequence[Mapping[str, Any]], place: Place
) -> None:
    """Reports the names in `allow` that do not exist, and the rows that name another recipient."""
    read_recipients(context, list(allowed), (*place, "allow"))
    for index, case in enumerate(cases):
        for name in case.get("to", ()):
            if name not in allowed:
                message = f'{message_prefix(place)}its table may not choose "{name}"'
                context.diagnostics.add((*place, index, "to"), "E630", message, describe_allowed(allowed))


def describe_allowed(allowed: Sequence[str]) -> str:
    return f"the route allows only {', '.join(allowed)}" if allowed else "the route allows only rows that drop"


def _has_case_columns(context: ParseContext, file: CsvFile, place: Place) -> bool:
    """Whether the file has the mandatory `key`, and no column that seems meant for a case. Reports a wrong one."""
    for column in file.columns:
        if column not in COLUMNS and (hint := file.delimiter_hint or _advise_column(column)):
            message = f'{message_prefix(place)}{file.name} has an unknown column "{column}"'
            context.diagnostics.add((*place, "table"), "E353", message, hint)
            return False
    if "key" in file.columns:
        return True
    message = f'{message_prefix(place)}{file.name} has no column "key"'
    context.diagnostics.add((*place, "table"), "E353", message, "the value of on is compared with this column")
    return False


def _advise_column(column: str) -> str:
    """The hint for an unknown column that would be ignored against its meaning; "" for a column of remarks."""
    if near := next((name for name in COLUMNS if _is_near(column.casefold(), name)), None):
        return f'did you mean "{near}"? If it has remarks, give it another name'
    return f"a row cannot have this key; choose one of {', '.join(COLUMNS)}" if column.casefold() in _CASE_KEYS else ""


def _is_near(column: str, name: str) -> bool:
    """Whether a column is a name with a typing mistake, or a longer form of it: `mpa`, `to 2`, `map_name`."""
    if re.match(rf"{name}(?:[\W\d_]|ping|ped)", column) or sorted(column) == sorted(name):
        return True
    has_one_wrong_letter = len(column) == len(name) > 2 and sum(map(str.__ne__, column, name)) == 1
    return has_one_wrong_letter or SequenceMatcher(None, column, name).ratio() >= _NEAR_RATIO


def _build_case(file: CsvFile, row: CsvRecord, on: str) -> Mapping[str, Any]:
    cells = {
        name: cell.strip()
        for name, cell in zip(file.columns, row.cells, strict=True)
        if cell.strip() and name in COLUMNS
    }
    key = cells.pop("key", "")
    case: dict[str, Any] = {"name": key, "when": f"({on}) == {_quote_cel(key)}", **cells}
    if "to" in cells:
        case["to"] = [name for name in NAME_SEPARATOR.split(cells["to"]) if name]
    if "map" in cells:
        case["do"] = [{"map": case.pop("map")}]
    return case


def _quote_cel(text: str) -> str:
    """The text as a CEL string literal."""
    return '"' + text.replace("\\", "\\\\").replace('"', '\\"') + '"'
