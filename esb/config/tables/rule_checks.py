"""Finds the rules of a table that never match, and the values that no rule covers. Pure."""

from collections.abc import Collection, Iterator, Sequence
from decimal import Decimal
from typing import Any

from msgspec.structs import replace

from esb.config.tables.condition_parser import list_items
from esb.config.tables.decision import Bound, Condition, DecisionRule
from esb.config.tables.rule_index import ColumnIndex, limit_type, positions_in


def find_unreachable(rules: Sequence[DecisionRule]) -> Iterator[tuple[DecisionRule, DecisionRule]]:
    """Rules that can never apply, each with the first earlier rule that covers it."""
    columns = [ColumnIndex(cells) for cells in zip(*(rule.conditions for rule in rules), strict=True)]
    for position, rule in enumerate(rules):
        earlier = (1 << position) - 1
        conditions = [_without_list_texts(condition) for condition in rule.conditions]
        for column, condition in zip(columns, conditions, strict=True):
            earlier &= column.may_cover(condition)
        for above in positions_in(earlier):
            if _all_covered(conditions, rules[above].conditions):
                yield rule, rules[above]
                break


def _without_list_texts(cell: Condition) -> Condition:
    """Reduces a condition such as `DE, AT` to its items `DE` and `AT`, for the checks of a table's rules. The condition
    also matches the whole text "DE, AT", but nobody writes a row for that.
    """
    if cell.negated or len(cell.values) < 3:
        return cell
    items = {text: list_items(text) for text in cell.values if type(text) is str}
    lists = {text for text, names in items.items() if len(names) > 1 and cell.values.issuperset(names)}
    return replace(cell, values=cell.values - lists)


def _all_covered(conditions: Sequence[Condition], covering: Sequence[Condition]) -> bool:
    return all(one.covers(other) for one, other in zip(covering, conditions, strict=True))


def find_gaps(
    rules: Sequence[DecisionRule], text_columns: Collection[int] = ()
) -> Iterator[tuple[DecisionRule, int, str]]:
    """Gaps between the ranges of rules that are the same otherwise: the rule after the gap, its column, and the values
    that no rule covers."""
    for column in range(len(rules[0].conditions) if rules else 0):
        cells = [rule.conditions[column] for rule in rules]
        has_codes = column in text_columns or any(item.padded_to for cell in cells for item in (cell, *cell.ranges))
        has_codes = has_codes or any(cell.prefixes for cell in cells)
        similar: dict[Any, list[DecisionRule]] = {}
        for rule in rules:
            cell = rule.conditions[column]
            before = rule.conditions[:column]
            after = rule.conditions[column + 1 :]
            for test in (cell, *cell.ranges):
                if test.is_range and not cell.negated:
                    single = replace(rule, conditions=(*before, test, *after))
                    similar.setdefault((limit_type(test), *before, *after), []).append(single)
        for others in similar.values():
            for rule, gap in _gaps_between(others, column):
                if has_codes and _is_between_neighbours(gap):
                    continue
                conditions = (*rule.conditions[:column], gap, *rule.conditions[column + 1 :])
                if not any(_all_covered(conditions, other.conditions) for other in rules):
                    yield rule, column, _format_gap(gap)


def _gaps_between(rules: Sequence[DecisionRule], column: int) -> Iterator[tuple[DecisionRule, Condition]]:
    """The gaps between the ranges of these rules, the lowest first, each with the rule after it."""
    ordered = sorted(rules, key=lambda rule: _sort_key(rule.conditions[column].low))
    end = ordered[0].conditions[column].high
    for rule in ordered[1:]:
        low = rule.conditions[column].low
        high = rule.conditions[column].high
        if end is None:
            return
        if low is not None and (end.value, end.included) < (low.value, not low.included):
            yield rule, Condition(low=_inverted(end), high=_inverted(low))
        if high is None or (high.value, high.included) > (end.value, end.included):
            end = high


def _inverted(end: Bound) -> Bound:
    return replace(end, included=not end.included)


def _sort_key(low: Bound | None) -> tuple[Any, ...]:
    return (0,) if low is None else (1, low.value, not low.included)


def _format_gap(gap: Condition) -> str:
    """Writes a gap between ranges as a cell: `100`, or `>= 100 < 200`."""
    assert gap.low is not None and gap.high is not None
    if gap.low.value == gap.high.value:
        return str(gap.low)
    ends = ((">", gap.low), ("<", gap.high))
    return " ".join(f"{mark}{'=' if end.included else ''} {end}" for mark, end in ends)


def _is_between_neighbours(gap: Condition) -> bool:
    """Whether a gap has no whole number, like that between 01999 and 02000."""
    assert gap.low is not None and gap.high is not None
    if gap.low.included or gap.high.included or limit_type(gap) is not Decimal:
        return False
    return bool(gap.high.value - gap.low.value == 1)
