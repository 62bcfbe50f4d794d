"""Finds the rules of a table that match, without testing the others. Pure.

Each column gives the rows that a value may meet. Only the rows that all columns give are tested, so that thousands of
rules cost about as much as ten. A column may give too many rows, but never too few.
"""

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from datetime import date
from decimal import Decimal
from itertools import zip_longest
from typing import Any, Final

from esb.config.tables.decision import (
    NO_VALUE,
    Bound,
    Condition,
    Decision,
    DecisionRule,
    OrderKeys,
    characters_of,
    finite_number,
    is_label,
)
from esb.errors import MessageError
from esb.message.values.readings import read_day

Rows = int
"""A set of rows. The lowest bit stands for the first row."""
Point = tuple[Any, int]
"""A value, and -1, 0 or 1 for the place just below it, at it or just above it."""

MAX_LIMIT_BITS: Final = 100_000_000
"""The memory for the lower or the upper limits of a column. Beyond it, neighbouring limits share a set of rows."""
_MAX_LIMIT_SETS: Final = 1500
"""The most sets of rows for those limits. Testing a few neighbours costs less than a set for each of thousands."""
_MAX_RARE_ROWS: Final = 8
"""The set of so few rows is built on demand: a set for each of 100,000 keys would take too much memory."""
_ANY_NUMBER: Final = Bound(Decimal(0), True)


def positions_in(rows: Rows) -> Iterator[int]:
    """Yields the position of each row in a bit set of rows, in the order of the file."""
    while rows:
        first = rows & -rows
        yield first.bit_length() - 1
        rows ^= first


def limit_type(condition: Condition) -> type | None:
    """Returns the type of a range's limits, Decimal or str; None if the condition is no range."""
    end = condition.low or condition.high
    return None if end is None else type(end.value)


def _rows_at(positions: Iterable[int]) -> Rows:
    rows = 0
    for position in positions:
        rows |= 1 << position
    return rows


def _is_day(limit: str) -> bool:
    day = read_day(limit)
    return type(day) is date and day.isoformat() == limit


class _Limits:
    """A sorted index of the lower limits, or of the upper limits, of the ranges in a table column. It finds the rows
    whose limit is at or below a value.
    """

    def __init__(self, positions: dict[Point, list[int]], row_count: int) -> None:
        self._points = sorted(positions)
        self._step = 1 + max(len(positions) * row_count // MAX_LIMIT_BITS, len(positions) // _MAX_LIMIT_SETS)
        self._passed = [0]
        for start in range(0, len(positions), self._step):
            points = self._points[start : start + self._step]
            self._passed.append(self._passed[-1] | _rows_at(at for point in points for at in positions[point]))
        self.rows = self._passed[-1]

    def certainly_passed(self, point: Point) -> Rows:
        return self._passed[bisect_right(self._points, point) // self._step]

    def possibly_passed(self, point: Point) -> Rows:
        return self._passed[(bisect_right(self._points, point) + self._step - 1) // self._step]


class _Ranges:
    """An index of the ranges in a column whose limits have one type.

    It gives the rows whose range may contain a value.
    """

    def __init__(self, cells: Sequence[Condition], kind: type) -> None:
        starts: dict[Point, list[int]] = defaultdict(list)
        ends: dict[Point, list[int]] = defaultdict(list)
        for position, cell in enumerate(cells):
            if cell.low and type(cell.low.value) is kind:
                starts[cell.low.value, 0 if cell.low.included else 1].append(position)
            if cell.high and type(cell.high.value) is kind:
                ends[cell.high.value, 1 if cell.high.included else 0].append(position)
        self._starts = _Limits(starts, len(cells))
        self._ends = _Limits(ends, len(cells))
        self.rows = self._starts.rows | self._ends.rows
        self._without_start = self.rows ^ self._starts.rows
        self.are_days = kind is str and all(_is_day(limit) for limit, _ in (*starts, *ends))

    def containing(self, value: Any) -> Rows:
        return self.spanning((value, 0), (value, 0))

    def spanning(self, first: Point | None, last: Point | None) -> Rows:
        """Returns the table rows whose range may cover the whole interval from `first` to `last`. None stands for an
        open end.
        """
        begun = self._starts.possibly_passed(first) if first else 0
        ended = self._ends.certainly_passed(last) if last else self._ends.rows
        return (begun | self._without_start) & ~ended


class _RowsByKey:
    """An inverted index that finds the table rows with a given key. It is built from the keys of each row."""

    def __init__(self, keys_of_rows: Iterable[Iterable[Any]]) -> None:
        found: dict[Any, list[int]] = defaultdict(list)
        for position, keys in enumerate(keys_of_rows):
            for key in keys:
                found[key].append(position)
        self._positions = {key: tuple(positions) for key, positions in found.items()}  # half the memory of lists
        self._frequent = {
            key: _rows_at(positions) for key, positions in self._positions.items() if len(positions) > _MAX_RARE_ROWS
        }

    def find(self, key: Any) -> Rows:
        return self._frequent.get(key) or _rows_at(self._positions.get(key, ()))


class ColumnIndex:
    """An index of one condition column that narrows down the rows which a value may match, by listed values, prefixes
    and limits.
    """

    def __init__(self, cells: Sequence[Condition]) -> None:
        self._empty = _rows_at(at for at, cell in enumerate(cells) if cell.is_empty)
        self._negated = _rows_at(at for at, cell in enumerate(cells) if cell.negated)
        self._comparisons = _rows_at(at for at, cell in enumerate(cells) if cell.is_range and not cell.values)
        self._codes = _rows_at(at for at, cell in enumerate(cells) if cell.may_be_one_code)
        self._numbers = _Ranges(cells, Decimal)
        self._texts = _Ranges(cells, str)
        self._ranges = self._numbers.rows | self._texts.rows
        nth_items = zip_longest(*(cell.ranges for cell in cells), fillvalue=Condition())
        self._listed_ranges = [_Ranges(items, Decimal) for items in nth_items]
        """The first range of each list, the second one, and so on."""
        self._by_value = _RowsByKey(cell.values for cell in cells)
        self._by_prefix = _RowsByKey(cell.prefixes for cell in cells)
        self._prefix_lengths = {len(prefix) for cell in cells for prefix in cell.prefixes}

    def may_match(self, normalized: Any, value: Any, sent: Any, order_keys: OrderKeys) -> Rows:
        """Returns the candidate rows for a value: those whose condition in this column it may meet, and those that
        cannot be compared with it.
        """
        rows = self._empty | (self._negated ^ self._by_value.find(normalized))
        if self._prefix_lengths:
            rows |= self._beginning(characters_of(sent))
        number = finite_number(value) if self._listed_ranges else None
        if number is not None:
            rows |= self._lists_containing(number)
        if not self._ranges or value is NO_VALUE:
            return rows
        return rows | self._ranges_for(value, order_keys)

    def may_cover(self, cell: Condition) -> Rows:
        """The rows that may cover a cell of this column."""
        if cell.is_empty:
            return self._empty
        if cell.prefixes:
            return self._empty | self._beginning(cell.prefixes[0])
        rows = self._may_cover_without_prefixes(cell)
        if self._prefix_lengths:
            for text in (*cell.values, *cell.outer_codes):
                rows |= self._beginning(str(text))
        return rows

    def _may_cover_without_prefixes(self, cell: Condition) -> Rows:
        if cell.ranges:
            return self.may_cover(cell.ranges[0]) | self._by_value.find(min(cell.values, key=str))
        if cell.is_range:
            first = (cell.low.value, 0 if cell.low.included else 1) if cell.low else None
            last = (cell.high.value, 0 if cell.high.included else -1) if cell.high else None
            ranges = self._numbers if limit_type(cell) is Decimal else self._texts
            rows = self._empty | ranges.spanning(first, last)
            if first and ranges is self._numbers:
                rows |= self._lists_containing(first[0])
            return (
                (rows & ~self._codes) | self._by_value.find(min(cell.values, key=str)) if cell.may_be_one_code else rows
            )
        listing = -1  # all rows
        containing = 0
        for value in cell.values:
            listing &= self._by_value.find(value)
            if type(value) is Decimal:
                containing = self._numbers.containing(value) | self._lists_containing(value)
        return self._empty | listing | containing

    def _lists_containing(self, number: Decimal) -> Rows:
        rows = 0
        for ranges in self._listed_ranges:
            rows |= ranges.containing(number)
        return rows

    def _beginning(self, text: str) -> Rows:
        """The rows with a prefix of this text."""
        rows = 0
        for length in self._prefix_lengths:
            rows |= self._by_prefix.find(text[:length])
        return rows

    def _ranges_for(self, value: Any, order_keys: OrderKeys) -> Rows:
        if is_label(value):
            return self._comparisons | self._by_value.find(value.strip())
        if type(value) is date and self._texts.are_days:
            return self._texts.containing(value.isoformat()) | self._numbers.rows
        number = _as_number(value, order_keys)
        return self._ranges if number is None else self._numbers.containing(number) | self._texts.rows


def _as_number(value: Any, order_keys: OrderKeys) -> Decimal | None:
    """The number that limits are compared with, if the value has one."""
    if isinstance(value, (str, float)):
        try:
            value = order_keys(value, _ANY_NUMBER, "")[0]
        except MessageError:
            return None
    if type(value) not in (int, float, Decimal):
        return None
    number = Decimal(value)
    return number if number.is_finite() else None


class RuleIndex:
    """Finds the matching rules of a decision table."""

    def __init__(self, decision: Decision, order_keys: OrderKeys) -> None:
        self._order_keys = order_keys
        self._names = tuple(decision.when)
        self._rules = decision.rules
        self._all_rows = (1 << len(self._rules)) - 1
        self._columns = [ColumnIndex([rule.conditions[at] for rule in self._rules]) for at in range(len(self._names))]

    def match(self, normalized: Sequence[Any], values: Sequence[Any], sent: Sequence[Any]) -> Iterator[DecisionRule]:
        """Yields the rules whose conditions all hold, in the order of the file. Cells that list values get the
        `normalized` ones, ranges get the `values`, and prefixes get them as they were `sent`. Raises MessageError."""
        rows = self._all_rows
        for at, column in enumerate(self._columns):
            rows &= column.may_match(normalized[at], values[at], sent[at], self._order_keys)
        for position in positions_in(rows):
            rule = self._rules[position]
            for at, test in enumerate(rule.conditions):
                if test.is_range:
                    if not test.holds(values[at], self._names[at], self._order_keys):
                        break
                elif test.values and not test.meets_list(normalized[at], values[at], sent[at]):
                    break
            else:
                yield rule
