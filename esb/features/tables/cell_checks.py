"""Describes the columns of a table, and checks its cells in an editor's words. `load_errors` has the rest."""

import re
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from decimal import Decimal
from itertools import islice
from typing import Final

from esb.config.model import Config
from esb.config.policies.opening_hours import parse_closed_days, split_closed_days
from esb.config.sections.tables.case_file import NAME_SEPARATOR, describe_allowed
from esb.config.sections.tables.table_uses import TableUse
from esb.config.tables.column_reader import MAX_SAMPLED_ROWS, POSTCODE_NAME
from esb.config.tables.condition_parser import NO_VALUE_CELL, STARTS_WITH, list_items, parse_condition
from esb.config.tables.csv_cells import cell_value, find_boolean
from esb.config.tables.decision import Condition
from esb.config.tables.misread_cells import CellReader
from esb.config.toml.diagnostics import suggest_word
from esb.features.tables.conditions import UNKNOWN_CELL, open_reader
from esb.features.tables.files import encoding_of
from esb.features.tables.responses import CellProblem, ColumnJson
from esb.features.tables.table import Row, Table, is_blank, key_columns
from esb.features.tables.template_columns import explain_template_columns, list_template_choices
from esb.message.topic_names import TOPIC_PREFIX

MAX_ERRORS: Final = 1000
Fault = tuple[str, str]
"""A column and a text."""
_ABOUT: Final[Mapping[str, Mapping[str, str]]] = frozendict(
    routing={
        "name": "a name for this row",
        "to": "where the message goes",
        "map": "how the message is converted",
        "drop": "the reason why the message is not sent",
    },
    holidays={"days": "2026-12-25, or 2026-12-24..2026-12-31"},
)
MAX_EXAMPLE_CHARACTERS: Final = 12

_DAY: Final = re.compile(r"\d{4}-\d\d-\d\d.*")
_CLOCK: Final = re.compile(r"\d\d:\d\d(:\d\d)?")
_NUMBER_NAME: Final = re.compile(r"(?<![a-z])kg|weight|gewicht|total|amount|price|quantity", re.IGNORECASE)


def _recipients(config: Config) -> list[str]:
    routes = [f"route:{name}" for name, route in config.written.routes.items() if route.from_route]
    return [*config.raw_values.get("target", ()), *routes, *(TOPIC_PREFIX + name for name in config.topics)]


def _choices(table: Table) -> list[str]:
    """Returns the recipients that every route with this table allows in `to`, the most used ones first."""
    limits = [use.options["allow"] for use in table.uses if "allow" in use.options]
    known = limits[0] if limits else _recipients(table.config)
    choices = [name for name in known if all(name in allowed for allowed in limits)]
    if "to" not in table.columns:
        return choices
    at = table.columns.index("to")
    uses = Counter(name for _, cells in table.rows for name in NAME_SEPARATOR.split(cells[at]))
    return sorted(choices, key=lambda name: -uses[name])


def _describe_type(table: Table, kind: str) -> str:
    number = f"a number such as 12{table.decimal_mark or '.'}50"
    return {"int": "an integer", "decimal": number, "bool": "true or false"}.get(kind, "")


def describe_columns(table: Table) -> list[ColumnJson]:
    """The columns of a table, with their hints and choices. Blocks."""
    options = table.uses[0].options
    is_routing = table.kind == "routing"
    about = {name: _describe_type(table, kind) for name, kind in options.get("types", {}).items()}
    about |= _ABOUT.get(table.kind, {})
    about |= {name: text for name, text in explain_template_columns(table).items() if text}
    about |= {name: _describe_condition_column(table, name) for name in options.get("when", ())}
    if is_routing and "on" in options:
        about["key"] = f"the value of {options['on']}"
    choices = (
        {"to": _choices(table), "map": list(table.config.named_maps)} if is_routing else list_template_choices(table)
    )
    return [
        {
            "name": name,
            "about": about.get(name, ""),
            "is_key": at in table.key,
            "is_condition": name in options.get("when", ()),
            "choices": choices.get(name, []),
            "is_list": is_routing and name == "to",
        }
        for at, name in enumerate(table.columns)
    ]


def check_cells(table: Table, rows: Sequence[Row]) -> list[CellProblem]:
    """Returns the first errors in the cells of these rows, at most one for each cell. Blank rows are skipped."""
    return list(islice(_find_errors(table, rows), MAX_ERRORS))


def _find_errors(table: Table, rows: Sequence[Row]) -> Iterator[CellProblem]:
    checks = [_RowCheck(table, use) for use in table.uses]
    encoding = "utf-8" if table.file.is_workbook else encoding_of(table.file)[1]
    for number, (id, cells) in enumerate(rows, 1):
        if not is_blank(cells):
            row = dict(zip(table.columns, map(str.strip, cells), strict=True))
            faults = dict(fault for check in checks for fault in check.find_faults(row, number))
            for column, text in (faults | dict(_check_letters(row, encoding))).items():
                yield {"table": table.name, "row": id, "number": number, "column": column, "text": text}


def _check_letters(row: Mapping[str, str], encoding: str) -> Iterator[Fault]:
    if encoding.startswith("utf"):
        return
    for column, text in row.items():
        try:
            text.encode(encoding)
        except UnicodeEncodeError as error:
            yield column, f"the file is saved as {encoding}, which has no letter {text[error.start]!r}"


class _RowCheck:
    """Checks a table's rows in their order, by the rules of one place in the configuration that uses the table."""

    def __init__(self, table: Table, use: TableUse) -> None:
        self._table = table
        self._use = use
        self._key = key_columns(use)
        self._columns = dict(zip(table.columns_of(use), table.columns, strict=True))
        self._mark = table.decimal_mark
        self._recipients = dict.fromkeys(_recipients(table.config))
        self._seen: dict[object, int] = {}
        is_first = "on" in use.options and table.route_of(use).match == "first"
        self._is_unique = use.kind == "lookup" or is_first

    def find_faults(self, row: Mapping[str, str], number: int) -> Iterator[Fault]:
        """Yields a column and an error text for each faulty cell of a row.

        The row and the faults have the table's column names, which this use may spell in another letter case.
        """
        for column, text in self._check_row(dict(zip(self._columns, row.values(), strict=True)), number):
            yield self._columns.get(column, column), text

    def _check_row(self, row: Mapping[str, str], number: int) -> Iterator[Fault]:
        if self._use.kind == "routing":
            yield from self._check_case(row, number)
        if self._use.kind == "holidays":
            yield from _check_days(row["days"], row["remark"])
        else:
            yield from self._check_values(row)
        key = tuple([row[name] for name in self._key])
        # A lookup finds each spelling in its own row, but the first case takes them all.
        same = self._table.key_by_value(list(row.values())) if self._use.kind == "routing" else key
        if self._is_unique:
            first = self._seen.setdefault(same, number)
            if first != number:
                yield self._key[0], f'"{", ".join(key):.60}" is already in row {first}. Keep one of the two rows'

    def _check_values(self, row: Mapping[str, str]) -> Iterator[Fault]:
        delimiter = self._table.file.delimiter
        conditions = self._use.options.get("when", ())
        for column in conditions:
            if row[column] == UNKNOWN_CELL:
                yield column, "the message's value cannot be shown. Write a condition, or empty the cell for any value"
                continue
            try:
                parse_condition(row[column], self._table.parse_number)
            except ValueError:
                examples = (
                    f"DE, DE | AT, ! DE, (starts with) 50, >= 100 < 500, > 12{self._mark or '.'}50 or >= 2026-12-31"
                )
                yield column, f'"{row[column]:.60}" is not a condition that a value can meet. Examples: {examples}'
        for column, kind in self._use.options.get("types", {}).items():
            try:
                cell_value("" if column in conditions else row[column], kind, self._mark, delimiter)
            except ValueError:
                yield column, f'"{row[column]:.60}" is not {_describe_type(self._table, kind)}'

    def _check_case(self, row: Mapping[str, str], number: int) -> Iterator[Fault]:
        """Checks the target, map, drop reason and name in a row of a routing table."""
        names = list(filter(None, NAME_SEPARATOR.split(row.get("to", ""))))
        maps = self._table.config.maps
        allowed = self._use.options.get("allow")
        for name in names:
            if allowed is not None and name not in allowed:
                yield "to", f'this table may not choose "{name:.60}"; {describe_allowed(allowed)}'
            elif name not in self._recipients and not name.startswith(TOPIC_PREFIX):
                yield "to", f'there is no target "{name:.60}"; {suggest_word(name[:60], self._recipients)}'
        name = row.get("map", "")
        if name and name not in maps:
            yield "map", f'there is no map "{name:.60}"; {suggest_word(name[:60], maps) if maps else "leave it empty"}'
        if names and row.get("drop"):
            yield "drop", "a row either has a target or drops the message. Empty one of the two cells"
        elif not names and not row.get("drop"):
            yield ("to", "choose a target") if "to" in row else ("drop", "write why the message is dropped")
        if "on" not in self._use.options and not row.get("name"):
            return
        column = "name" if row.get("name") else "key"
        if (first := self._seen.setdefault(row[column], number)) != number:
            yield column, f'"{row[column]:.60}" already names row {first}'


def _check_days(days: str, remark: str) -> Iterator[Fault]:
    if not (days or remark.startswith("#")) or not _is_line(days) or split_closed_days(days)[1]:
        yield "days", f'"{days:.60}" is not a date. Write {_ABOUT["holidays"]["days"]}'
        return
    line = f"{days} {remark}"
    if not _is_line(line) or split_closed_days(line)[0] != days:
        yield "remark", "a remark must be one line without dates"


def _is_line(text: str) -> bool:
    try:
        parse_closed_days(text)
    except ValueError:
        return False
    return len(text.splitlines()) <= 1


def _describe_condition_column(table: Table, name: str) -> str:
    """The hint for a column, such as `a number: 30, > 30, >= 30 < 60, or empty for any value`."""
    at = table.columns.index(name)
    cells = dict.fromkeys(row[at] for _, row in table.rows[:MAX_SAMPLED_ROWS])
    conditions = list(_parse_clear(open_reader(table, table.use), list(cells)))
    declared = table.use.options.get("types", {}).get(name, "")
    return f"{_give_examples(conditions, name, declared)}, or empty for any value"


def _parse_clear(reader: CellReader, cells: Sequence[str]) -> Iterator[Condition]:
    """Parses the condition cells of a column, and skips the cells that are invalid or would be misread."""
    for cell in cells:
        with suppress(ValueError):
            if reader.find_misread(cell) is None:
                yield reader.parse(cell)


def _give_examples(conditions: Sequence[Condition], name: str, declared: str) -> str:
    """Describes the kind of a column's values with example conditions, such as `a time: < 12:00`.

    The column's name is considered only if the cells leave the kind open.
    """
    ranges = [item for cell in conditions for item in (cell, *cell.ranges) if item.is_range]
    limits = [end for item in ranges for end in (item.low, item.high) if end is not None]
    words = [word for cell in conditions for word in _list_words(cell)]
    texts = [*map(str, limits), *words]
    prefixes = [prefix for cell in conditions for prefix in cell.prefixes]
    digits = [text for text in texts if text.isdecimal()]
    has_numbers = any(type(end.value) is Decimal for end in limits) or (bool(words) and words == digits)
    if declared == "bool" or (texts and all(find_boolean(text) is not None for text in texts)):
        return "true, false"
    if texts and all(map(_DAY.fullmatch, texts)):
        return f"a date: {texts[0][:10]}, >= {texts[0][:10]}, {texts[0][:4]}-01-01..{texts[0][:4]}-03-31"
    if texts and all(map(_CLOCK.fullmatch, texts)):
        return "a time: < 12:00, >= 09:00 < 18:00"
    is_named_code = POSTCODE_NAME.search(name) is not None and texts == digits
    if is_named_code or (digits and (prefixes or declared == "text" or _are_codes(digits))):
        code = digits[0] if digits else "50667"
        area = code[:2]
        return f"a code: {code}, {area.ljust(len(code), '0')}..{area.ljust(len(code), '9')}, {STARTS_WITH}{area}"
    if prefixes:
        return f"a code: {STARTS_WITH}{prefixes[0]:.{MAX_EXAMPLE_CHARACTERS}}"
    if has_numbers or declared in ("int", "decimal") or (not texts and _NUMBER_NAME.search(name)):
        number = next((int(text) for text in digits if len(text) < MAX_EXAMPLE_CHARACTERS and int(text)), 100)
        return f"a number without its unit: > {number}, 0..{number}, >= {number} < {2 * number}"
    short = list(dict.fromkeys(word for word in words if len(word) <= MAX_EXAMPLE_CHARACTERS))
    if not short:
        return "a value, a list such as A | B, a range such as 1..5" if not texts else "a text, a list such as A | B"
    return f"a text: {short[0]}, {short[0]} | {short[1] if short[1:] else '…'}, ! {short[0]} for all others"


def _list_words(cell: Condition) -> list[str]:
    """The single values that a cell lists."""
    if cell.is_range:
        return []
    others = {"", NO_VALUE_CELL, cell.prefix_text}.union(*(item.values for item in cell.ranges))
    return sorted(word for word in cell.values - others if type(word) is str and len(list_items(word)) == 1)


def _are_codes(digits: Sequence[str]) -> bool:
    """Whether these digits look like codes rather than amounts.

    Codes have leading zeros, or all have the same length of five digits or more without all being round.
    """
    if any(re.match(r"0\d", text) for text in digits):
        return True
    lengths = set(map(len, digits))
    return len(lengths) == 1 and min(lengths) > 4 and not all(text.endswith("000") for text in digits)
