"""`[decision.NAME]`: a decision table from a CSV file whose rows are rules."""

from collections.abc import Callable, Mapping, Sequence
from functools import cache, partial
from pathlib import Path
from typing import Any, Final, Literal

from esb.config.sections.tables.csv_file import (
    CsvFile,
    FileForm,
    check_equal_keys,
    read_csv_file,
    warn_about_cells,
    warn_about_thousands,
)
from esb.config.sections.tables.lookups import check_columns
from esb.config.sections.tables.reuse import read_once
from esb.config.specs.components import Place
from esb.config.tables.column_reader import ColumnReader
from esb.config.tables.csv_cells import CellType, Mark
from esb.config.tables.decision import Condition, Decision, DecisionRule
from esb.config.tables.misread_cells import MISREAD_CODE, CellReader, MisreadCell
from esb.config.tables.rule_checks import find_gaps, find_unreachable
from esb.config.toml import structs as values
from esb.config.toml.diagnostics import Diagnostics, message_prefix
from esb.message.csv.csv_reader import CsvRecord
from esb.plugin.option_types import Expression

MAX_COMPARED_ROWS: Final = 20_000
"""Rows are compared with each other up to this number. In longer files only the cells are checked."""
MAX_ROWS_WITH_GAPS: Final = 500
"""A longer table is not searched for gaps."""
MAX_MISREAD_CELLS: Final = 100
"""So many cells of a file get their own warning. The last warning counts the others."""


class DecisionOptions(FileForm, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """`when` names the columns that hold conditions, each with the expression that is compared. All other columns
    are the result."""

    csv: str
    when: Mapping[str, Expression]
    match: Literal["first", "all"] = "first"
    types: Mapping[str, CellType] = {}
    decimal: Mark = ""
    editors: tuple[str, ...] = ()
    approvers: tuple[str, ...] = ()


def read_decision(folder: Path, name: str, value: Mapping[str, Any], diagnostics: Diagnostics) -> Decision | None:
    """Reads the rules in the order of the file. None when something is wrong, which is reported."""
    place: Place = ("decision", name)
    values.check_name(name, place, diagnostics)
    options = values.convert(value, DecisionOptions, place, diagnostics)
    if options is None:
        return None
    read = partial(_read_file, folder, name, options, diagnostics)
    return read_once(read, folder, options.csv, (place, repr(options)), diagnostics)


def _read_file(folder: Path, name: str, options: DecisionOptions, diagnostics: Diagnostics) -> Decision | None:
    place: Place = ("decision", name)
    file = read_csv_file(
        folder,
        options.csv,
        options,
        (*place, "csv"),
        diagnostics,
        mark=options.decimal,
        wanted=[*options.when, *options.types],
    )
    if file is None or file.has_errors() or not _check_columns(file, options, place, diagnostics):
        return None
    results = [column for column in file.columns if column not in options.when]
    rules = read_rules(file, options, results, lists_ranges=False)
    if file.has_errors():
        return None
    warn_about_cells(file, results, is_only_result=len(results) == 1)
    warn_about_thousands(file, [name for name in results if name not in options.types])
    return build_decision(name, file, rules, options)


def read_rules(
    file: CsvFile, options: DecisionOptions, results: Sequence[str], *, lists_ranges: bool
) -> list[DecisionRule]:
    """One rule for each row, which gives the columns `results`. Wrong and misread cells are reported."""
    others = [column for column in file.columns if column not in results]
    reader = CellReader(file.parse_number, lists_ranges=lists_ranges)
    parse = cache(reader.parse)  # most cells of a long table are repeated
    rules = [_build_rule(file, row, options, others, parse) for row in file.rows]
    if not file.has_errors():
        searches = {name: _open_column(file, name, reader).find_misread for name in options.when}
        warn_about_misread(file, searches, is_blocking=True)
    return rules


def _open_column(file: CsvFile, name: str, reader: CellReader) -> ColumnReader:
    at = file.columns.index(name)
    return ColumnReader(reader, name, (row.cells[at] for row in file.rows))


def warn_about_misread(
    file: CsvFile, searches: Mapping[str, Callable[[str], MisreadCell | None]], *, is_blocking: bool
) -> None:
    """Warns of the cells that are not read as they look. `searches` find them, by the name of their column."""
    places = [(file.columns.index(name), cache(find)) for name, find in searches.items()]
    cells = [(row, at, found) for row in file.rows for at, find in places if (found := find(row.cells[at]))]
    for number, (row, at, misread) in enumerate(cells[:MAX_MISREAD_CELLS], 1):
        message = f"{file.columns[at]}: {misread.message}"
        if number == MAX_MISREAD_CELLS < len(cells):
            message += f". The file has {len(cells):,} such cells"
        file.warn_of_cell(row, at, MISREAD_CODE, message, is_blocking=is_blocking)


def build_decision(name: str, file: CsvFile, rules: Sequence[DecisionRule], options: DecisionOptions) -> Decision:
    """Builds a decision table from valid rules. Warns of equal keys, of rows that never match, and of gaps between
    ranges.
    """
    texts = frozenset(column for column, kind in options.types.items() if kind == "text")
    for at, (column, compared) in enumerate(options.when.items()):
        if column in texts:
            continue
        tests = zip(file.rows, (rule.conditions[at] for rule in rules), strict=True)
        listed = [(row, test.values) for row, test in tests if not test.is_range]
        cells = [(row, name) for row, names in listed for name in sorted(item for item in names if type(item) is str)]
        check_equal_keys(file, column, cells, compared)
    if len(rules) <= MAX_COMPARED_ROWS:
        _warn_about_gaps(file, rules, options)
    return Decision(
        name, options.when, options.match, tuple(rules), texts, file.number_cells(options.when), file=file.name
    )


def _check_columns(file: CsvFile, options: DecisionOptions, place: Place, diagnostics: Diagnostics) -> bool:
    """Whether the file has the columns that are named, and at least one other column for the result."""
    wanted = {(*place, key, column): column for key in ("when", "types") for column in getattr(options, key)}
    if not check_columns(file, wanted, diagnostics):
        return False
    if set(file.columns) > set(options.when) and options.when:
        return True
    message = f"{message_prefix(place)}when names {'every column' if options.when else 'no column'} of {file.name}"
    diagnostics.add((*place, "when"), "E353", message, "some columns must be conditions, and the others are the result")
    return False


def _build_rule(
    file: CsvFile,
    row: CsvRecord,
    options: DecisionOptions,
    without: Sequence[str],
    parse: Callable[[str], Condition],
) -> DecisionRule:
    tests: list[Condition] = []
    for column in options.when:
        index = file.columns.index(column)
        try:
            tests.append(parse(row.cells[index]))
        except ValueError as error:
            file.report_fault(row, index, "E354", f"{column}: {error}")
    values_given = file.convert_row(row, options.types, without)
    return DecisionRule(
        tuple(tests), values_given, row.line, (options.delimiter or ",").join(row.cells), file.number_of(row)
    )


def describe_unreachable(winner: int) -> str:
    return f"this row never matches: row {winner} matches the same messages first"


def _list_results(file: CsvFile, row: CsvRecord, options: DecisionOptions) -> list[str]:
    return [cell.strip() for name, cell in zip(file.columns, row.cells, strict=False) if name not in options.when]


def _warn_about_gaps(file: CsvFile, rules: Sequence[DecisionRule], options: DecisionOptions) -> None:
    """Warns of rows that no message reaches, and of values between two rows that no row covers."""
    rows = {row.line: row for row in file.rows}
    if options.match == "first":
        for rule, above in find_unreachable(rules):
            message = describe_unreachable(above.number)
            hint = "move the more specific row up, or remove it"
            if _list_results(file, rows[rule.line], options) == _list_results(file, rows[above.line], options):
                file.report_fault(rows[rule.line], 0, "W350", message, hint, severity="warning")
            else:
                file.block(rows[rule.line], 0, "W350", message, hint)
    if len(rules) > MAX_ROWS_WITH_GAPS:
        return
    text_columns = [at for at, name in enumerate(options.when) if options.types.get(name) == "text"]
    for rule, column, gap in find_gaps(rules, text_columns):
        name = list(options.when)[column]
        index = file.columns.index(name)
        hint = "extend a range, or add a last row for all other values"
        file.report_fault(rows[rule.line], index, "W351", f"no row covers {name} {gap}", hint, severity="warning")
