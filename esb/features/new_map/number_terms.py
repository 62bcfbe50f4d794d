"""Candidates for numbers: conversions, formats, sums, counts, positions and arithmetic."""

import operator
import re
from collections.abc import Callable, Iterator, Sequence
from decimal import Decimal
from functools import cache, partial
from itertools import combinations, islice, permutations, product
from typing import Any, Final

from msgspec.structs import replace

from esb.expressions.file_numbers import Mark
from esb.expressions.library.conversions import round_half_up
from esb.features.new_map.expression import Expression, Ref, compose, literal, with_variables
from esb.features.new_map.flat_lists import flatten
from esb.features.new_map.marks import ONE_ITEM
from esb.features.new_map.names import Name
from esb.features.new_map.scopes import Computed, Scope, ScopeReader, SourceColumn, SourceList, SourcePath, single_of
from esb.features.new_map.terms import Term, Wanted
from esb.features.new_map.values import ABSENT, find_decimal_mark, has_value, is_number, number_of, places_of, text_of

_MAX_OPERANDS: Final = 16
_SCALES: Final = (10, 100, 1000)
_DEBIT_WORDS: Final = frozenset(("dbit", "debit", "d", "dr", "db", "s", "soll", "-"))
_GROUPED: Final = re.compile(r"-?\d{1,3}(?:([.,' \u00a0\u202f’])\d{3})+")
_OPERATORS: Final = frozendict({"*": operator.mul, "+": operator.add, "-": operator.sub})


def read_numbers(column: SourceColumn, scope: Scope) -> Iterator[Term]:
    """The ways to read a column as numbers, the most probable first. A text such as 1.234 has two."""
    values = scope.probe(column)
    if values and all(map(is_number, values)):
        yield Term.of(column)
        return
    usual = find_decimal_mark(values) or scope.source.decimal_mark or "."
    marks: tuple[Mark, Mark] = (",", ".") if usual == "," else (".", ",")
    readings = [[number_of(value, mark) for value in values] for mark in marks]
    for at, mark in enumerate(marks):
        if values and None not in readings[at] and (at == 0 or readings[0] != readings[1]):
            is_plain = mark == "." and all(re.fullmatch(r"[-+ \d.]+\d", f" {text_of(value)}") for value in values)
            is_of_file = scope.source.format == "csv" and scope.source.decimal_mark == ","
            is_unclear = "delimiter" in scope.source.options and not scope.source.decimal_mark
            is_implied = mark == "," if is_of_file else is_plain and not (is_unclear and readings[0] != readings[1])
            template = "decimal({})" if is_implied else f'decimal({{}}, "{mark}")'
            number = Term.of(column).as_type(template, partial(_require_number, mark=mark), cost=0.1 + at)
            yield replace(number, keeps_values=at == 0)


def _require_number(value: Any, mark: Mark) -> Decimal:
    number = number_of(value, mark)
    if number is None:
        raise ValueError(value)
    return number


def _round(number: Any, places: int) -> Decimal:
    return round_half_up(Decimal(number), places)


class NumberShape:
    """The format of a wanted field's numbers: decimal mark and places. `numbers` is empty for other values."""

    def __init__(self, wanted: Wanted) -> None:
        self._wanted = wanted
        values = wanted.distinct
        self._mark: Mark = find_decimal_mark(values) or wanted.side.decimal_mark or "."
        numbers = [number_of(value, self._mark) for value in values]
        self.numbers: Final = [] if None in numbers else [number for number in numbers if number is not None]
        self._places = {places_of(number) for number in self.numbers}

    def write(self, term: Term, *, is_exact: bool = True) -> Iterator[Term]:
        """Yields a numeric term rounded or formatted like the wanted field, the most probable way first.

        A result that `is_exact` has no more decimal places than its operands.
        """
        result = term.result(self._wanted.probes[0])
        if result is not ABSENT and (result is None or abs(result - self.numbers[0]) > 1):
            return  # no rounding gives the first value, which spares most terms their formats
        places = max(self._places)
        is_fixed = len(self._places) == 1 and places > 0
        plain = term.as_type("string({})", text_of) if self._wanted.needs_text else term
        if is_exact:
            yield plain
        if self._wanted.needs_number:
            is_cents = places <= 2 and self._wanted.name.has("amount", "price", "charge")
            if not is_exact and not is_cents and not (is_fixed and places > 1):
                yield term
            for digits in dict.fromkeys((2, places) if is_cents else (places, 2)):
                yield term.then("round({}, {})", partial(_round, places=digits), str(digits), cost=0.3)
            return
        if not is_fixed:
            yield self._format(term, min(self._places), max(places, 3))
        yield self._format(term, min(self._places), places)

    def _format(self, term: Term, least: int, most: int) -> Term:
        texts = [text_of(value) for value in self._wanted.distinct]
        wholes = [text.partition(self._mark)[0].strip("-+") for text in texts]
        between = next((found[1] for whole in wholes if (found := _GROUPED.fullmatch(whole))), "")
        width = max((len(whole) for whole in wholes if whole.startswith("0")), default=1)
        pattern = ("#,##0" if between else "0" * width) + ("." if most else "") + "0" * least + "#" * (most - least)
        is_minus_last = any(text.endswith("-") for text in texts)
        arguments = [f"{pattern};{pattern}-" if is_minus_last else pattern]
        if between not in ("", ",", "."):
            arguments += [self._mark, between]
        elif self._mark == ",":
            arguments.append(",")

        def write(value: Any) -> str:
            number = _round(value, most)
            whole, _, fraction = f"{abs(number):{',' if between else ''}f}".partition(".")
            fraction = fraction.rstrip("0").ljust(least, "0")
            text = whole.zfill(width).replace(",", between) + (self._mark + fraction if fraction else "")
            return text if number >= 0 else f"{text}-" if is_minus_last else f"-{text}"

        return term.then("formatNumber({}, {})", write, ", ".join(map(literal, arguments)), cost=0.4)


def list_conversions(column: SourceColumn, wanted: Wanted, shape: NumberShape, scope: Scope) -> Iterator[Term]:
    """Yields terms that convert a column's number to the wanted format, also scaled by 10, 100 or 1000."""
    readings = list(read_numbers(column, scope))
    values = scope.probe(column)
    is_whole = all(isinstance(value, str) and value.isdigit() and len(value) < 19 for value in values)
    is_position = is_whole and (column.name.has("position") or wanted.name.has("position"))
    loses_zeros = is_whole and not wanted.needs_number and any(value.startswith("0") for value in values)
    if is_position or loses_zeros:
        whole = replace(Term.of(column).then("int({})", int, cost=0.05), keeps_values=not loses_zeros)
        yield whole.then("string({})", str) if wanted.needs_text else whole
    for number in readings:
        yield from shape.write(number, is_exact=not wanted.has_fixed_places(scope.source, column))
    for number, scale, sign in product(readings, _SCALES, "*/"):
        apply = Decimal(scale).__rmul__ if sign == "*" else Decimal(scale).__rtruediv__
        scaled = number.then(f"{{}} {sign} {scale}", apply, cost=1)
        if scaled.result(wanted.probes[0]) == shape.numbers[0] != 0:  # with rounding some factor always fits
            yield from shape.write(replace(scaled, needs=4), is_exact=wanted.needs_number)


def list_positions(wanted: Wanted, shape: NumberShape, index: SourceColumn) -> Iterator[Term]:
    """Yields terms that number the items of a list: from 0, from 1, or in steps such as 10."""
    if not shape.numbers or shape.numbers[0] != int(shape.numbers[0]):
        return
    first = int(shape.numbers[0])
    at = index.values[wanted.probes[0]]
    step, rest = divmod(first, at + 1)
    term = replace(Term.of(index), cost=0.6)
    if first == at:
        yield from shape.write(term)
    elif step == 1 and not rest:
        yield from shape.write(term.then("{} + 1", lambda value: value + 1))
    elif step in (5, 10, 100, 1000, 10000) and not rest:
        stepped = term.then(f"({{}} + 1) * {step}", lambda value: (value + 1) * step, cost=0.8)
        yield from shape.write(stepped)


def list_operands(scope: Scope, columns: Sequence[SourceColumn], most: int = _MAX_OPERANDS) -> list[Term]:
    """Returns the nearest numeric columns as operands. Positions, postcodes, dates and phones are left out."""
    amounts = (column for column in columns if not column.name.has("position", "zip", "date", "phone"))
    numbers = (next(read_numbers(column, scope), None) for column in sorted(amounts, key=lambda column: column.cost))
    return list(islice(filter(None, numbers), most))


def combine(template: str, compute: Callable[..., Any], *terms: Term, cost: float = 1) -> Term:
    """Builds the candidate rule for a calculation, from operands that read one source field each."""

    def calculate(*values: Any) -> Any:
        return compute(*(Decimal(term.compute(value)) for term, value in zip(terms, values, strict=True)))

    return Term(
        expression=compose(template, *(term.expression for term in terms)),
        compute=calculate,
        needs=5,
        sources=tuple(term.sources[0] for term in terms),
        cost=cost + sum(term.cost for term in terms),
    )


def list_calculations(wanted: Wanted, shape: NumberShape, scope: Scope, operands: Sequence[Term]) -> Iterator[Term]:
    """Yields terms with one arithmetic step: a product, sum or difference of two fields, or a changed sign."""
    if not shape.numbers:
        return
    is_shown = len(wanted.distinct) > 1 or wanted.name.has("amount", "price", "quantity", "weight")
    for sign, pairs, cost in (("*", combinations, 1), ("+", combinations, 1.25), ("-", permutations, 1.5)):
        if not (is_shown or sign == "*"):
            continue
        for terms in pairs(operands, 2):
            is_priced = all(any(term.sources[0].name.has(word) for term in terms) for word in ("quantity", "price"))
            term = combine(f"{{}} {sign} {{}}", _OPERATORS[sign], *terms, cost=cost)
            if is_priced and sign == "*" and wanted.name.has("amount"):
                yield from shape.write(replace(term, needs=0, cost=term.cost - 1.5), is_exact=False)
            elif not any(all(one.result(case) in (0, 1) for case in wanted.filled) for one in terms):
                yield from shape.write(term, is_exact=sign != "*")
    for operand in operands:
        for term in (operand.then("-{}", operator.neg, cost=1), *_list_signs(operand, shape, scope, wanted)):
            yield from shape.write(term)


def _list_signs(operand: Term, shape: NumberShape, scope: Scope, wanted: Wanted) -> Iterator[Term]:
    """Yields terms that negate an amount when another field has a code for debit."""
    negative = next((case for case, number in zip(wanted.probes, shape.numbers, strict=True) if number < 0), None)
    if negative is None or operand.result(negative) != -shape.numbers[wanted.probes.index(negative)]:
        return
    for column in scope.columns:
        code = column.values[negative]
        if text_of(code).lower() in _DEBIT_WORDS:
            yield Term(
                expression=compose("{} * ({} == {} ? -1 : 1)", operand.expression, column.expression, literal(code)),
                sources=(operand.sources[0], column),
                compute=partial(_with_sign, operand.compute, code),
                cost=1,
                doubt="" if max(shape.numbers) > 0 else "the samples have only negative amounts",
            )


def _with_sign(compute: Callable[[Any], Any], negative: Any, amount: Any, code: Any) -> Any:
    return -compute(amount) if code == negative else compute(amount)


def list_totals(scope: Scope) -> Iterator[SourceColumn]:
    """The count of each list, and the sums of its fields and of their products."""
    for found in scope.lists:
        if not found.is_single:
            yield from _list_totals_of(found, scope, 0)


def _list_totals_of(found: SourceList, scope: Scope, level: int) -> Iterator[SourceColumn]:
    doubt = found.doubt or (f"only the items of {found.ref.steps[-1]} count" if found.is_selection else "")
    cost = found.cost + 0.4 + level + found.is_selection
    depth = scope.depth + 1

    def total(
        expression: Expression, parts: Callable[[int], Sequence[Any]], name: Name, more: float = 0
    ) -> SourceColumn:
        has_two = any(sum(map(bool, parts(case))) > 1 for case in scope.probes)
        return SourceColumn(
            expression=expression,
            values=Computed(cache(lambda case: _add_up(parts(case)))),
            name=name,
            doubt=doubt if has_two else ONE_ITEM,
            keys=found.keys,
            cost=cost + more,
            is_derived=True,
        )

    is_filled = all(found.items[case] for case in scope.probes)
    listed = compose("{}" if is_filled else "default({}, [])", found.ref)
    name = Name(found.keys, "", ("count", "id", "total"))
    yield total(compose("count({})", listed), lambda case: [1] * len(found.items[case]), name)
    items = list(islice((item for case in scope.probes for item in found.items[case]), 40))
    reader = ScopeReader(scope.source).read_item(SourcePath(Ref("item", depth), found.keys), items)
    plain = [column for column in reader.columns if column.cost < 0.2]
    operands = list_operands(Scope(scope.source, depth, len(items), plain, ()), plain, 8)
    for term in (*operands, *(_multiply(*pair) for pair in combinations(operands, 2))):
        ref = term.sources[0].expression[0]
        if is_filled and len(term.sources) == 1 and isinstance(ref, Ref) and '"' not in str(term.expression[-1]):
            steps = found.ref.steps[-1:] != ("[*]",)
            expression = compose("{}.sum()", found.ref.with_steps(*["[*]"] * steps, *ref.steps))
        else:
            expression = compose("{}.map(x, {}).sum()", listed, with_variables(term.expression, depth, "x"))
        name = Name(term.sources[-1].keys, scope.source.format, ("total",))
        yield total(expression, partial(_results_of, term, found, scope), name, len(term.sources) - 1)
    if level < 2:
        for inner in reader.lists:
            if not inner.is_single and inner.cost < 0.2:
                yield from _list_totals_of(flatten(found, inner, scope.source), scope, level + 1)


def _multiply(one: Term, other: Term) -> Term:
    """Returns the product of two fields of an item. With a price it is rounded to cents, before it is summed."""
    term = combine("{} * {}", operator.mul, one, other)
    is_amount = any(column.name.has("price") for column in term.sources)
    return term.then("round({}, 2)", partial(_round, places=2)) if is_amount else term


def _results_of(term: Term, found: SourceList, scope: Scope, case: int) -> list[Any]:
    """Evaluates a candidate rule for each item of a source list, in one sample or outer item. Returns [ABSENT] if one
    fails.
    """
    paths = [column.keys[len(found.keys) :] for column in term.sources]
    rows = ([single_of(item, path, scope.source) for path in paths] for item in found.items[case])
    try:
        return [term.compute(*row) for row in rows if len(row) > 1 or has_value(row[0])]
    except ValueError, TypeError, ArithmeticError:
        return [ABSENT]


def _add_up(values: Sequence[Any]) -> Any:
    return sum(values) if all(map(is_number, values)) else ABSENT
