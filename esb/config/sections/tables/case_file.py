"""`cases = { table = "partners.csv", on = 'header["x-partner"]' }`: the rows of a CSV file choose the case.

With `when` in place of `on`, the rows have the conditions of a decision table."""

import re
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from difflib import SequenceMatcher
from functools import cache, partial
from pathlib import Path
from typing import Any, Final, Literal, NamedTuple

from msgspec import Struct

from esb.config.sections.parse_context import ParseContext
from esb.config.sections.tables.csv_file import (
    CsvFile,
    FileForm,
    check_equal_keys,
    read_csv_file,
    warn_about_cells,
)
from esb.config.sections.tables.decisions import DecisionOptions, build_decision, read_rules, warn_about_misread
from esb.config.sections.tables.lookups import check_columns
from esb.config.sections.tables.reuse import read_once
from esb.config.sections.targets import read_recipients
from esb.config.specs.components import Place
from esb.config.tables.case_rows import CaseRow, CaseRows, RowEnding, quote_cel
from esb.config.tables.csv_cells import CellType, Mark
from esb.config.tables.decision import Decision, DecisionRule
from esb.config.tables.lost_zeros import NumberKeys
from esb.config.tables.misread_cells import CellReader
from esb.config.toml import structs as values
from esb.config.toml.diagnostics import TomlFile, message_prefix, suggest_name
from esb.config.toml.writer import format_value
from esb.errors import format_answers
from esb.plugin.option_types import Expression
from esb.plugin.steps import OUTCOME_WORDS

CASE_COLUMNS: Final = ("name", "to", "map", "drop", "note")
"""The columns that the file may have beside its conditions. Any other column must be listed in `ignore`."""
COLUMNS: Final = ("key", *CASE_COLUMNS)
"""The columns of a table with `on`; `key` is mandatory."""
_CASE_KEYS: Final = ("target", "targets", "when", "if", "do", "otherwise", *OUTCOME_WORDS)
_NEAR_RATIO: Final = 0.75
NAME_SEPARATOR: Final = re.compile(r"[\s,]+")


class CaseFileOptions(FileForm, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The value of `cases`. `on` is compared with the column `key`. In its place, `when` names columns with conditions;
    it has `types` and `decimal` as in a decision table. `otherwise` is the last case, for messages that match no row.
    `allow` has the recipients that the column `to` may name; without it, all. `ignore` has the columns with remarks.
    """

    table: str
    on: Expression | None = None
    when: Mapping[str, Expression] = {}
    types: Mapping[str, CellType] = {}
    decimal: Mark = ""
    otherwise: str | Mapping[str, Any] | None = None
    allow: tuple[str, ...] | None = None
    ignore: tuple[str, ...] = ()
    editors: tuple[str, ...] = ()
    approvers: tuple[str, ...] = ()

    @property
    def read_columns(self) -> Sequence[str]:
        """The columns that have an effect."""
        return (*self.when, *CASE_COLUMNS) if self.when else COLUMNS


class CellPositions:
    """Finds the line and column of a routing table's cell in its CSV file, for error messages.

    `(4, "to")` is a cell of the fifth row. It takes the place of the positions of a TOML file.
    """

    def __init__(self, file: CsvFile) -> None:
        self._file = file

    def __contains__(self, path: Place) -> bool:
        return True

    def has_header(self, path: Place) -> bool:
        """Returns False, because a CSV file has no TOML headers."""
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


class ParsedTable(Struct, frozen=True, weakref=True):
    """The content of a routing table, as far as it depends only on its bytes and options."""

    file: CsvFile
    rows: CaseRows
    decision: Decision | None = None
    number_keys: NumberKeys | None = None


class TableSource(CaseFileSource):
    """The origin of a routing table's cases. It keeps the table alive for `read_once`."""

    def __init__(self, folder: Path, table: ParsedTable) -> None:
        super().__init__(str(folder / table.file.name), folder, table.file)
        self.table = table


class CaseFile(NamedTuple):
    """The cases of a route as if they were written in it, each with its row index, and their table."""

    cases: Sequence[tuple[int, Any]] = ()
    rows: CaseRows | None = None
    decision: Decision | None = None
    number_keys: NumberKeys | None = None


def find_compared(cases: Mapping[str, Any]) -> Mapping[Place, str]:
    """Returns the expressions of `on` and `when`, whose values a routing table compares with its rows, by their place
    in its raw options.
    """
    when = cases.get("when")
    columns = when.items() if isinstance(when, Mapping) else ()
    compared: dict[Place, str] = {("when", column): str(text) for column, text in columns}
    if "on" in cases:
        compared["on",] = str(cases["on"])
    return compared


def read_case_file(
    context: ParseContext, value: Mapping[str, Any], place: Place, match: Literal["first", "all"]
) -> CaseFile:
    """Reads a routing table. Problems are reported at their cell."""
    options = values.convert(value, CaseFileOptions, place, context.diagnostics)
    if options is None or not _check_options(context, options, place):
        return CaseFile()
    for within, text in find_compared(value).items():
        context.add_expression(text, (*place, *within))
    read = partial(_read_table, context, options, place, match)
    table = read_once(read, context.base_folder, options.table, (place, match, repr(options)), context.diagnostics)
    if table is None:
        return CaseFile()
    rows = table.rows
    source_map = context.diagnostics.source_map
    source_map.add_rows(place, TableSource(context.base_folder, table))
    if options.allow is not None:
        _check_allowed(context, options.allow, rows.rows, place)
    cases = [(at, write_case(rows, at)) for at in rows.first_rows.values()]
    if options.otherwise is not None:
        ends = options.otherwise
        if isinstance(ends, str):
            ends = {ends: f"no row of {table.file.name} matches"}
        written = source_map.require_location((*place, "otherwise"))
        source_map.add((*place, len(rows.rows)), *written)
        cases.append((len(rows.rows), {"name": "otherwise", "otherwise": True, **ends}))
    return CaseFile(cases, rows, table.decision, table.number_keys)


def _read_table(
    context: ParseContext, options: CaseFileOptions, place: Place, match: Literal["first", "all"]
) -> ParsedTable | None:
    """Parses and checks the file. None after an error that leaves no rows."""
    diagnostics = context.diagnostics
    file = read_csv_file(
        context.base_folder,
        options.table,
        options,
        (*place, "table"),
        diagnostics,
        mark=options.decimal,
        wanted=options.read_columns,
    )
    if file is None or file.has_errors() or not _has_case_columns(context, file, options, place):
        return None
    _check_ignored_columns(context, file, options, place)
    warn_about_cells(file, ())
    if options.on is None:
        table = _read_rule_rows(file, options, str(place[1]), match)
    else:
        table = _read_key_rows(file, options.table, options.on)
    file.end_reports()
    return table


def _check_options(context: ParseContext, options: CaseFileOptions, place: Place) -> bool:
    """Whether the options fit together. Reports those that do not."""
    if (options.on is None) != bool(options.when):
        hint = "write on = 'body.partner' for a column key, or when = { country = 'body.country' } for conditions"
        context.report_invalid(place, "a routing table needs either on or when", hint)
    elif not options.when and (options.types or options.decimal):
        key = "types" if options.types else "decimal"
        context.report_invalid((*place, key), f"{key} is only for a table with when", "leave it out")
    elif taken := [column for column in options.when if column.casefold() in CASE_COLUMNS]:
        message = f'{message_prefix(place)}the column "{taken[0]}" of a routing table cannot have conditions'
        context.diagnostics.add((*place, "when", taken[0]), "E353", message, "give that column another name", key=True)
    elif read := [column for column in options.ignore if column.casefold() in map(str.casefold, options.read_columns)]:
        context.report_invalid((*place, "ignore"), f'the table reads the column "{read[0]}"', "remove it from ignore")
    elif others := [column for column in options.types if column not in options.when]:
        message = f'{message_prefix(place)}when has no column "{others[0]}"'
        hint = suggest_name(others[0], options.when)
        context.diagnostics.add((*place, "types", others[0]), "E353", message, hint, key=True)
    else:
        return True
    return False


def _read_key_rows(file: CsvFile, name: str, on: str) -> ParsedTable:
    keys = _read_column(file, "key")
    check_equal_keys(file, "key", zip(file.rows, keys, strict=True), on)
    warn_about_misread(file, {"key": CellReader(file.parse_number).find_misread_key}, is_blocking=False)
    numbers = file.number_cells(["key"])
    rows = CaseRows(name, on, _build_rows(file, names=keys, conditions=keys))
    return ParsedTable(file, rows, number_keys=NumberKeys(on, numbers[0] if numbers else frozenset(), file.name))


def _read_rule_rows(file: CsvFile, options: CaseFileOptions, route: str, match: Literal["first", "all"]) -> ParsedTable:
    as_decision = DecisionOptions(csv=options.table, when=options.when, match=match, types=options.types)
    rules = read_rules(file, as_decision, results=(), lists_ranges=True)
    if file.has_errors():
        return ParsedTable(file, CaseRows(options.table, None, ()))
    columns = [_read_column(file, column) for column in options.when]
    seen = Counter(["otherwise"])
    names = []
    conditions = []
    for rule, *cells in zip(rules, *columns, strict=True):
        name = name_conditions(cells)
        seen[name] += 1
        names.append(f"{name} ({seen[name]})" if seen[name] > 1 else name)
        conditions.append(_describe_rule(rule, options.when.values(), cells))
    rows = CaseRows(options.table, None, _build_rows(file, names=names, conditions=conditions))
    return ParsedTable(file, rows, build_decision(route, file, rules, as_decision))


def name_conditions(cells: Iterable[str]) -> str:
    """The name of a row that has none, such as `DE, *, > 30`. Unlike its number, it stays when rows are moved."""
    return ", ".join([cell.strip() or "*" for cell in cells])


def _describe_rule(rule: DecisionRule, compared: Iterable[str], cells: Sequence[str]) -> str:
    columns = zip(compared, cells, rule.conditions, strict=True)
    return ", ".join([f"{text}: {cell}" for text, cell, test in columns if not test.is_empty]) or "any values"


def _check_allowed(context: ParseContext, allowed: Sequence[str], rows: Sequence[CaseRow], place: Place) -> None:
    """Reports the names in `allow` that do not exist, and the rows that name another recipient."""
    read_recipients(context, list(allowed), (*place, "allow"))
    split_names = cache(_split_names)
    for index, row in enumerate(rows):
        for name in split_names(row.ending.to):
            if name not in allowed:
                message = f'{message_prefix(place)}its table may not choose "{name}"'
                context.diagnostics.add((*place, index, "to"), "E630", message, describe_allowed(allowed))


def describe_allowed(allowed: Sequence[str]) -> str:
    return f"the route allows only {', '.join(allowed)}" if allowed else "the route allows only rows that drop"


def _has_case_columns(context: ParseContext, file: CsvFile, options: CaseFileOptions, place: Place) -> bool:
    """Whether the file has the compared columns, and no other that seems meant for a case. Reports a wrong one."""
    if not check_columns(file, {(*place, "when", column): column for column in options.when}, context.diagnostics):
        return False
    for column in _list_other_columns(file, options):
        hint = file.delimiter_hint or _advise_column(column, options.read_columns)
        if hint:
            message = f'{message_prefix(place)}{file.name} has an unknown column "{column}"'
            context.diagnostics.add((*place, "table"), "E353", message, hint)
            return False
    if options.when or "key" in file.columns:
        return True
    message = f'{message_prefix(place)}{file.name} has no column "key"'
    context.diagnostics.add((*place, "table"), "E353", message, "the value of on is compared with this column")
    return False


def _list_other_columns(file: CsvFile, options: CaseFileOptions) -> list[str]:
    """The columns that have no effect, and that `ignore` does not name."""
    ignored = {column.casefold() for column in options.ignore}
    unread = [column for column in file.columns if column not in options.read_columns]
    return [column for column in unread if column.casefold() not in ignored]


def _check_ignored_columns(context: ParseContext, file: CsvFile, options: CaseFileOptions, place: Place) -> None:
    """Reports W353 for the named columns that have no effect, because their author may take them for conditions."""
    columns = [column for column in _list_other_columns(file, options) if column.strip()]
    if not columns:
        return
    names = ", ".join(f'"{column}"' for column in columns)
    subject = f"the columns {names}" if columns[1:] else f"the column {names}"
    message = f"{message_prefix(place)}esb ignores {subject} of {file.name}, so a row matches whatever it says there"
    compared = options.when or {"key": Expression(str(options.on))}
    added = {column: f"body.{column}" if column.isidentifier() else f"body[{quote_cel(column)}]" for column in columns}
    replaced = "when" if options.when else "on"
    answers = [
        (f"when = {format_value({**compared, **added})}", f"in place of {replaced}, for conditions"),
        (f"ignore = {format_value([*options.ignore, *columns])}", "for remarks"),
    ]
    hint = format_answers("write one of these in cases", answers)
    context.diagnostics.block((*place, "table"), "W353", message, hint)


def _advise_column(column: str, known: Sequence[str]) -> str:
    """The hint for an unknown column that would be ignored against its meaning; "" for a column of remarks."""
    if column.casefold() == "key" and "key" not in known:
        return "name it in when. If it has remarks, list it in ignore"
    if near := next((name for name in COLUMNS if name in known and _is_near(column.casefold(), name)), None):
        return f'did you mean "{near}"? If it has remarks, list it in ignore'
    return f"a row cannot have this key. Choose one of {', '.join(known)}" if column.casefold() in _CASE_KEYS else ""


def _is_near(column: str, name: str) -> bool:
    """Whether a column is a name with a typing mistake, or a longer form of it: `mpa`, `to 2`, `map_name`."""
    if re.match(rf"{name}(?:[\W\d_]|ping|ped)", column) or sorted(column) == sorted(name):
        return True
    has_one_wrong_letter = len(column) == len(name) > 2 and sum(map(str.__ne__, column, name)) == 1
    return has_one_wrong_letter or SequenceMatcher(None, column, name).ratio() >= _NEAR_RATIO


def _read_column(file: CsvFile, column: str) -> list[str]:
    """The cells of a column. They are empty if the file lacks it."""
    index = file.column_index(column)
    return [""] * len(file.rows) if index is None else [row.cells[index].strip() for row in file.rows]


def _build_rows(file: CsvFile, *, names: Iterable[str], conditions: Iterable[str]) -> tuple[CaseRow, ...]:
    """Builds the rows. `names` are for those without a cell `name`."""
    endings = map(cache(RowEnding), *(_read_column(file, column) for column in ("to", "map", "drop")))
    pairs = enumerate(zip(_read_column(file, "name"), names, strict=True), 1)
    chosen = [written or name or f"case-{number}" for number, (written, name) in pairs]
    return tuple(map(CaseRow, chosen, conditions, endings, _read_column(file, "note")))


def write_case(table: CaseRows, index: int) -> Mapping[str, Any]:
    """Returns a row as the case that a route would have in its place."""
    row = table.rows[index]
    case: dict[str, Any] = {"name": row.name, "when": table.when(index), "note": row.note}
    if row.ending.to:
        case["to"] = _split_names(row.ending.to)
    if row.ending.map:
        case["do"] = [{"map": row.ending.map}]
    if row.ending.drop:
        case["drop"] = row.ending.drop
    return case


def _split_names(cell: str) -> list[str]:
    return [name for name in NAME_SEPARATOR.split(cell) if name]
