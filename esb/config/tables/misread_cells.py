"""Gives the meaning of a cell in words, and finds cells that look like a condition but are used as text. Pure."""

import re
from collections.abc import Iterator, Sequence
from decimal import Decimal
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from esb.config.tables.condition_parser import (
    EXACTLY,
    NO_VALUE_CELL,
    STARTS_WITH,
    TYPOGRAPHIC_SIGNS,
    ParseNumber,
    parse_condition,
    split_prefixes,
)
from esb.config.tables.condition_words import describe_condition, show_cell
from esb.config.tables.decision import Condition
from esb.config.tables.foreign_conditions import Respelling, Sign, has_unit, list_prefixes, read_number, respell

MISREAD_CODE: Final = "W351"
MAX_RESPELLINGS: Final = 3
"""A cell such as `not DE or AT` needs more than one step."""

_SEPARATORS: Final[Sequence[tuple[str, Sign | None]]] = (
    (r"\|", None),
    (r"[\r\n]+", "a list"),
    (r"(?<=[A-Z\d*]) (?:or|oder) (?=[A-Z\d]+\b)", "a list"),
    (";", None),
    (r",\s", None),
    (",", None),
)
"""The separators of items, the strongest first. A table does not read those that have a sign."""
_PLAIN: Final = re.compile(r"(?!.*(?:[xX]{2}|__)$)\w*|[A-Z]+-\d+")
_SIGNS: Final[Sequence[tuple[str, Sign]]] = (
    (r"^[<>\uff1c\uff1e]|^[\d.,]+ ?[<>]=?$", "a limit"),
    (r"(?i)^\((?:ends with|contains)\)", "a pattern"),
    (r"^[!=]|(?i:^\(starts with\))", "a condition"),
    (r"^(?!\d+(?: ?\* ?\d+){2}).*\*|\d\?|\?\d|^%\w", "a pattern"),
    (r"\w ?(?:\.\.|\u2026) ?[+-]?\d|\w\.\.\w", "a range"),
)
"""The signs in an item for which esb knows no other spelling. Measures such as `10*20*30` are no pattern."""


class MisreadCell(Struct, frozen=True):
    """A cell that is not read as it looks. `problem` says so, and `spellings` are the cells that its author may mean.

    `advice` says what to write if there is no such cell, or what a spelling assumes."""

    problem: str
    spellings: tuple[str, ...]
    advice: str
    message: str


class _Item(Struct, frozen=True):
    """One item of a cell's list, with the condition that it looks like, if any."""

    text: str
    meant: Respelling | None = None


class CellReader:
    """Parses the condition cells of one table, describes them in words, and finds those that look like a condition but
    are used as text. Without `lists_ranges`, a list cannot have ranges.
    """

    def __init__(self, parse_number: ParseNumber, *, lists_ranges: bool = True) -> None:
        self.parse_number = parse_number
        self._lists_ranges = lists_ranges

    def parse(self, cell: str) -> Condition:
        """The condition in a cell. Raises ValueError."""
        return parse_condition(cell, self.parse_number, lists_ranges=self._lists_ranges)

    def describe(self, cell: str) -> str:
        """The meaning of a cell in words. It is empty if the cell is not a valid condition."""
        condition = self._try_parse(cell)
        return "" if condition is None else describe_condition(condition, cell, self.parse_number)

    def write_exactly(self, value: str) -> str:
        """Returns the cell that matches only this text: `DE`, but `(exactly) A|B`."""
        value = value.strip()
        if not value:
            return NO_VALUE_CELL
        condition = self._try_parse(value)
        if condition is None or condition.is_range or condition.prefixes or self.find_misread(value):
            return EXACTLY + value
        texts = {item for item in condition.values if isinstance(item, str)}
        return value if texts == {value} else EXACTLY + value

    def find_misread(self, cell: str) -> MisreadCell | None:
        """Finds out whether a valid cell looks like a range, a limit or a pattern, but is used as text."""
        items = self._read_items(cell)
        doubted = [(item.text, item.meant) for item in items if item.meant]
        condition = self._try_parse(cell) if doubted else None
        if condition is None:
            return None
        text, meant = doubted[0]
        spellings = self.find_spellings(cell)
        exact = f'"{EXACTLY}{show_cell(cell)}"'
        if len(items) > 1 and len(condition.values) > 1:
            exact = f'"{EXACTLY}{show_cell(text)}" in a row of its own'
        return self._explain(cell, meant.sign, spellings, self._advise(items, spellings), exact)

    def explain_misread(self, cell: str, meant: Respelling) -> MisreadCell:
        """The warning for a cell whose whole text stands for another condition."""
        spellings = (meant.cell,) if meant.cell else ()
        advice = self._advise([_Item(cell, meant)], spellings)
        return self._explain(cell, meant.sign, spellings, advice, f'"{EXACTLY}{show_cell(cell)}"')

    def _explain(self, cell: str, sign: Sign, spellings: tuple[str, ...], advice: str, exact: str) -> MisreadCell:
        problem = _describe_problem(sign)
        choices = [f'"{item}" ({self.describe(item)})' if spellings[1:] else f'"{item}"' for item in spellings]
        sentences = [
            f'"{show_cell(cell)}" {problem}',
            f"Its meaning is: {self.describe(cell)}",
            f"Write {' or '.join(choices)}" if choices else "",
            advice,
            f"If you mean the text, write {exact}",
        ]
        return MisreadCell(problem, spellings, advice, ". ".join(filter(None, sentences)))

    def find_misread_key(self, cell: str) -> MisreadCell | None:
        """Returns a finding if the key of a row looks like a condition, in a routing table with `on`, which compares
        only exact values. A dash alone does not count as a range there.
        """
        key = cell.strip()
        if key == "*":
            advice = "For all other messages, write otherwise in the route"
            return self._as_misread_key(key, _describe_problem("a pattern"), advice)
        if not re.search(r"[<>\u2264\u2265*\u2026\n]|\.\.|^\(starts with\)", key) or key.startswith(EXACTLY):
            return None
        misread = self.find_misread(key)
        condition = self._try_parse(key)
        if misread is None and not (condition and (condition.is_range or condition.ranges or condition.prefixes)):
            return None
        advice = "For conditions, the route needs when in place of on"
        return self._as_misread_key(key, misread.problem if misread else _describe_problem("a condition"), advice)

    @staticmethod
    def _as_misread_key(key: str, problem: str, advice: str) -> MisreadCell:
        finding = f'"{show_cell(key)}" {problem}. It matches only this exact key'
        return MisreadCell(problem, (), advice, f"{finding}. {advice}. If you mean the text, waive this warning")

    def find_spellings(self, cell: str) -> tuple[str, ...]:
        """The valid cells that the author of a misread or invalid cell may mean."""
        if re.fullmatch(r"\d+(,\d\d?)+", cell.strip()):
            signs = (".", " | ") if cell.count(",") == 1 else (" | ",)
            return tuple(cell.strip().replace(",", sign) for sign in signs)
        spellings = [self._follow(cell)]
        if re.search(r"\d,\d", cell) and self.parse_number("0,5") is None:
            as_list = self._follow(re.sub(r"(?<=\d),(?=\d)", " | ", cell))
            spellings += [as_list] if as_list and self._is_sensible_list(as_list) else []
        return tuple(dict.fromkeys(filter(None, spellings)))

    def warn_of_units(self, cell: str) -> str:
        """The caution that the spellings of an invalid cell leave out its units; "" if it has none."""
        return _warn_of_units(self._read_items(cell))

    def _is_sensible_list(self, cell: str) -> bool:
        """Whether a suggested condition is a plausible list of ranges and numbers: it has a range, and no listed number
        lies within one. `0..31 | 5` is not what `0-31,5` means.
        """
        condition = self.parse(cell)
        ranges = {name for item in condition.ranges for name in item.values}
        numbers = [read_number(name, self.parse_number) for name in condition.values - ranges if type(name) is str]
        return bool(ranges) and all(item is not None and not condition.listed_ranges_with(item) for item in numbers)

    def _follow(self, cell: str) -> str:
        """Applies the suggested corrections to a cell until it is valid and each item is read as it looks. Returns ""
        if that does not succeed.
        """
        for _ in range(MAX_RESPELLINGS + 1):
            items = self._read_items(cell)
            if not any(item.meant for item in items):
                return "" if self._try_parse(cell) is None else cell
            cells = [item.meant.cell if item.meant else item.text for item in items]
            if not all(cells):
                break
            cell = ("! " if re.match(r"\s*!(?!=)", cell) else "") + _join_items(cells)
        return ""

    def _advise(self, items: Sequence[_Item], spellings: Sequence[str]) -> str:
        if spellings:
            return _warn_of_units(items)
        meanings = [item.meant for item in items if item.meant]
        rows = [meant.cell for meant in meanings if meant.cell and self._follow(meant.cell) == meant.cell]
        if rows:
            return f"This cannot be in a list or behind !, so write a row of its own for {_quote_all(rows)}"
        if meanings[0].sign == "a condition":
            return f'Write ! only at the start, as in "! DE | AT", and a prefix as in "{STARTS_WITH}50"'
        if meanings[0].sign == "a pattern":
            return f'The only pattern that a table knows is "{STARTS_WITH}50"'
        return (
            'Write a range as in "10..19" or ">= 30", without units and the lower limit first, or a list as in "A | B"'
        )

    def _try_parse(self, cell: str) -> Condition | None:
        try:
            return self.parse(cell)
        except ValueError:
            return None

    def _read_items(self, cell: str) -> list[_Item]:
        """The items of a cell, each with the condition that it looks like. A cell that is certainly fine has none."""
        text = cell.translate(TYPOGRAPHIC_SIGNS).strip()
        if _PLAIN.fullmatch(text) or text.startswith(EXACTLY):
            return []
        condition = self._try_parse(text)
        if condition is None:
            return [_Item(text, respell(text, self.parse_number))]
        if condition.is_empty:
            return []
        if condition.is_range:
            return [_Item(text, self._respell_limits(text, condition))]
        working = {name for item in condition.ranges for name in item.values}
        head, _, prefixes = split_prefixes(text.removeprefix("!").strip())
        items = list(self._split(head, working, _SEPARATORS))
        has_range = any(item.meant and item.meant.sign == "a range" and not item.meant.may_be_code for item in items)
        items = [
            _Item(item.text) if item.meant and item.meant.may_be_code and not has_range else item for item in items
        ]
        return items + [_as_prefix(item) for prefix in prefixes for item in self._split(prefix, set(), _SEPARATORS)]

    def _respell_limits(self, text: str, condition: Condition) -> Respelling | None:
        """Guesses the intended condition of a table cell such as `>30kg` or `>30-50`, whose limits look like numbers
        but are compared as texts. Returns None for any other cell.
        """
        limits = [end.value for end in (condition.low, condition.high) if end and type(end.value) is str]
        if not limits:
            return None
        meant = respell(text, self.parse_number)
        if any(has_unit(limit) or re.search(r"[*?]|\dxx", limit) for limit in limits):
            return meant or Respelling("a limit")
        respelled = self._try_parse(meant.cell) if meant else None
        end = None if respelled is None else respelled.low or respelled.high
        return meant if end is not None and type(end.value) is Decimal else None

    def _split(self, text: str, working: set[str], separators: Sequence[tuple[str, Sign | None]]) -> Iterator[_Item]:
        """Splits a cell into its items, each with the condition that it looks like. It stops at a part that is among
        the `working` items, has a known form, or has no separator.
        """
        text = text.strip()
        if not text:
            return
        if text in working or _PLAIN.fullmatch(text) or read_number(text, self.parse_number) is not None:
            yield _Item(text)
            return
        meant = respell(text, self.parse_number)
        found = next((item for item in separators if re.search(item[0], text)), None)
        if meant is not None or found is None:
            yield _Item(text, meant or _find_sign(text))
            return
        pattern, sign = found
        parts = re.split(pattern, text)
        if not all(part.strip() for part in parts):  # the table takes `DE, AT,` for one text
            sign = "a list"
        for part in parts:
            for item in self._split(part, working, separators):
                yield _Item(item.text, Respelling(sign, item.text)) if sign and not _is_doubted(item) else item


def _warn_of_units(items: Sequence[_Item]) -> str:
    units = {item.meant.unit for item in items if item.meant and item.meant.unit}
    return f"A cell has no unit, so check that the values are in {' and '.join(sorted(units))}" if units else ""


def _describe_problem(sign: Sign) -> str:
    return f"looks like {sign}, but is used as text"


def _is_doubted(item: _Item) -> bool:
    return item.meant is not None and not item.meant.may_be_code


def _find_sign(text: str) -> Respelling | None:
    return next((Respelling(sign) for pattern, sign in _SIGNS if re.search(pattern, text)), None)


def _as_prefix(item: _Item) -> _Item:
    """Interprets a list item that stands behind `(starts with)` as a prefix. There `50-53` stands for four prefixes."""
    if item.meant is None or item.meant.may_be_code:
        return _Item(STARTS_WITH + item.text)
    cell = item.meant.cell
    if item.meant.sign == "a list":
        cell = STARTS_WITH + cell
    elif not cell.startswith(STARTS_WITH):
        first, _, last = cell.partition("..")
        cell = list_prefixes(first, last)
    return _Item(item.text, replace(item.meant, cell=cell))


def _join_items(cells: Sequence[str]) -> str:
    """One list of these cells. Prefixes come last, because `(starts with)` holds for the rest of a cell."""
    prefixes = [cell.removeprefix(STARTS_WITH) for cell in cells if cell.startswith(STARTS_WITH)]
    items = [cell for cell in cells if not cell.startswith(STARTS_WITH)]
    if prefixes:
        items.append(STARTS_WITH + " | ".join(prefixes))
    return " | ".join(items)


def _quote_all(cells: Sequence[str]) -> str:
    return " and for ".join(f'"{cell}"' for cell in cells[:3]) + (", and so on" if cells[3:] else "")
