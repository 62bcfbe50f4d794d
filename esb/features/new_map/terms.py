"""A wanted field, a candidate for its rule, and the test whether the candidate gives the field's values."""

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import cached_property, partial
from itertools import permutations
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import replace

from esb.errors import EsbError
from esb.features.new_map.expression import Expression, compose, literal
from esb.features.new_map.names import Name
from esb.features.new_map.samples import Side
from esb.features.new_map.scopes import Keys, SourceColumn
from esb.features.new_map.values import ABSENT, PLAIN_NUMBER, has_value, is_number, show, text_of, weigh_evidence
from esb.groups import first_of_each

_PROBED_VALUES: Final = 12
_MAX_FALLBACKS: Final = 12
_AMOUNT: Final = re.compile(r"-?\d+[.,]\d\d")


class Wanted:
    """The values that one field of the result must have in each case: in each sample, or each item of a list in
    them.
    """

    def __init__(self, path: Keys, values: Sequence[Any], side: Side) -> None:
        self.path: Final = path
        self.values: Final = values
        self.side: Final = side
        self.name: Final = Name([key for key in path if key != "[]"], side.format)
        self.filled: Final = [case for case, value in enumerate(values) if has_value(value)]

    @cached_property
    def probes(self) -> Sequence[int]:
        """The numbers of the first samples or list items in which the field has different values."""
        cases: dict[str, int] = {}
        for case in self.filled:
            if cases.setdefault(text_of(self.values[case]), case) == case and len(cases) == _PROBED_VALUES:
                break
        return list(cases.values())

    @cached_property
    def distinct(self) -> Sequence[Any]:
        """The first different values that the field must have."""
        return [self.values[case] for case in self.probes]

    @cached_property
    def evidence(self) -> float:
        """A measure of how unlikely a rule gives the field's values by chance.

        It grows with the different values, and a little with the number of cases if the values change.
        """
        return weigh_evidence(self.distinct) + (min(len(self.filled) / 3, 2) if len(self.distinct) > 1 else 0)

    @cached_property
    def needs_text(self) -> bool:
        """Whether the values must be strings, because the wanted format tells them from numbers."""
        return self.side.has_types and all(isinstance(value, str) for value in self.distinct)

    @cached_property
    def needs_number(self) -> bool:
        """Whether all wanted values are typed as numbers, so that a string would not match."""
        return all(map(is_number, self.distinct))

    def has_fixed_places(self, source: Side, column: SourceColumn) -> bool:
        """Whether a column's number needs formatting, because the field is a text with two decimal places.

        A cell of a workbook, a sum and an amount in JSON have two places only by chance.
        """
        is_amount = all(isinstance(one, str) and _AMOUNT.fullmatch(one) for one in self.distinct)
        is_money = source.has_types and self.name.has("amount", "price", "charge")
        is_money = is_money and is_number(column.values[self.probes[0]])
        return is_amount and (source.format == "xlsx" or column.is_derived or is_money)

    def is_met(self, case: int, result: Any, *, is_copy: bool = False) -> bool:
        """Whether a rule's result, once written in the wanted format, equals the wanted value of a case."""
        wanted = self.values[case]
        if self.side.has_types:
            return bool(result == wanted and isinstance(result, bool) == isinstance(wanted, bool))
        text = text_of(result)
        if text == wanted:
            return not (self.side.format == "hl7" and isinstance(result, bool)) and not self._gets_comma(result)
        is_converted = self._gets_comma(result) or (is_copy and self._gets_comma(result, is_copy=True))
        return is_converted and text.replace(".", ",") == wanted

    def _gets_comma(self, result: Any, *, is_copy: bool = False) -> bool:
        if self.side.format != "csv" or self.side.decimal_mark != ",":
            return False
        text = text_of(result)
        return "." in text and (is_number(result) or (is_copy and PLAIN_NUMBER.fullmatch(text) is not None))


class Term(Struct, frozen=True, kw_only=True):
    """A candidate for a rule. `compute` takes a value of each of the `sources`, and may raise an error for values that
    the expression would refuse. `needs` is the evidence that proves the rule when the names do not agree."""

    expression: Expression
    sources: tuple[SourceColumn, ...]
    compute: Callable[..., Any]
    cost: float = 0
    doubt: str = ""
    needs: float = 3
    is_copy: bool = False
    keeps_values: bool = False
    """The result has the values of its sources unchanged, at most in another type or joined to one text."""
    takes_blanks: bool = False
    """`compute` takes sources without a value too."""
    keeps_missing: bool = True
    """The expression is a missing field if a source has no value, as a conversion is."""
    is_guarded: bool = False
    """The expression says what a source without a value gives."""

    @classmethod
    def of(cls, column: SourceColumn) -> Term:
        """Returns the term that copies a column unchanged."""
        return cls(
            expression=column.expression,
            sources=(column,),
            compute=lambda value: value,
            is_copy=True,
            keeps_values=True,
        )

    def then(self, template: str, change: Callable[[Any], Any], *arguments: str, cost: float = 0.2) -> Term:
        """Returns this term wrapped in one more function, which `change` computes.

        The first `{}` of the template is this term, and the others are the arguments.
        """
        inner = self.compute
        return replace(
            self,
            expression=compose(template, self.expression, *arguments),
            cost=self.cost + cost,
            is_copy=False,
            compute=lambda *values: change(inner(*values)),
            keeps_values=False,
        )

    def as_type(self, template: str, change: Callable[[Any], Any], cost: float = 0.2) -> Term:
        """Wraps this term in a function that changes only the type of its value."""
        return replace(self.then(template, change, cost=cost), keeps_values=self.keeps_values)

    def then_text(self, template: str, change: Callable[[str], Any], *arguments: str, cost: float = 0.2) -> Term:
        """Wraps this term in a function that takes its value as a text."""
        term = self.then(template, lambda value: change(text_of(value)), *arguments, cost=cost)
        return replace(term, keeps_missing=False)

    def doubted(self, doubt: str) -> Term:
        return replace(self, doubt=self.doubt or doubt)

    @property
    def total_cost(self) -> float:
        return self.cost + max((column.cost for column in self.sources), default=0)

    @property
    def any_doubt(self) -> str:
        return self.doubt or next((column.doubt for column in self.sources if column.doubt), "")

    def result(self, case: int) -> Any:
        """Evaluates the candidate rule for one sample or list item: ABSENT if a source has no value, None if the
        expression fails.
        """
        values = [column.values[case] for column in self.sources]
        if not self.takes_blanks and not all(map(has_value, values)):
            return ABSENT
        try:
            return self.compute(*values)
        except ValueError, TypeError, IndexError, ArithmeticError, EsbError:
            return None


def fit(term: Term, wanted: Wanted) -> Term | None:
    """Tests a candidate rule on the samples: returns it if it gives the wanted value in each case, and else None.

    If a source has no value in some cases, the returned rule has a default for them.
    """
    misses = 0
    for case in wanted.probes:
        result = term.result(case)
        misses += result is ABSENT
        if misses > 1 or (result is not ABSENT and not wanted.is_met(case, result, is_copy=term.is_copy)):
            return None
    if misses == len(wanted.probes) and wanted.probes:
        return None
    unfilled = []
    for case, value in enumerate(wanted.values):
        result = term.result(case)
        if result is ABSENT or (result == "" and not has_value(value)):
            unfilled.append(case)
        elif not has_value(value) or not wanted.is_met(case, result, is_copy=term.is_copy):
            return None
    return _guard(term, wanted, unfilled) if unfilled else term


def _guard(term: Term, wanted: Wanted, cases: Sequence[int]) -> Term | None:
    """Adds a default to a candidate rule, for the samples or list items in which its source has no value. The default
    is the wanted value there. Returns None if no one default fits.
    """
    if term.is_copy and all(_is_copied_blank(term.sources[0].values[case], wanted, case) for case in cases):
        return replace(term, is_guarded=True)
    defaults = {repr(wanted.values[case]): wanted.values[case] for case in cases}
    if wanted.side.has_rows or wanted.side.format == "hl7":
        defaults = {"absent": ABSENT} if not any(map(has_value, defaults.values())) else defaults
    default, *others = defaults.values()
    if others or (has_value(default) and (term.any_doubt or (len(term.sources) > 1 and not term.takes_blanks))):
        return None
    guarded = replace(with_default(term, default), cost=term.cost + 1.5 * has_value(default))
    return guarded.doubted(f"{show(default)} is taken for the default" if has_value(default) else "")


def list_fallbacks(terms: Iterable[Term], wanted: Wanted) -> Iterator[Term]:
    """Yields `default(a, b)` terms, which take the first of two fields that has a value.

    Such a rule is proven if each of the fields gives two different values.
    """
    partly = first_of_each(terms, lambda term: term.sources[0])
    for first, second in permutations(partly[:_MAX_FALLBACKS], 2):
        own = [has_value(first.sources[0].values[case]) for case in wanted.probes]
        if first.keeps_missing and not all(own):
            yield Term(
                expression=compose("default({}, {})", first.expression, second.expression),
                sources=(*first.sources, *second.sources),
                compute=partial(_first_value, first, second),
                cost=0.8 + first.cost + second.cost,
                takes_blanks=True,
                keeps_missing=second.keeps_missing,
                doubt="" if 1 < sum(own) < len(own) - 1 else "one value does not prove which field comes first",
            )


def _first_value(first: Term, second: Term, one: Any, other: Any) -> Any:
    return first.compute(one) if has_value(one) else second.compute(other) if has_value(other) else ABSENT


def _is_copied_blank(value: Any, wanted: Wanted, case: int) -> bool:
    if wanted.side.has_rows or wanted.side.format == "hl7":
        return value is not ABSENT and not has_value(wanted.values[case])
    return value is not ABSENT and value == wanted.values[case]


def with_default(term: Term, default: Any) -> Term:
    """Returns the term with a default for a source without a value. The default ABSENT leaves the field out."""
    expression = term.expression
    if not term.keeps_missing and not term.takes_blanks:
        tests = " && ".join(["has({})"] * len(term.sources))
        other = literal(None if default is ABSENT else default)
        expression = compose(tests + " ? {} : {}", *(column.expression for column in term.sources), expression, other)
    elif default is not ABSENT:
        expression = compose("default({}, {})", expression, literal(default))
    expression = compose("optional({})", expression) if default is ABSENT else expression
    return replace(term, expression=expression, is_guarded=True)
