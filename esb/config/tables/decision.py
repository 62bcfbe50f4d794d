"""Decision tables: each rule has conditions and the outputs that apply when all of them hold. Pure."""

import re
from collections.abc import Callable, Collection, Mapping, Sequence
from datetime import date, tzinfo
from decimal import Decimal
from functools import cached_property
from typing import Any, Final, Literal

from msgspec import Struct
from msgspec.structs import replace

from esb.config.tables.lost_zeros import NumberCells
from esb.errors import MessageError
from esb.expressions.cures import find_amount_call
from esb.message.csv.column_names import spell_columns
from esb.message.values.readings import is_number, read_number
from esb.message.values.value_rules import key_of

_ISO_DATE: Final = re.compile(r"\d{4}-\d{2}-\d{2}.*")
_LOCAL_DATE: Final = re.compile(r"\d{1,2}([./-])\d{1,2}\1\d{2,4}\b.*")
_NUMBER_TEXT: Final = re.compile(r"\s*[+-]?\d[\d.,' ]*")


class Bound(Struct, frozen=True):
    """A limit of a range: a number, or a text such as a date."""

    value: Any
    included: bool
    padded_to: int = 0
    """The number of digits of a limit with leading zeros."""

    def __str__(self) -> str:
        return str(self.value).zfill(self.padded_to)


NO_VALUE: Final = sentinel("NO_VALUE")
"""The value of a field that has none. It lies in no range."""
OrderKeys = Callable[[Any, Bound, str], Sequence[Any]]
"""Takes a value, a limit and the name of the column. Returns the first two in a form that Python orders, or raises
MessageError."""


def type_name(value: Any) -> str:
    if isinstance(value, str):
        return "a string"
    if value is None:
        return "null"
    is_number = isinstance(value, (int, float, Decimal)) and not isinstance(value, bool)
    return "a number" if is_number else f"a {type(value).__name__}"


def _advise_number(text: str, name: str) -> str:
    """The sentence on how to make a number of a text, or "" if it has no digit."""
    if not any(map(str.isdigit, text)):
        return ""
    calls = (find_amount_call(text) or "decimal(x)").split(" or ")
    return ". Write " + " or ".join(f"{name} = '{call}'" for call in calls)


def as_written(value: Any, limit: Bound, name: str) -> Sequence[Any]:
    """Returns a value and a limit unchanged for comparison: numbers have an order with numbers, and
    texts with texts. Raises MessageError if their types or date forms differ.
    """
    if type_name(value) != type_name(limit.value):
        hint = _advise_number(value, name) if isinstance(value, str) else ""
        text = f"{name} is compared with {limit}, but its value is {type_name(value)}{hint}"
        raise MessageError(text, code="M353", place=name)
    if isinstance(value, str) and _LOCAL_DATE.fullmatch(value) and _ISO_DATE.fullmatch(limit.value):
        text = f"{name} is compared with {limit}, but its value is not written as year-month-day"
        raise MessageError(f"{text}. Write {name} = 'date(x, \"%d.%m.%Y\")'", code="M353", place=name)
    return value, limit.value


class Condition(Struct, frozen=True):
    """The condition in one cell: none (an empty cell), one of `values`, none of `values` (`negated`), or a range.

    A cell `100-500` has both: numbers are compared with the range, texts with the value."""

    values: frozenset[Any] = frozenset()
    negated: bool = False
    low: Bound | None = None
    high: Bound | None = None
    ranges: tuple[Condition, ...] = ()
    """The items of a list that are ranges of numbers. `values` has their texts."""
    prefixes: tuple[str, ...] = ()
    """The items of a list with which a value may begin."""
    prefix_text: str = ""
    """The text `(starts with) 50`. `values` has it too, so that a value that is written like the cell meets it."""

    @property
    def is_range(self) -> bool:
        """Whether the condition is a range."""
        return self.low is not None or self.high is not None

    @property
    def is_empty(self) -> bool:
        """Whether every value meets the condition."""
        return not self.values and not self.is_range

    @property
    def padded_to(self) -> int:
        """The number of digits of both limits, if the range begins with leading zeros; else 0."""
        return self.low.padded_to if self.low and self.high and len(str(self.high)) == self.low.padded_to else 0

    @property
    def outer_codes(self) -> tuple[str, ...]:
        """The first and the last code in a range, if both have the same number of digits. Else it is empty."""
        if self.low is None or self.high is None or type(self.low.value) is not Decimal:
            return ()
        if not f"{self.low}{self.high}".isdecimal():
            return ()
        first = replace(self.low, value=self.low.value + (not self.low.included))
        last = replace(self.high, value=self.high.value - (not self.high.included))
        return (str(first), str(last)) if len(str(first)) == len(str(last)) else ()

    def listed_ranges_with(self, value: Any) -> list[Condition]:
        """The ranges of this list in which a value lies."""
        number = finite_number(value) if self.ranges else None
        return [] if number is None else [item for item in self.ranges if item.holds(number, "")]

    def meets_list(self, normalized: Any, value: Any, sent: Any) -> bool:
        """Whether a value meets a cell that lists values. Prefixes are compared with the value as it was `sent`."""
        is_listed = normalized in self.values or bool(self.listed_ranges_with(value))
        if self.prefixes and not is_listed:
            is_listed = characters_of(sent).startswith(self.prefixes)
        return is_listed is not self.negated

    def holds(self, value: Any, name: str, order_keys: OrderKeys = as_written) -> bool:
        """Whether a value meets the condition. Raises MessageError when its type cannot be compared."""
        if self.is_range:
            if value is NO_VALUE:
                return False
            if self.values and is_label(value):
                return value.strip() in self.values
            return _is_between(value, self.low, self.high, name, order_keys)
        return not self.values or self.meets_list(normalize(value), value, value)

    def covers(self, other: Condition) -> bool:
        """Whether every value that meets the other condition certainly meets this one."""
        if self.is_empty or self == other:
            return True
        if other.is_empty or self.negated or other.negated:
            return False
        if self.prefixes and self._covers_by_prefixes(other):
            return True
        if other.prefixes:
            return False
        if other.ranges and len(other.ranges) == len(other.values):
            return all(map(self.covers, other.ranges))
        if any(item.covers(other) for item in self.ranges):
            return True
        if not other.is_range:
            return other.values <= self.values or self._covers_numbers(other.values)
        if not self.is_range:
            return False
        if self.may_be_one_code and other.may_be_one_code:
            return False
        return _bound_covers(other.low, self.low, 1) and _bound_covers(other.high, self.high, -1)

    def _covers_by_prefixes(self, other: Condition) -> bool:
        """Whether this `(starts with)` condition matches every value that the other one matches: each item of the other
        begins with one of these prefixes, or is listed here.
        """
        if other.is_range:
            return _are_codes_with_prefixes(other, self.prefixes)
        others = other.values.difference([other.prefix_text], self.values, *(item.values for item in other.ranges))
        texts = [value for value in others if isinstance(value, str)]
        has_all = all(text.startswith(self.prefixes) for text in (*other.prefixes, *texts))
        return has_all and all(map(self.covers, other.ranges))

    def _covers_numbers(self, values: Collection[Any]) -> bool:
        """Whether a cell lists only numbers, and all lie in this range. It has each of them as a text too."""
        numbers = [Bound(value, True) for value in values if type(value) is Decimal]
        if not self.is_range or 2 * len(numbers) != len(values):
            return False
        return all(_bound_covers(number, self.low, 1) and _bound_covers(number, self.high, -1) for number in numbers)

    @property
    def may_be_one_code(self) -> bool:
        """Whether a cell that is written like a range may be a single code, such as the Polish postcode `00-950`."""
        return bool(self.values) and self.is_range and 1 < len(str(self.low)) < len(str(self.high))


def characters_of(value: Any) -> str:
    """The text whose beginning `(starts with)` compares. It is empty for no value, a boolean, a list and a map."""
    if isinstance(value, str):
        return value.strip()
    if is_number(value):
        return key_of(value)
    return value.isoformat() if isinstance(value, date) else ""


def _are_codes_with_prefixes(cell: Condition, prefixes: Collection[str]) -> bool:
    """Whether the limits of a range are codes of one length, and each code between them has one of the prefixes."""
    if not cell.outer_codes:
        return False
    first, last = cell.outer_codes
    for length in {len(prefix) for prefix in prefixes if len(prefix) <= len(first)}:
        areas = range(int(first[:length]), int(last[:length]) + 1)
        if all(str(area).zfill(length) in prefixes for area in areas):
            return True
    return False


def finite_number(value: Any) -> Decimal | None:
    """The number that the ranges of a list are compared with, if the value has one."""
    number = read_number(value)
    return Decimal(number) if number is not None and Decimal(number).is_finite() else None


def is_label(value: Any) -> bool:
    """Whether a value is a string that is no number. It matches a cell such as `100-500` only by having that text."""
    return isinstance(value, str) and not _NUMBER_TEXT.fullmatch(value)


def has_other_length(value: Any, length: int) -> bool:
    """Whether a value is a string of digits, such as a postcode, that does not have `length` digits. False for a
    number, and when `length` is 0.
    """
    return length > 0 and isinstance(value, str) and value.strip().isdecimal() and len(value.strip()) != length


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
        one, limit = (value, end.value) if are_numbers else order_keys(value, end, name)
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


class DecisionRule(Struct, frozen=True):
    """A row of a decision table: its conditions in the order of the columns, its outputs by column, its line and its
    text.
    """

    conditions: tuple[Condition, ...]
    gives: Mapping[str, Any]
    line: int
    text: str = ""
    number: int = 0
    """The number that users see. Rows count from 1, without the header and blank lines."""


class Decision(Struct, frozen=True, dict=True, weakref=True):
    """A decision table, `[decision.NAME]`, with its rules. `when` has, for each column of conditions, the expression
    whose value is tested.
    """

    name: str
    when: Mapping[str, str]
    match: Literal["first", "all"]
    rules: tuple[DecisionRule, ...]
    text_columns: frozenset[str] = frozenset()
    """The columns that `types` calls texts. Their cells have no other spelling."""
    number_cells: NumberCells = ()
    header: tuple[str, ...] = ()
    """The columns of a result as the file spells them, once `with_columns` has changed one."""
    file: str = "the table"
    """Its name in hints."""

    @cached_property
    def finders(self) -> dict[tuple[tzinfo, str], Any]:
        """Its indexes, which `finder_of` builds. They live as long as the table."""
        return {}

    @property
    def columns(self) -> tuple[str, ...]:
        """The columns of results."""
        return tuple(self.rules[0].gives) if self.rules else ()

    def with_columns(self, named: Collection[str]) -> Decision:
        """Returns the table with its result columns spelt as in `named`, where they match. The others are spelled as in
        the file.
        """
        header = self.header or self.columns
        if (columns := tuple(spell_columns(header, named))) == self.columns:
            return self
        rules = (replace(rule, gives=dict(zip(columns, rule.gives.values(), strict=True))) for rule in self.rules)
        return replace(self, header=header, rules=tuple(rules))
