"""Candidates for the condition that filters a list, and for the key that sorts it."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from datetime import UTC
from functools import partial
from itertools import combinations
from typing import Any, Final

from msgspec import Struct

from esb.features.new_map.date_terms import DateTerms
from esb.features.new_map.expression import Expression, Ref, compose, literal, spell, with_variables
from esb.features.new_map.number_terms import read_numbers
from esb.features.new_map.scopes import Scope, ScopeReader, SourceColumn, SourcePath
from esb.features.new_map.terms import Term
from esb.features.new_map.values import ABSENT, has_value, is_number, text_of

_MAX_FIELDS: Final = 60
_MAX_CODES: Final = 12
_CODE_WORDS: Final = ("status", "type", "qualifier", "active", "flag")

Numbers = Sequence[Sequence[int]]
"""The items of each case, by their numbers through all cases."""


class Condition(Struct, frozen=True):
    """A candidate filter for a list: a test of the item `x`. `holds` evaluates it for the item with a number."""

    expression: Expression
    holds: Callable[[int], bool]
    cost: float


class Order(Struct, frozen=True):
    """A candidate ordering of a list.

    `calls` are appended to the list's expression, and bring its items into the order of `numbers`. `words` describe
    them.
    """

    calls: Expression
    numbers: Numbers
    cost: float
    words: str


class ItemFields:
    """Proposes filters and sort keys for a source list, from the fields of its items.

    The list is read by a map in the scope `outer`. Its items are numbered through all cases.
    """

    def __init__(self, outer: Scope, items: Sequence[Any]) -> None:
        reader = ScopeReader(outer.source).read_item(SourcePath(Ref("item", outer.depth + 1), ()), items)
        self.columns: Final = [column for column in reader.columns if column.cost < 0.2][:_MAX_FIELDS]
        self._scope = Scope(outer.source, outer.depth + 1, len(items), self.columns, ())

    def list_conditions(self) -> Iterator[Condition]:
        """Tests of one field: whether it has a value, whether it is 0, and which code it has."""
        for column in self.columns:
            values = dict.fromkeys(column.values[at] for at in range(self._scope.size))
            codes = [value for value in values if has_value(value)]
            copy = Term.of(column)
            if len(codes) < len(values):
                yield self._test(copy, "has({})", has_value, 0.6)
                yield self._test(copy, "!has({})", lambda value: value is ABSENT, 0.7)
            if number := next(read_numbers(column, self._scope), None):
                yield self._test(number, "{} > 0", lambda value: is_number(value) and value > 0, 0.3)
                yield self._test(number, "{} != 0", lambda value: value != 0, 0.35)
                yield self._test(number, "{} < 0", lambda value: is_number(value) and value < 0, 0.5)
            is_figure = number is not None and column.name.has("quantity", "amount", "price", "position")
            if len(codes) <= _MAX_CODES and not is_figure:
                yield from self._list_code_tests(copy, codes, is_repeated=len(values) < self._scope.size)

    def _list_code_tests(self, copy: Term, codes: Sequence[Any], *, is_repeated: bool) -> Iterator[Condition]:
        """Yields filters that compare a field with its codes.

        If no value repeats, the values count as codes only if the field's name says so.
        """
        flags = [code for code in codes if text_of(code) == "true"]
        is_named = copy.sources[0].name.has(*_CODE_WORDS)
        cost = 0 if flags else 0.4 if is_named else 1
        for code in flags or (codes if is_named or is_repeated else ()):
            yield self._test(copy, "{} == {}", partial(_is_in, [code]), cost, literal(code))
            yield self._test(copy, "{} != {}", partial(_is_not_in, [code]), cost + 0.1, literal(code))
        if is_named and len(codes) > 3:
            for pair in combinations(codes, 2):
                yield self._test(copy, "{} in [{}]", partial(_is_in, pair), cost + 0.5, ", ".join(map(literal, pair)))

    def _test(self, term: Term, template: str, holds: Callable[[Any], bool], cost: float, *values: str) -> Condition:
        return Condition(compose(template, self._in_loop(term), *values), lambda at: holds(term.result(at)), cost)

    def list_orders(self, numbers: Numbers) -> Iterator[Order]:
        """Yields candidate orderings: reversed, and sorted by each field as a number, else a date, else a text."""
        yield Order((".reverse()",), [own[::-1] for own in numbers], 0.4, "reversed")
        days = {term.sources[0]: term for term in reversed(DateTerms(self._scope, UTC).readings)}
        for column in self.columns:
            key = next(read_numbers(column, self._scope), None) or days.get(column) or Term.of(column)
            with suppress(TypeError):  # an item lacks the key, or has one of another type
                yield from self._list_sortings(key, numbers)

    def _list_sortings(self, key: Term, numbers: Numbers) -> Iterator[Order]:
        """Yields the ascending and descending orders by a key.

        In descending order, items with equal keys can be reversed or keep their order.
        """
        up, down = ([sorted(own, key=key.result, reverse=is_down) for own in numbers] for is_down in (False, True))
        call = compose(".sortBy(x, {})", self._in_loop(key))
        cost = _weigh_key(key.sources[0])
        back = [own[::-1] for own in up]
        words = f"sorted by {spell(self._in_loop(key))}"
        yield Order(call, up, cost, words)
        yield Order((*call, ".reverse()"), back, cost + 0.05, words)
        if down != back:
            yield Order((".reverse()", *call, ".reverse()"), down, cost + 0.1, words)

    def _in_loop(self, term: Term) -> Expression:
        return with_variables(term.expression, self._scope.depth, "x")


def _weigh_key(column: SourceColumn) -> float:
    return 0 if column.name.has("position", "date", "time") else 0.1 if column.name.has("id") else 0.3


def _is_in(codes: Sequence[Any], value: Any) -> bool:
    return value in codes


def _is_not_in(codes: Sequence[Any], value: Any) -> bool:
    return value not in codes
