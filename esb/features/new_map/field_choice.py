"""Chooses the rule of one field among the candidates that fit, and says what the samples leave open."""

import re
from collections.abc import Iterable, Iterator, Sequence
from datetime import tzinfo
from functools import cached_property
from itertools import chain, islice
from typing import Final

from esb.features.new_map import number_terms as numbers
from esb.features.new_map import text_terms as texts
from esb.features.new_map.date_terms import DateTerms, find_formats
from esb.features.new_map.expression import Ref, literal
from esb.features.new_map.marks import ONE_ITEM, ONE_VALUE, describe_rival
from esb.features.new_map.names import GENERAL_WORDS, OFTEN_MISSING, can_repeat_in_hl7, is_line_name
from esb.features.new_map.outline import CodeSource, MapGap, MapRule
from esb.features.new_map.scopes import Scope, SourceColumn, hl7_level
from esb.features.new_map.terms import Term, Wanted, fit, list_fallbacks, with_default
from esb.features.new_map.values import ABSENT, has_value, loose_keys, number_of, show, text_of

_MAX_RELATED: Final = 60
_DOUBT_COST: Final = 1.5
_NAME_WEIGHT: Final = 1.5
_VITAL: Final = ("id", "article", "order", "position", "currency", "unit", "date", "amount", "price", "quantity")
_GENERATED_ID: Final = re.compile(r"(?i)(urn:uuid:)?([0-9a-f]-?){32,}")
_MONEY: Final = ("amount", "price", "value")
MAX_ROWS: Final = 1000
_MAX_SOURCES: Final = 5
_CODE: Final = re.compile(r"(?!-?\d+[.,]\d+$)[^\n]{1,40}")


class FieldChooser:
    """Chooses the rule for each field of one map. `index` is the position of the map's item in its list."""

    def __init__(self, scope: Scope, zone: tzinfo, index: SourceColumn | None = None) -> None:
        self.scope: Final = scope
        self._zone = zone
        self._index = index
        self._totals: Final = list(numbers.list_totals(scope))

    @cached_property
    def _dates(self) -> DateTerms:
        return DateTerms(self.scope, self._zone)

    @cached_property
    def _operands(self) -> list[Term]:
        fields = numbers.list_operands(self.scope, [column for column in self.scope.columns if not column.doubt])
        return [*fields, *numbers.list_operands(self.scope, [one for one in self._totals if not one.doubt], 6)]

    def choose(self, wanted: Wanted) -> MapRule | MapGap:
        """Returns the simplest rule that gives the wanted values, or a gap if there is none.

        More complex kinds of rules are tried only if no simple rule is proven.
        """
        if not wanted.filled:
            return self._choose_blank(wanted)
        shape = numbers.NumberShape(wanted)
        related = self._find_related(wanted, wanted.probes[:3])
        fitting = _fit_all(self._list_simple(wanted, shape, related), wanted)
        if self._index and not any(_is_written_position(term) and _resembles(term, wanted) for term in fitting):
            fitting += _fit_all(numbers.list_positions(wanted, shape, self._index), wanted)
        fitting += self._dates.list_terms(wanted)
        if not fitting or self._find_doubt(fitting, wanted):
            further = _fit_all(self._list_further(wanted, shape, related), wanted)
            fitting += [term for term in further if not fitting or wanted.evidence >= term.needs]
        fitting = [term for term in fitting if _is_plausible(term, wanted)]
        if not fitting:
            return self._choose_constant(wanted)
        best = _rank(fitting, wanted)[0]
        doubt = self._find_doubt(fitting, wanted)
        if not best.is_guarded and wanted.path[-1:] != ("[]",) and self._may_be_missing(best, wanted):
            best = with_default(best, _choose_default(wanted))
        return MapRule(best.expression, doubt)

    def _find_related(self, wanted: Wanted, cases: Sequence[int]) -> list[SourceColumn]:
        """Returns the source columns whose values resemble the wanted ones in these cases, the closest first.

        Two values resemble each other if they share a word or their digits, or if one contains the other.
        """
        probes = [(case, text_of(wanted.values[case]).casefold()) for case in cases]

        def is_related(column: SourceColumn) -> bool:
            for case, text in probes:
                own = text_of(column.values[case]).casefold()
                if own and (own in text or text in own or not loose_keys(own).isdisjoint(loose_keys(text))):
                    return True
            return False

        def distance(column: SourceColumn) -> float:
            is_equal = text_of(column.values[probes[0][0]]).casefold() == probes[0][1]
            return column.cost - 2 * is_equal - wanted.name.likeness(column.name)

        return sorted(filter(is_related, self.scope.columns), key=distance)[:_MAX_RELATED]

    def _list_simple(
        self, wanted: Wanted, shape: numbers.NumberShape, related: Sequence[SourceColumn]
    ) -> Iterator[Term]:
        for column in related:
            yield from texts.list_copies(column, wanted, self.scope)
        if shape.numbers:
            for column in dict.fromkeys([*related, *(term.sources[0] for term in self._operands), *self._totals]):
                yield from numbers.list_conversions(column, wanted, shape, self.scope)
        if texts.find_truths(wanted.distinct):
            for column in self.scope.columns:
                yield from texts.list_truths(column, wanted, self.scope)

    def _list_further(
        self, wanted: Wanted, shape: numbers.NumberShape, related: Sequence[SourceColumn]
    ) -> Iterator[Term]:
        yield from numbers.list_calculations(wanted, shape, self.scope, self._operands)
        for column in related:
            yield from texts.list_parts(column, wanted)
        if isinstance(wanted.distinct[0], str):
            yield from texts.list_joined_lists(self.scope, wanted)
            yield from texts.list_joins(related, wanted)
        yield from list_fallbacks(self._list_partial(wanted), wanted)

    def _list_partial(self, wanted: Wanted) -> Iterator[Term]:
        """Yields simple candidate rules that give only some of the wanted values, as parts of a `default(a, b)` rule.

        There are none unless a related field lacks its value in some sample or list item.
        """
        related = [one for one in self._find_related(wanted, wanted.probes) if not one.doubt]
        is_sparse = any(not has_value(column.values[case]) for column in related for case in wanted.probes)
        if not is_sparse or not wanted.probes[1:]:
            return
        for case in wanted.probes:
            rest = Wanted(wanted.path, [*[ABSENT] * case, *wanted.values[case:]], wanted.side)
            for term in self._list_simple(rest, numbers.NumberShape(rest), related):
                is_plain = not (term.any_doubt or term.takes_blanks or term.sources[0].is_derived)
                if is_plain and wanted.is_met(case, term.result(case)):
                    yield term

    def _find_doubt(self, fitting: Sequence[Term], wanted: Wanted) -> str:
        """Returns why the samples do not prove the best of these candidate rules, so that it is a GUESS; "" if they
        do.
        """
        best, *others = _rank(fitting, wanted)
        rival = next((other for other in others if _is_rival(other, best, wanted)), None)
        if rival is not None:
            return describe_rival(rival.expression)
        if best.any_doubt:
            return best.any_doubt
        if not best.is_copy:
            for column in best.sources:
                if twin := self._find_twin(column, best, wanted):
                    return f"{twin.text} has the same value as {column.text}"
        if _rests_on_one_value(best, wanted):
            return ONE_VALUE
        needs = best.needs - (0 if not _resembles(best, wanted) else 3 if best.needs <= 3 else 2)
        if wanted.evidence < needs:
            return f"{show(wanted.distinct[0])} can be equal by chance"
        if self.scope.source.format == "hl7":
            first = next(filter(_is_first_repetition, best.sources), None)
            if first:
                return f"{first.text} can repeat, and only its first repetition is read"
        return self._neutral_operand(best, wanted)

    def _find_twin(self, column: SourceColumn, best: Term, wanted: Wanted) -> SourceColumn | None:
        """Returns another column with the same values that could replace this operand of a term, or None."""
        if column.is_derived:
            return None
        for other in self.scope.columns:
            is_equal = other not in best.sources and all(
                other.values[case] == column.values[case] for case in chain(wanted.probes, self.scope.probes)
            )
            if is_equal and _is_rival(Term.of(other), Term.of(column), wanted):
                return other
        return None

    def _neutral_operand(self, best: Term, wanted: Wanted) -> str:
        """Returns a reason to doubt the rule of an amount if a quantity of 1 or a charge of 0 in the samples could hide
        a calculation.
        """
        if not wanted.name.has(*_MONEY) or any(number_of(value) is None for value in _plain(wanted)):
            return ""
        if len(best.sources) == 1 and not best.sources[0].is_derived and _has_same_name(best.sources[0], wanted):
            return ""
        for operand in self._operands:
            column = operand.sources[0]
            neutral = 1 if column.name.has("quantity") else 0 if column.name.has("discount", "charge", "ship") else None
            is_near = column not in best.sources and not column.is_derived and neutral is not None
            if is_near and all(operand.result(case) in (neutral, ABSENT) for case in wanted.filled):
                return f"{column.text} is {neutral} in the samples, so a calculation with it fits too"
        return ""

    def _may_be_missing(self, term: Term, wanted: Wanted) -> bool:
        """Whether the source field of a term may be absent in other documents, so that it needs a default.

        That is assumed if its list item is a guess, or if it is a cell or a remark that a record can do without.
        """
        column = term.sources[0]
        source = self.scope.source
        if any(one.doubt and not one.is_derived for one in term.sources):
            return term.keeps_missing and not term.takes_blanks
        if len(term.sources) > 1 or column.is_derived or term.takes_blanks:
            return False
        names = column.name.own | wanted.name.own
        if source.format == "hl7":  # an empty field is absent there. The identifiers of a segment are its first fields
            is_early = int(next((key for key in column.keys if key.isdigit()), 0)) <= 4
            return term.keeps_missing and column.keys[0] != "MSH" and not (is_early and names & {"id", "qualifier"})
        is_spare = column.cost < 0.5 and names.isdisjoint(_VITAL) and not texts.find_truths(wanted.distinct)
        if source.has_rows:
            return is_spare and bool(wanted.side.blanks) and not (term.is_copy and "" in wanted.side.blanks)
        return term.keeps_missing and ((is_spare and wanted.side.has_rows) or not names.isdisjoint(OFTEN_MISSING))

    def _choose_constant(self, wanted: Wanted) -> MapRule | MapGap:
        value = wanted.distinct[0]
        source = self.scope.source.name
        codes = _find_code_sources(wanted, self.scope)
        is_constant = len(wanted.distinct) == 1 and not _is_of_one_document(wanted) and not self._has_source(wanted)
        if is_constant and len(wanted.filled) == len(wanted.values):
            doubt = f"{show(value)} is not in {source}, so taken for a constant"
            return MapRule((literal(value),), doubt, value, codes)
        return MapGap(f"no rule gives {', '.join(map(show, wanted.distinct[:3]))} from {source}", codes)

    def _has_source(self, wanted: Wanted) -> bool:
        """Whether a source field seems to determine the only wanted value, which then is no constant.

        Such a field has the same name, or contains the value's number.
        """
        text = text_of(wanted.distinct[0])
        words = wanted.name.own - GENERAL_WORDS
        is_number = len(text) > 4 and text.isdigit()
        return any(
            (bool(words) and words <= column.name.own and column.cost < 0.5) or (is_number and text in own)
            for column in self.scope.columns
            if (own := text_of(column.values[wanted.probes[0]]))
        )

    def _choose_blank(self, wanted: Wanted) -> MapRule:
        """Chooses the rule for a field that is empty in all samples: a copy of a similar field, or a constant."""
        blank = next((value for value in wanted.values if value is not ABSENT), None)
        similar = (column for column in self.scope.columns if wanted.name.own & column.name.own)
        if fitting := _fit_all(map(Term.of, islice(similar, _MAX_RELATED)), wanted):
            return MapRule(_rank(fitting, wanted)[0].expression, "it is empty in the samples; only the names agree")
        return MapRule((literal(blank),), "it is empty in the samples, so taken for a constant", blank)


def _is_of_one_document(wanted: Wanted) -> bool:
    """Whether the only wanted value is a date, an amount, a UUID or a digest, and so cannot be a constant."""
    text = text_of(wanted.distinct[0])
    is_amount = wanted.name.has("amount", "price") and bool(number_of(next(_plain(wanted))))
    is_day = (wanted.name.has("date", "time") or not text.isdigit()) and len(text) >= 8 and bool(find_formats([text]))
    return is_amount or is_day or _GENERATED_ID.fullmatch(text) is not None


def _choose_default(wanted: Wanted) -> object:
    """Returns the value for an empty field, in the way in which the wanted samples write other empty fields."""
    blank = next(iter(wanted.side.blanks), ABSENT)
    return None if blank == "" and wanted.side.has_types and not wanted.needs_text else blank


def _is_first_repetition(column: SourceColumn) -> bool:
    """Whether the path passes a field of HL7 that can repeat, without a selector or a loop."""
    level = hl7_level(column.keys)
    ref = column.expression[0]
    is_plain = isinstance(ref, Ref) and sum(step.startswith(".") for step in ref.steps[-level:]) == level > 0
    return is_plain and can_repeat_in_hl7(column.keys[-level - 1], column.keys[-level])


def _plain(wanted: Wanted) -> Iterator[object]:
    return (value.replace(",", "") if isinstance(value, str) else value for value in wanted.distinct)


def _is_written_position(term: Term) -> bool:
    """Whether a term reads the sender's own line number, so that the items need not be counted."""
    column = term.sources[0]
    is_line_id = column.name.has("id") and any(is_line_name(key) and not key.endswith("s") for key in column.keys)
    return not column.is_derived and column.cost < 0.5 and (column.name.has("position", "line") or is_line_id)


def _fit_all(terms: Iterable[Term], wanted: Wanted) -> list[Term]:
    """Returns the terms that give the wanted values. Of terms with the same sources, only the first is kept."""
    found: dict[tuple[SourceColumn, ...], Term] = {}
    for term in terms:
        if term.sources in found:
            continue
        fitted = fit(term, wanted)
        if fitted is not None:
            found[term.sources] = fitted
    return list(found.values())


def _rank(terms: Sequence[Term], wanted: Wanted) -> list[Term]:
    def cost(term: Term) -> tuple[bool, float]:
        is_total = wanted.evidence >= 3 and any(column.is_derived for column in term.sources)
        detours = term.total_cost + _DOUBT_COST * (bool(term.any_doubt) + is_total)
        return _rests_on_one_value(term, wanted), detours - _NAME_WEIGHT * _likeness(term, wanted)

    return sorted(terms, key=cost)


def _rests_on_one_value(term: Term, wanted: Wanted) -> bool:
    """Whether a candidate rule does more than copy, while the samples have only one value or item to support it."""
    return _is_total_of_one(term) or (len(wanted.distinct) == 1 and not term.keeps_values)


def _is_total_of_one(term: Term) -> bool:
    return any(column.is_derived and column.doubt == ONE_ITEM for column in term.sources)


def _resembles(term: Term, wanted: Wanted) -> bool:
    is_amount = len(term.sources) > 1 and wanted.name.has("amount")
    return is_amount or any(wanted.name.resembles(column.name) for column in term.sources)


def _has_same_name(column: SourceColumn, wanted: Wanted) -> bool:
    return "price" in column.name.own & wanted.name.own or not column.name.spelled.isdisjoint(wanted.name.spelled)


def _is_plausible(term: Term, wanted: Wanted) -> bool:
    """Whether a candidate rule explains the wanted values better than a constant does. A short value has many
    explanations.
    """
    if _resembles(term, wanted) or _is_total_of_one(term):
        return _resembles(term, wanted)
    is_direct = term.keeps_values and term.total_cost < 1 and not wanted.name.has("version", "type")
    return len(wanted.distinct) > 1 or is_direct or wanted.evidence >= max(term.needs, 3)


def _is_rival(other: Term, best: Term, wanted: Wanted) -> bool:
    """Whether another candidate rule, which fits the samples too, is likely enough to make the best one a GUESS.

    A needlessly complex rule is no rival, nor is a field that means the same.
    """
    own = best.sources[0]
    its = other.sources[0]
    if set(other.sources) == set(best.sources):
        return other.cost < best.cost + 0.3 and other.expression != best.expression
    is_one_of_its_items = its.doubt and its.keys[: len(own.keys)] == own.keys
    if not best.any_doubt and (other.doubt or is_one_of_its_items):
        return False
    if _rests_on_one_value(other, wanted) and not _rests_on_one_value(best, wanted) and not its.is_derived:
        return False
    if its.is_derived and wanted.evidence >= 3 and not own.name.spelled.isdisjoint(wanted.name.spelled):
        return _is_total_of_one(other) and bool(own.doubt)  # the sender has written the total too
    is_named = _likeness(best, wanted) > _likeness(other, wanted)
    is_detour = other.cost > best.cost + 0.5 and other.total_cost + bool(other.any_doubt) >= best.total_cost + 0.5
    if is_detour and not its.is_derived and (wanted.evidence >= 5 or (is_named and len(wanted.distinct) > 1)):
        return False
    is_settled = is_named and len(wanted.distinct) > 2 and own.name.own == wanted.name.own
    return not is_settled and not _is_repetition(its, own, wanted, is_named=is_named)


def _is_repetition(other: SourceColumn, best: SourceColumn, wanted: Wanted, *, is_named: bool) -> bool:
    """Whether another field only repeats the best field, as order lines repeat a value of the header."""
    distance = other.cost - best.cost
    if best.name.has("currency") and other.name.has("currency"):
        return distance >= 0.5 or all(key.startswith("@") for key in other.keys[-1:])
    is_alike = (is_named or bool(best.name.own & other.name.own)) and not (best.doubt or other.is_derived)
    return is_alike and (distance >= 0.9 or (distance >= 0.5 and len(wanted.distinct) > 1))


def _likeness(term: Term, wanted: Wanted) -> float:
    return max(wanted.name.likeness(column.name) for column in term.sources)


def _find_code_sources(wanted: Wanted, scope: Scope) -> list[CodeSource]:
    """Finds the source fields that could be the key of a lookup for a wanted code, the most probable first.

    Each value of such a field always goes with the same wanted value. A single wanted value can be a constant too, so
    it needs a field with a similar name.
    """
    if not all(_CODE.fullmatch(text_of(value)) for value in wanted.distinct) or find_formats(wanted.distinct):
        return []
    if wanted.name.has("amount", "price", "quantity"):
        return []
    columns = sorted(scope.columns, key=lambda column: -_rate(column, wanted))
    if len(wanted.distinct) == 1 and not any(_is_named_alike(column, wanted) for column in columns[:1]):
        return []
    template = "decimal({})" if wanted.needs_number else "bool({})" if isinstance(wanted.distinct[0], bool) else "{}"
    is_optional = len(wanted.filled) < len(wanted.values)
    candidates = ((column, _find_rows(column, wanted)) for column in columns if not column.doubt)
    found = (CodeSource(column.expression, rows, template, is_optional) for column, rows in candidates if rows)
    return list(islice(found, _MAX_SOURCES))


def _is_named_alike(column: SourceColumn, wanted: Wanted) -> bool:
    common = (wanted.name.own & column.name.near) | (wanted.name.near & column.name.own)
    return bool(common - GENERAL_WORDS)


def _rate(column: SourceColumn, wanted: Wanted) -> float:
    texts = [text_of(column.values[case]) for case in wanted.probes]
    results = [text_of(value) for value in wanted.distinct]
    same_start = sum(text[:1].lower() == result[:1].lower() for text, result in zip(texts, results, strict=True))
    is_code = column.name.has("code", "type", "status", "id", "qualifier") or all(len(text) <= 3 for text in texts)
    is_other = column.name.has("amount", "price", "quantity", "date", "position", "note")
    likeness = wanted.name.likeness(column.name)
    return 3 * likeness + same_start / len(texts) + is_code / 2 - 2 * is_other - column.cost / 2


def _find_rows(column: SourceColumn, wanted: Wanted) -> list[tuple[str, str]]:
    """Returns the lookup rows from a column's values to the wanted values; [] if a key is ambiguous or no code."""
    rows: dict[str, str] = {}
    for case in wanted.filled:
        key = text_of(column.values[case]).strip()
        result = text_of(wanted.values[case])
        if not has_value(key) or not _CODE.fullmatch(key) or rows.setdefault(key, result) != result:
            return []
    return list(rows.items()) if len(rows) <= MAX_ROWS else []
