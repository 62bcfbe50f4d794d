"""Totals, order, groups and the other functions of lists and maps; `uuid()`."""

from datetime import timedelta
from decimal import Decimal
from typing import Any
from uuid import UUID

import pytest
from support.expression_scope import SCOPE, error, finding, value

from esb.errors import BudgetExceeded
from esb.expressions import Environment
from esb.message.trees.item_scope import BodyScope

LINES = [{"no": "10", "vat": "A"}, {"no": "9", "vat": "B"}, {"no": "1", "vat": "A"}]


class CommaScope(BodyScope):
    decimal_mark = ","


@pytest.mark.parametrize(
    ("text", "result"),
    [
        ("[1, 2].sum()", 3),
        ("sum([])", 0),
        ("[0.1, 0.2].sum()", Decimal("0.3")),
        ("['10.25', ' 2.25', 1].sum()", Decimal("13.50")),
        ("[{'@currency': 'EUR', '#text': '1.10'}, '2'].sum()", Decimal("3.10")),
        ("[duration('1h'), duration('30m')].sum()", timedelta(minutes=90)),
        ("[3, 1.5, decimal('2')].min()", 1.5),
        ("max(1, 7, 3)", 7),
        ("['20260301', '20251231'].max()", "20260301"),
        ("[now, now + duration('1h')].min() == now", True),
        ("[3, 1, 2].sort()", [1, 2, 3]),
        ("['b', '', 'B'].sort()", ["", "B", "b"]),
        ("body.sortBy(l, int(l.no)).map(l, l.no)", ["1", "9", "10"]),
        ("body.sortBy(l, l.no).map(l, l.no)", ["1", "9", "10"]),
        ("body.map(l, l.no).sort()", ["1", "9", "10"]),
        ("body.map(l, l.no).max()", "10"),
        ("size([1, true].groupBy(x, x))", 2),
        ("body.sortBy(l, string(l.no)).map(l, l.no)", ["1", "10", "9"]),
        ("body.sortBy(l, l.vat).map(l, l.no)", ["10", "1", "9"]),
        ("body.groupBy(l, l.vat).transformList(k, v, [k, v.map(l, l.no).sum()])", [["A", 11], ["B", 9]]),
        ("[1, 1.0, true, '1', [1], [1.0], {'a': 1}, {'a': 1}].distinct()", [1, True, "1", [1], {"a": 1}]),
        ("[1, [2, [3]], []].flatten()", [1, 2, [3]]),
        ("[1, [2, [3]]].flatten(1000000000)", [1, 2, 3]),
        ("[1, 2, 3].slice(1, 3).reverse()", [3, 2]),
        ("lists.range(3)", [0, 1, 2]),
        ("{'a': 1, 'b': {'x': 1}}.merge({'b': {'y': 2}})", {"a": 1, "b": {"y": 2}}),
    ],
)
def test_a_function_of_lists_gives_the_exact_value(text: str, result: Any) -> None:
    found = value(text, body=LINES)
    assert (found, type(found)) == (result, type(result))
    assert type(found) is not Decimal or str(found) == str(result)


@pytest.mark.parametrize(
    ("text", "code"),
    [
        ("['-1', '-2', ''].min()", "M770"),
        ("['9,5', '10,5'].sort()", "M770"),
        ("['1', ''].sum()", "M259"),
        ("['1,5'].sum()", "M259"),
        ("[1, null].sum()", "M254"),
        ("[true].sum()", "M254"),
        ("[9223372036854775807, 1].sum()", "M255"),
        ("[1, '2'].sort()", "M254"),
        ("body.sort()", "M254"),
        ("[1.0, double('NaN')].max()", "M259"),
        ("[].min()", "M258"),
        ("[1].slice(0, 2)", "M258"),
        ("[1].flatten(-1)", "M258"),
        ("body.groupBy(l, l)", "M254"),
        ("body.merge({})", "M254"),
    ],
)
def test_a_list_without_a_clear_result_is_refused(text: str, code: str) -> None:
    assert error(text, body=LINES).code == code


def test_a_sum_reads_texts_with_the_decimal_mark_of_their_file() -> None:
    program = Environment().compile("body.sum()")
    assert program.evaluate(CommaScope(body=["1.000,50", "2.000"])) == Decimal("3000.50")


@pytest.mark.parametrize(
    "call", ["sum()", "max()", "sort()", "sortBy(x, x)", "groupBy(x, x)", "distinct()", "flatten()", "reverse()"]
)
def test_each_item_costs_a_step(call: str) -> None:
    with pytest.raises(BudgetExceeded):
        Environment(budget=500).compile(f"body.map(y, (y < 0 ? [] : body).{call})").evaluate({"body": list(range(30))})


def test_a_range_over_the_budget_is_not_made() -> None:
    assert isinstance(error("lists.range(1000000000000)"), BudgetExceeded)


@pytest.mark.parametrize(
    ("text", "code"),
    [
        ("'a'.sum()", "E224"),
        ("body.sortBy('no')", "E223"),
        ("body.groupBy(l, m.vat)", "E221"),
        ("body.sort() + 1", "E224"),
        ("'a'.reverse() + 1", "E224"),
        ("[1].merge({})", "E224"),
        ("body.map(l, uuid())", "E223"),
    ],
)
def test_the_check_knows_the_functions_of_lists(text: str, code: str) -> None:
    assert finding(text).code == code


@pytest.mark.parametrize("name", ["sum", "sortBy", "groupBy", "uuid", "reverse", "merge", "plainDate"])
def test_a_function_of_a_plugin_replaces_a_shipped_one(name: str) -> None:
    environment = Environment({name: lambda *given: len(given)})
    assert environment.compile(f"[body.{name}(body, 1), {name}()]").evaluate(SCOPE) == [3, 0]


def test_a_uuid_follows_from_the_message_id_and_the_arguments() -> None:
    text = "[uuid(), uuid('a'), uuid('b'), uuid('a', 1), uuid('a1')]"
    first, second = value(text), value(text, message={"id": "m-2"})
    assert first == Environment().compile(text).evaluate({"message": {"id": "m-1"}})
    assert len({*first, *second}) == 10
    assert {UUID(one).version for one in first} == {4}
