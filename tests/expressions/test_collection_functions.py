"""The functions that take lists and maps apart, combine them, or compare them as sets."""

from decimal import Decimal
from typing import Any

import pytest
from support.expression_scope import ENVIRONMENT, SCOPE, error, finding, value

from esb.errors import BudgetExceeded, MissingField
from esb.expressions import Environment
from esb.message.trees.item_scope import BodyScope


class XmlScope(BodyScope):
    format = "xml"


class CommaScope(BodyScope):
    decimal_mark = ","


@pytest.mark.parametrize(
    ("text", "result"),
    [
        ("[[1, 2].first(), [1, 2].last()]", [1, 2]),
        ("[[].first().orValue(0), [1].last().value(), default([].last(), 2)]", [0, 1, 2]),
        ("[3].first().optMap(x, x + 1).value()", 4),
        ("same(['', '7', 7.0, null])", "7"),
        ("same(['', ''])", ""),
        ("default(same([]), 0)", 0),
        ("[1, 2].avg()", Decimal("1.5")),
        ("[1, '', null, 2].avg()", Decimal("1.5")),
        ("default([].avg(), 0)", 0),
        ("[['b', '9'], ['a', '10'], ['a', '9']].sortBy(x, [x[0], x[1]]).flatten().join()", "a9a10b9"),
        ("[['a', '9'], ['a', '10']].sortBy(x, [x[0], string(x[1])]).flatten().join()", "a10a9"),
        ("['9', '10', ''].maxBy(x, x) + ['9', '10'].minBy(x, [1, x])", "109"),
        ("['1.50', 2.5].avg()", Decimal("2.00")),
        ("[duration('1h'), duration('2h')].avg() == duration('90m')", True),
        ("zip([1, 2, 3], ['a', 'b'], [true, false])", [[1, "a", True], [2, "b", False]]),
        ("[{'b': 1, 'a': 2}.keys(), {'b': 1, 'a': 2}.values()]", [["b", "a"], [1, 2]]),
        ("body.Order.Empty.keys() + body.Order.note.values()", []),
        ("{'a': 1, 'b': 2, 'c': 3}.without(['a', 'x'])", {"b": 2, "c": 3}),
        ("{'a': 1, 2: 2, 'c': 3}.without('a', 2)", {"c": 3}),
        ("['a', 'b'].transformMapEntry(i, x, {x: i})", {"a": 0, "b": 1}),
        ("{'a': 1, 'b': 2}.transformMapEntry(k, v, v > 1, {k.upper(): v})", {"B": 2}),
        ("[1, 2, 3].reduce(sum, x, 10, sum + x)", 16),
        ("[].reduce(sum, x, 10, sum + x)", 10),
        ("[5].map(x, [1, 2].reduce(sum, x, x, sum + x))", [8]),
        ("[1, 2, 3].accumulate(sum, x, 0, sum + x)", [1, 3, 6]),
        ("[[1, 2].take(5), [1, 2].take(0), [].chunk(2)]", [[1, 2], [], []]),
        ("[['007', '7.0', 7].indexOf(7), [1, 2, 1].indexOf(1, 1), [1].indexOf(2)]", [1, 2, -1]),
        ("body.Order.Total.indexOf('.')", 5),
        ("[1, '1.0', '01', 2].distinctBy(x, x)", [1, "01", 2]),
        ("[[1, 'a'], [1, 'b'], [1, 'a']].distinctBy(x, x).size()", 2),
        ("cel.bind(l, [[1, 'a'], [2, 'b'], [2, 'c'], [1, 'd']], l.minBy(x, x[0])[1] + l.maxBy(x, x[0])[1])", "ab"),
        ("[].maxBy(x, x).orValue(0)", 0),
        ("[sets.contains([1], []), ['1', 2].contains([1.0]), [1].contains([1, 2])]", [True, True, False]),
        ("[[1].intersects([]), [1].equivalent([1, 2])]", [False, False]),
        ("[body.Order.?Country, body.Order.?Absent].unwrap()", ["DE"]),
        (
            "{'a': {'b': {'x': 1}, 'l': [1]}}.deepMerge({'a': {'b': {'y': 2}, 'l': [2]}}).a",
            {"b": {"x": 1, "y": 2}, "l": [2]},
        ),
        ("[1, decimal('2.50'), 'a', true, null].join('-')", "1-2.50-a-true-"),
    ],
)
def test_a_function_gives_the_exact_value(text: str, result: Any) -> None:
    found = value(text)
    assert (found, type(found)) == (result, type(result))


@pytest.mark.parametrize(
    ("text", "code"),
    [
        ("[1].chunk(0)", "M258"),
        ("body.Order.Country.keys()", "M254"),
        ("body.Order.count.first()", "M254"),
        ("[1, 1].transformMapEntry(i, x, {x: i})", "M258"),
        ("[1].transformMapEntry(i, x, x)", "M254"),
    ],
)
def test_a_value_that_does_not_fit_is_an_error(text: str, code: str) -> None:
    assert error(text).code == code


@pytest.mark.parametrize(
    "call",
    [
        "take(100)", "chunk(2)", "avg()", "same()", "zip(body.l)", "indexOf(1)", "intersects([1])", "unwrap()", "minBy(x, x)",
        "distinctBy(x, x)", "reduce(sum, x, 0, sum)", "transformMapEntry(i, x, {})",
    ],
)  # fmt: skip
def test_each_item_counts_against_the_budget(call: str) -> None:
    with pytest.raises(BudgetExceeded):
        Environment(budget=50).compile(f"body.l.{call}").evaluate({"body": {"l": [0] * 100}})


def test_the_first_item_of_an_empty_list_is_a_missing_field() -> None:
    assert isinstance(error("[].first()"), MissingField)


def test_items_that_should_be_the_same_are_named_if_they_differ() -> None:
    assert 'the items differ: "A" and "B"' in str(error("same(['A', 'A', 'B'])"))


def test_an_entry_that_is_no_map_is_found_by_the_check() -> None:
    assert finding("[1].transformMapEntry(i, x, 'a')").code == "E224"


def test_an_average_reads_texts_with_the_decimal_mark_of_the_file() -> None:
    assert ENVIRONMENT.compile("body.avg()").evaluate(CommaScope(body=["1,5", "2,5"])) == 2


@pytest.mark.parametrize(
    "text",
    [
        "body.Order.Line.first().Sku",
        "body.Order.Line.last().Tag.first()",
        "body.Order.Qty.avg()",
        "body.Order.Qty.same()",
        "body.Order.Line.reduce(all, l, [], all + [l]).size()",
        "[body.Order.Qty.take(1), body.Order.Line.chunk(2).size()]",
        "body.Order.Line.maxBy(l, l.Sku).Tag.join()",
        "body.Order.Line.distinctBy(l, l.Sku).map(l, l.Tag.last())",
        "sets.intersects([12], body.Order.Qty)",
        "body.Order.Line.indexOf(body.Order.Line.first())",
        "zip(body.Order.Qty, body.Order.Line, body.Order.Qty).size()",
        "body.Order.Line.reduce(all, l, '', all + l.Sku)",
        "body.Order.Line.transformMapEntry(i, l, {l.Sku: i})",
    ],
)
def test_one_element_is_a_list_of_one(text: str) -> None:
    once = {"Line": {"Sku": "A", "Tag": "red"}, "Qty": "12"}
    listed = {"Line": [{"Sku": "A", "Tag": ["red"]}], "Qty": ["12"]}
    results = [ENVIRONMENT.compile(text).evaluate(XmlScope(SCOPE, body={"Order": order})) for order in (once, listed)]
    assert results[0] == results[1]
