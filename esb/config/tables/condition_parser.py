"""Reads the cells of a decision table as conditions, also in the forms in which users and spreadsheets write them."""

import re
from collections.abc import Callable, Iterator
from decimal import Decimal
from typing import Any, Final

from esb.config.tables.csv_cells import find_boolean
from esb.config.tables.decision import Bound, Condition, type_name

ParseNumber = Callable[[str], Decimal | None]
"""Returns None for a text that is not a number."""

NO_VALUE_CELL: Final = "(empty)"
EXACTLY: Final = "(exactly) "
"""The rest of the cell is one value, whatever signs it has."""
STARTS_WITH: Final = "(starts with) "
"""The items in the rest of the cell are prefixes."""

_PREFIX_MARK: Final = re.compile(r"\(starts with\)", re.IGNORECASE)
_FIRST_PREFIX: Final = re.compile(r"(?:^|[|,;])\s*(\(starts with\)\s*[^\s|,;][^|]*)", re.IGNORECASE)
_COMPARISON: Final = re.compile(r"(>=|<=|>|<)\s*([^\s<>=]+)\s*")
_COMMA_NUMBER: Final = re.compile(r"[\d.,']*,[\d.,']*")
_DASH_RANGE: Final = re.compile(r"([\d.,']+)\s*[-\u2013\u2014]\s*([\d.,']+)")
_DOTS_RANGE: Final = re.compile(r"([\d.,'-]*\d)\s*(?:\.\.\.?|\u2026)\s*(-?\d[\d.,'-]*)")
_LOCAL_DATE: Final = re.compile(r"\d{1,2}([./])\d{1,2}\1\d{2,4}")
_SLASH_LIST: Final = re.compile(r"[^\W\d_]{2,}(\s*/\s*[^\W\d_]{2,})+")
TYPOGRAPHIC_SIGNS: Final = str.maketrans({"\u2265": ">=", "\u2264": "<=", "\u2260": "!=", "\u00a0": " ", "\u202f": " "})
"""Word processors and spreadsheets replace `>=` by one sign."""


def parse_condition(text: str, parse_number: ParseNumber, *, lists_ranges: bool = True) -> Condition:
    """Reads a cell: `DE`, `DE | AT`, `! DE | AT`, `>= 100`, `>= 100 < 500`, `100-500`, `(starts with) 50`, `*`,
    `(empty)`. Raises ValueError.

    Without `lists_ranges`, `0..1` in a list is only a text. Decision tables rely on that."""
    if text.strip().startswith(EXACTLY):
        return Condition(frozenset([text.strip().removeprefix(EXACTLY).lstrip()]))
    text = text.translate(TYPOGRAPHIC_SIGNS).strip()
    if text in ("", "*"):
        return Condition()
    if text[0] in "<>":
        return _parse_comparisons(text, parse_number)
    if text.startswith(("=", "!=")):
        raise ValueError(f'"{text}" is not a condition. Write >= 100, <= 100, DE for equal, ! DE for not equal')
    if found := _DOTS_RANGE.fullmatch(text):
        return _parse_comparisons(f">= {found[1]} <= {found[2]}", parse_number)
    negated = text.startswith("!")
    names = [part.strip() for part in text.removeprefix("!").split("|")]
    if not all(names):
        raise ValueError(f'"{text}" contains an empty value. Write DE | AT')
    head, prefix_text, prefixes = split_prefixes(text.removeprefix("!"))
    if prefixes:
        names = [part.strip() for part in head.split("|") if part.strip()]
    values = frozenset([value for name in names for value in _values_of(name, parse_number)])
    low, high = _limits(_DASH_RANGE.fullmatch(text), parse_number)
    if low is not None:
        return Condition(values, low=low, high=high)
    ranges = tuple(_listed_ranges(values, parse_number)) if lists_ranges else ()
    if prefixes:
        return Condition(values | {prefix_text}, negated, ranges=ranges, prefixes=prefixes, prefix_text=prefix_text)
    return Condition(values, negated, ranges=ranges)


def split_prefixes(text: str) -> tuple[str, str, tuple[str, ...]]:
    """Splits a list at `(starts with)`. Returns the text before it, the item that has this mark, and the prefixes."""
    found = _FIRST_PREFIX.search(text)
    if found is None:
        return text, "", ()
    items = re.split(r"[|,;]", _PREFIX_MARK.sub("", text[found.start(1) :]))
    prefixes = dict.fromkeys(item.strip() for item in items if item.strip())
    return text[: found.start()], found[1].strip(), tuple(prefixes)


def _values_of(name: str, parse_number: ParseNumber) -> list[Any]:
    """Returns the values that match one item of a condition cell: its text, the number or boolean that it spells, and
    the items of a list `DE, AT`.
    """
    if name.lower() == NO_VALUE_CELL:
        return [name, ""]
    number = parse_number(name)
    boolean = find_boolean(name)
    if number is not None:
        return [name, number]
    if boolean is not None:
        return [name, "true" if boolean else "false"]
    if _COMMA_NUMBER.fullmatch(name):
        raise _not_a_number(name)
    items = list_items(name)
    if len(items) == 1:
        return [name]
    return [name, *[value for item in items for value in _values_of(item, parse_number)]]


def list_items(name: str) -> list[str]:
    """The items of a list such as `DE, AT` or `DE/AT`. Any other text is its only item."""
    separators = r"[,;/]" if _SLASH_LIST.fullmatch(name) else r"[,;]"
    items = [item.strip() for item in re.split(separators, name)]
    return items if all(items) else [name]


def _listed_ranges(values: frozenset[Any], parse_number: ParseNumber) -> Iterator[Condition]:
    """The ranges in a list, such as `1..5`. A dash makes none, since `4711-5000` can be an article's number."""
    for name in sorted(value for value in values if type(value) is str):
        low, high = _limits(_DOTS_RANGE.fullmatch(name), parse_number)
        if low is not None:
            yield Condition(frozenset([name]), low=low, high=high)


def _limits(found: re.Match[str] | None, parse_number: ParseNumber) -> tuple[Bound | None, Bound | None]:
    """Returns the lower and the upper limit of a matched range such as `100-500`. A code such as `2026-01` has none."""
    if found is None:
        return None, None
    low = parse_number(found[1])
    high = parse_number(found[2])
    if low is None or high is None or low > high:
        return None, None
    return Bound(low, True, _padded_to(found[1])), Bound(high, True, _padded_to(found[2]))


def _padded_to(limit: str) -> int:
    return len(limit) if limit.startswith("0") and limit.isdecimal() and limit != "0" else 0


def _parse_comparisons(text: str, parse_number: ParseNumber) -> Condition:
    ends: dict[str, Bound] = {}
    position = 0
    while match := _COMPARISON.match(text, position):
        if match[1][0] in ends:
            break
        ends[match[1][0]] = Bound(_limit(match[2], parse_number), match[1].endswith("="), _padded_to(match[2]))
        position = match.end()
    if position < len(text):
        raise ValueError(f'"{text}" is not a range. Write >= 100, or >= 100 < 500')
    low = ends.get(">")
    high = ends.get("<")
    if (
        low is not None
        and high is not None
        and (type_name(low.value) != type_name(high.value) or low.value > high.value)
    ):
        raise ValueError(f'no value matches "{text}". Write >= 100 < 500')
    return Condition(low=low, high=high)


def _limit(text: str, parse_number: ParseNumber) -> Decimal | str:
    if _LOCAL_DATE.fullmatch(text):
        raise ValueError(f'the date "{text}" cannot be compared. Write it as 2026-12-31')
    value = parse_number(text)
    if value is None and _COMMA_NUMBER.fullmatch(text):
        raise _not_a_number(text)
    return text if value is None else value


def _not_a_number(text: str) -> ValueError:
    return ValueError(f'"{text}" is not a number. Write 1000 or 1000.50, or set decimal = ","')
