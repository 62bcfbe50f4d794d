"""The hint above a column with conditions. Its examples fit the values that the column already has."""

import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from decimal import Decimal
from typing import Final

from esb.config.tables.column_reader import MAX_SAMPLED_ROWS, POSTCODE_NAME
from esb.config.tables.condition_parser import NO_VALUE_CELL, STARTS_WITH, list_items
from esb.config.tables.csv_cells import find_boolean
from esb.config.tables.decision import Condition
from esb.config.tables.misread_cells import CellReader
from esb.features.tables.conditions import open_reader
from esb.features.tables.table import Table

MAX_EXAMPLE_CHARACTERS: Final = 12

_DAY: Final = re.compile(r"\d{4}-\d\d-\d\d.*")
_CLOCK: Final = re.compile(r"\d\d:\d\d(:\d\d)?")
_NUMBER_NAME: Final = re.compile(r"(?<![a-z])kg|weight|gewicht|total|amount|price|quantity", re.IGNORECASE)


def describe_condition_column(table: Table, name: str) -> str:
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
