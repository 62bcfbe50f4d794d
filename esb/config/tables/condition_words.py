"""Says in words what a parsed condition matches, such as "50000 to 53999" or "DE or AT". Pure."""

import re
from collections.abc import Iterator, Sequence
from decimal import Decimal
from typing import Final

from esb.config.tables.condition_parser import NO_VALUE_CELL, ParseNumber, list_items
from esb.config.tables.csv_cells import find_boolean
from esb.config.tables.decision import Bound, Condition

MAX_NAMED_ITEMS: Final = 12
MAX_SHOWN_CHARACTERS: Final = 80

_NO_VALUE: Final = "no value"
_MOMENT: Final = re.compile(r"\d{4}-\d\d(-\d\d.*)?|\d\d?:\d\d(:\d\d)?")
_LOW_WORDS: Final = frozendict(
    number=("more than {}", "{} or more"),
    moment=("after {}", "{} or later"),
    text=("after {}", "from {}"),
)
_HIGH_WORDS: Final = frozendict(
    number=("less than {}", "{} or less"),
    moment=("before {}", "{} or earlier"),
    text=("before {}", "up to {}"),
)
"""The words for a limit that is excluded, and for one that is included."""


def show_cell(text: str) -> str:
    """The text of a cell as one short line."""
    line = re.sub(r"\r\n?|\n", r"\\n", text.strip())
    return line if len(line) <= MAX_SHOWN_CHARACTERS else f"{line[:MAX_SHOWN_CHARACTERS]}..."


def describe_condition(condition: Condition, cell: str, parse_number: ParseNumber) -> str:
    """The values that meet a condition, in words. Its `cell` gives only the order of the items."""
    mark = "," if parse_number("0,5") else "."
    if condition.is_empty:
        return "any value"
    if condition.is_range:
        words = _describe_range(condition, mark)
        return f"{words}, or the text {show_cell(cell)}" if _is_like_code(condition) else words
    if len(condition.values) == 1 and not (condition.negated or condition.ranges or condition.prefixes):
        (text,) = condition.values
        return f"exactly the text {show_cell(text)}"
    items = list(_describe_items(condition, cell, parse_number, mark))
    if condition.prefixes:
        subject = "what " if condition.negated else ""
        items.append(f"{subject}starts with {_join([_quote_unless_word(text) for text in condition.prefixes])}")
    if condition.negated and items == [_NO_VALUE]:
        return "any value that is not empty"
    if condition.negated:
        return f"any value except {_join(items)}"
    is_one_number = len(items) == 1 and not condition.prefixes and Decimal in map(type, condition.values)
    return f"exactly {items[0]}" if is_one_number else _join(items)


def _is_like_code(condition: Condition) -> bool:
    """Whether a range such as `00-950` or `030-123456` is more probably meant as one value."""
    return condition.may_be_one_code and condition.low is not None and condition.low.padded_to > 0


def _describe_items(condition: Condition, cell: str, parse_number: ParseNumber, mark: str) -> Iterator[str]:
    ranges = {name: item for item in condition.ranges for name in item.values}
    names = [value for value in condition.values if type(value) is str and value not in ("", condition.prefix_text)]
    words = {}
    for name in sorted(names, key=lambda name: (name not in cell, cell.find(name), name)):
        number = parse_number(name)
        if name in ranges:
            words[name] = _describe_range(ranges[name], mark)
        elif number is not None:
            words[name] = name if name.isdecimal() else _spell_number(number, mark)
        elif name.lower() == NO_VALUE_CELL:
            words[name] = _NO_VALUE
        elif find_boolean(name) is not None:
            words[name] = str(find_boolean(name)).lower()
        elif len(list_items(name)) == 1:
            words[name] = name if name.isalnum() else f"the text {show_cell(name)}"
    yield from dict.fromkeys(words.values())


def _quote_unless_word(text: str) -> str:
    return text if text.isalnum() else f'"{show_cell(text)}"'


def _join(items: Sequence[str]) -> str:
    if len(items) > MAX_NAMED_ITEMS:
        return f"{', '.join(items[: MAX_NAMED_ITEMS - 1])} or one of {len(items) - MAX_NAMED_ITEMS + 1:,} more"
    return items[0] if len(items) == 1 else f"{', '.join(items[:-1])} or {items[-1]}"


def _describe_range(condition: Condition, mark: str) -> str:
    low = condition.low
    high = condition.high
    limits = [end.value for end in (low, high) if end is not None]
    kind = "number" if type(limits[0]) is Decimal else "moment" if all(map(_MOMENT.fullmatch, limits)) else "text"
    if low and high and low.included and high.included:
        words = f"{_spell_limit(low, mark)} to {_spell_limit(high, mark)}"
    else:
        ends = ((low, _LOW_WORDS[kind]), (high, _HIGH_WORDS[kind]))
        words = ", but ".join(forms[end.included].format(_spell_limit(end, mark)) for end, forms in ends if end)
    return f"text in alphabetical order: {words}" if kind == "text" else words


def _spell_limit(limit: Bound, mark: str) -> str:
    if type(limit.value) is Decimal and not limit.padded_to:
        return _spell_number(limit.value, mark)
    return show_cell(str(limit))


def _spell_number(number: Decimal, mark: str) -> str:
    """The number without zeros at the end of its fraction, so that nobody takes 1.250 for 1250."""
    text = str(number)
    if "." in text and "E" not in text:
        text = text.rstrip("0").rstrip(".")
    return text.replace(".", mark)
