"""The index of a table gives the same rules as a test of each row."""

from datetime import UTC, date
from decimal import Decimal
from functools import partial
from random import Random
from typing import Any

import pytest

from esb.config.tables import rule_index
from esb.config.tables.condition_parser import parse_condition
from esb.config.tables.csv_cells import cell_number
from esb.config.tables.decision import NO_VALUE, Condition, Decision, DecisionRule, normalize
from esb.config.tables.rule_checks import find_unreachable
from esb.config.tables.rule_finder import _by_readings
from esb.errors import MessageError
from esb.message.values.typed_values import DeclaredText

FORMS = ["", "", "{0}", "{0} | {1}", "! {0}", "{0}-{1}", "{0}..{1}", "> {0}", "<= {1}", ">= {0} < {1}", "> {0} <= {1}"]
FORMS += ["{0}..{0} | {1}..{1}", "{0}..{1} | 35", "! {0}..{1}"]
FORMS += ["(starts with) {0:.1}", "(starts with) {0:.2} | {1}", "{0} | (starts with) {1:.2}", "! (starts with) {0:.1}"]
COLUMNS = {
    "code": ["001", "007", "10", "020", "35", "099", "100", "250"],
    "kg": ["-1", "0", "0.5", "1", "30", "30.5"],
    "day": ["2026-12-31", "2027-01-01", "2027-02-28"],
}
ORDER_KEYS = partial(_by_readings, UTC)


def draw_rules(random: Random) -> tuple[DecisionRule, ...]:
    rules = []
    for line in range(random.choice([0, 3, 80, 80])):
        cells = []
        for limits in COLUMNS.values():
            text = random.choice(FORMS).format(*sorted(random.choices(limits, k=2), key=limits.index))
            cells.append(parse_condition(text, cell_number))
        rules.append(DecisionRule(tuple(cells), {}, line))
    return tuple(rules)


def draw_values(random: Random) -> list[Any]:
    code, kg, day = map(random.choice, COLUMNS.values())
    return [
        random.choice([DeclaredText(code), code.lstrip("0"), int(code) + 1, NO_VALUE, "10-100"]),
        random.choice([Decimal(kg), float(kg), kg, Decimal(kg) + Decimal("0.1"), NO_VALUE]),
        random.choice([date.fromisoformat(day), day, date(2027, 1, 15), NO_VALUE]),
    ]


def try_cell(cell: Condition, value: Any) -> bool | None:
    try:
        return cell.holds(value, "x", ORDER_KEYS)
    except MessageError:
        return None


@pytest.mark.parametrize("seed", range(10))
def test_the_index_finds_the_rules_of_a_plain_search(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    if seed % 2:
        monkeypatch.setattr(rule_index, "MAX_LIMIT_BITS", 300)
    random = Random(seed)
    rules = draw_rules(random)
    index = rule_index.RuleIndex(Decision("d", dict.fromkeys(COLUMNS, "x"), "all", rules), ORDER_KEYS)
    for _ in range(60):
        values = draw_values(random)
        results = [set(map(try_cell, rule.conditions, values)) for rule in rules]
        try:
            found = list(index.match([normalize(value) for value in values], values, values))
        except MessageError:
            assert any(None in result for result in results), values
        else:
            assert found == [rule for rule in rules if False not in results[rule.line]], values

    covered = []
    for rule in rules:
        above = [other for other in rules[: rule.line] if all(map(Condition.covers, other.conditions, rule.conditions))]
        covered += [(rule, other) for other in above[:1]]
    assert list(find_unreachable(rules)) == covered
