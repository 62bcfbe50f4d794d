"""Decision tables: each rule has conditions and the outputs that apply when all of them hold. Pure."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from decimal import Decimal
from typing import Any, Final, Literal

from msgspec import Struct
from msgspec.structs import replace

from esb.errors import MessageError
from esb.message.column_names import spell_columns

_ISO_DATE: Final = re.compile(r"\d{4}-\d{2}-\d{2}.*")
_LOCAL_DATE: Final = re.compile(r"\d{1,2}([./-])\d{1,2}\1\d{2,4}\b.*")
_NUMBER_TEXT: Final = re.compile(r"\s*[+-]?\d[\d.,' ]*")


class Bound(Struct, frozen=True):
    """A limit of a range: a number, or a text such as a date."""

    value: Any
    included: bool


_EMPTY_BOUND: Final = Bound("", False)
NO_VALUE: Final = object()
"""The value of a field that has none. It lies in no range."""
OrderKeys = Callable[[Any, Any, str], Sequence[Any]]
"""Takes a value, a limit and the name of the column. Returns the first two in a form that Python orders, or raises
MessageError."""


def type_name(value: Any) -> str:
    if isinstance(value, str):
        return "a string"
    if value is None:
        return "null"
    is_number = isinstance(value, (int, float, Decimal)) and not isinstance(value, bool)
    return "a number" if is_number else f"a {type(value).__name__}"


def as_written(value: Any, limit: Any, name: str) -> Sequence[Any]:
    """The `OrderKeys` of format 1: numbers have an order with numbers, and texts with texts."""
    if type_name(value) != type_name(limit):
        hint = f"; write {name} = 'decimal(...)'" if isinstance(value, str) else ""
        text = f"{name} is compared with {limit}, but its value is {type_name(value)}{hint}"
        raise MessageError(text, code="M353", place=name)
    if isinstance(value, str) and _LOCAL_DATE.fullmatch(value) and _ISO_DATE.fullmatch(limit):
        text = f"{name} is compared with {limit}, but its value is not written as year-month-day"
        raise MessageError(f"{text}; write {name} = 'date(...)'", code="M353", place=name)
    return value, limit


class Condition(Struct, frozen=True):
    """The condition in one cell: none (an empty cell), one of `values`, none of `values` (`negated`), or a range.

    A cell `100-500` has both: numbers are compared with the range, texts with the value."""

    values: frozenset[Any] = frozenset()
    negated: bool = False
    low: Bound | None = None
    high: Bound | None = None

    @property
    def is_range(self) -> bool:
        """Whether the condition is a range."""
        return self.low is not None or self.high is not None

    @property
    def is_empty(self) -> bool:
        """Whether every value meets the condition."""
        return not self.values and not self.is_range

    def holds(self, value: Any, name: str, order_keys: OrderKeys = as_written) -> bool:
        """Whether a value meets the condition. Raises MessageError when its type cannot be compared."""
        if self.is_range:
            if value is NO_VALUE:
                return False
            if self.values and isinstance(value, str) and not _NUMBER_TEXT.fullmatch(value):
                return value.strip() in self.values
            return _is_between(value, self.low, self.high, name, order_keys)
        return not self.values or (normalize(value) in self.values) is not self.negated

    def covers(self, other: Condition) -> bool:
        """Whether every value that meets the other condition certainly meets this one."""
        if self.is_empty or self == other:
            return True
        if other.is_empty or self.negated or other.negated:
            return False
        if other.values:
            return not other.is_range and other.values <= self.values
        return self.is_range and _bound_covers(other.low, self.low, 1) and _bound_covers(other.high, self.high, -1)


def normalize(value: Any) -> Any:
    """A value in the form in which cells list it. Numbers equal numbers and texts equal texts: "07" is not 7."""
    if isinstance(value, bool):
        return "true" if value else "false"
    return "" if value is None else value if isinstance(value, (str, int, float, Decimal)) else str(value)


def _is_between(value: Any, low: Bound | None, high: Bound | None, name: str, order_keys: OrderKeys) -> bool:
    for end, sign in ((low, 1), (high, -1)):
        if end is None:
            continue
        are_numbers = type(end.value) is Decimal and type(value) in (int, Decimal)
        one, limit = (value, end.value) if are_numbers else order_keys(value, end.value, name)
        if one == "":
            return False
        order = (one > limit) - (one < limit)
        if order * sign < 0 or (order == 0 and not end.included):
            return False
    return True


def _bound_covers(inner: Bound | None, outer: Bound | None, sign: int) -> bool:
    """Whether a limit lies within the same limit of another range. `sign` is 1 for lower and -1 for upper limits."""
    if outer is None:
        return True
    if inner is None or type_name(inner.value) != type_name(outer.value):
        return False
    order = ((inner.value > outer.value) - (inner.value < outer.value)) * sign
    return order > 0 or (order == 0 and (outer.included or not inner.included))


class Rule(Struct, frozen=True):
    """One row: its conditions in the order of the columns, its outputs by column, its line and its text."""

    conditions: tuple[Condition, ...]
    gives: Mapping[str, Any]
    line: int
    text: str = ""


class Decision(Struct, frozen=True):
    """`[decision.NAME]`. `when` has, for each column of conditions, the expression whose value is tested."""

    name: str
    when: Mapping[str, str]
    match: Literal["first", "all"]
    rules: tuple[Rule, ...]
    text_columns: frozenset[str] = frozenset()
    """The columns that `types` calls texts. Their cells have no other spelling."""
    header: tuple[str, ...] = ()
    """The columns of a result as the file spells them, once `with_columns` has changed one."""

    @property
    def columns(self) -> tuple[str, ...]:
        """The columns of results."""
        return tuple(self.rules[0].gives) if self.rules else ()

    def with_columns(self, named: Collection[str]) -> Decision:
        """The table with these spellings of columns. The others are spelled as in the file."""
        header = self.header or self.columns
        if (columns := tuple(spell_columns(header, named))) == self.columns:
            return self
        rules = (replace(rule, gives=dict(zip(columns, rule.gives.values(), strict=True))) for rule in self.rules)
        return replace(self, header=header, rules=tuple(rules))


ActiveRule = tuple[Rule, tuple[tuple[int, Condition], ...]]
"""A rule with its conditions that are not empty, each with its column."""


class RuleIndex:
    """Finds the matching rules of a decision table.

    The column that lists values in most rows (a country, a partner) is the index: only the rules for the message's own
    value are tested, so that a thousand rules cost as much as ten.
    """

    def __init__(self, decision: Decision, order_keys: OrderKeys = as_written) -> None:
        self._order_keys = order_keys
        self._names = tuple(decision.when)
        self._index_column = _choose_index_column(decision)
        self._unindexed: list[ActiveRule] = []
        self._by_value: dict[Any, list[ActiveRule]] = {}
        for rule in decision.rules:
            active = (
                rule,
                tuple(
                    (column, condition) for column, condition in enumerate(rule.conditions) if not condition.is_empty
                ),
            )
            if _lists_values(rule.conditions[self._index_column]):
                for value in rule.conditions[self._index_column].values:
                    self._by_value.setdefault(value, []).append(active)
            else:
                self._unindexed.append(active)

    def matching_rules(self, values: Sequence[Any]) -> Iterator[Rule]:
        """The rules whose conditions all hold, in the order of the file. `values` are the results of the `when`
        expressions. Raises MessageError."""
        return self.match([normalize(value) for value in values], values)

    def match(self, normalized: Sequence[Any], values: Sequence[Any]) -> Iterator[Rule]:
        """Like `matching_rules`. Cells that list values get the `normalized` ones, and ranges get the `values`."""
        indexed, others = self._by_value.get(normalized[self._index_column], []), self._unindexed
        for rule, conditions in _merge_in_order(indexed, others) if indexed and others else indexed or others:
            for column, test in conditions:
                if test.values and test.low is None:
                    if (normalized[column] in test.values) is test.negated:
                        break
                elif not test.holds(values[column], self._names[column], self._order_keys):
                    break
            else:
                yield rule


def _merge_in_order(indexed: Sequence[ActiveRule], others: Sequence[ActiveRule]) -> Iterator[ActiveRule]:
    """Both lists in the order of the file."""
    index = 0
    for active in indexed:
        while index < len(others) and others[index][0].line < active[0].line:
            yield others[index]
            index += 1
        yield active
    yield from others[index:]


def _lists_values(condition: Condition) -> bool:
    return bool(condition.values) and not condition.negated and not condition.is_range


def _choose_index_column(decision: Decision) -> int:
    """The column that lists values in most rows."""
    counts = [
        sum(_lists_values(rule.conditions[column]) for rule in decision.rules) for column in range(len(decision.when))
    ]
    return counts.index(max(counts))


def find_unreachable(rules: Sequence[Rule]) -> Iterator[tuple[Rule, Rule]]:
    """Rules that can never apply, each with the earlier rule that covers it."""
    for index, rule in enumerate(rules):
        earlier = next((other for other in rules[:index] if _all_covered(rule.conditions, other.conditions)), None)
        if earlier is not None:
            yield rule, earlier


def _all_covered(conditions: Sequence[Condition], covering: Sequence[Condition]) -> bool:
    return all(one.covers(other) for one, other in zip(covering, conditions, strict=True))


def find_gaps(rules: Sequence[Rule]) -> Iterator[tuple[Rule, int, str]]:
    """Gaps between the ranges of rules that are the same otherwise: the rule after the gap, its column, and the values
    that no rule covers."""
    for column in range(len(rules[0].conditions) if rules else 0):
        similar: dict[Any, list[Rule]] = {}
        for rule in rules:
            test = rule.conditions[column]
            if test.is_range:
                kind = type_name((test.low or test.high or _EMPTY_BOUND).value)
                similar.setdefault((kind, *rule.conditions[:column], *rule.conditions[column + 1 :]), []).append(rule)
        for others in similar.values():
            for rule, gap in _gaps_between(others, column):
                conditions = (*rule.conditions[:column], gap, *rule.conditions[column + 1 :])
                if not any(_all_covered(conditions, other.conditions) for other in rules):
                    yield rule, column, _format_gap(gap)


def _gaps_between(rules: Sequence[Rule], column: int) -> Iterator[tuple[Rule, Condition]]:
    """The gaps between the ranges of these rules, the lowest first, each with the rule after it."""
    ordered = sorted(rules, key=lambda rule: _sort_key(rule.conditions[column].low))
    end = ordered[0].conditions[column].high
    for rule in ordered[1:]:
        low, high = rule.conditions[column].low, rule.conditions[column].high
        if end is None:
            return
        if low is not None and (end.value, end.included) < (low.value, not low.included):
            yield rule, Condition(low=Bound(end.value, not end.included), high=Bound(low.value, not low.included))
        if high is None or (high.value, high.included) > (end.value, end.included):
            end = high


def _sort_key(low: Bound | None) -> tuple[Any, ...]:
    return (0,) if low is None else (1, low.value, not low.included)


def _format_gap(gap: Condition) -> str:
    """`100`, or `>= 100 < 200`."""
    assert gap.low is not None and gap.high is not None
    if gap.low.value == gap.high.value:
        return str(gap.low.value)
    ends = ((">", gap.low), ("<", gap.high))
    return " ".join(f"{mark}{'=' if end.included else ''} {end.value}" for mark, end in ends)
