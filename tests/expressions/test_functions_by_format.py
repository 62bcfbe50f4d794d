"""Functions whose result depends on the format of the body: formatting, indexes, and lists of one element."""

from decimal import Decimal
from typing import Any

import pytest
from support.expression_scope import SCOPE
from support.small_configs import BEGIN, lint_messages, registry

from esb.errors import MissingField
from esb.expressions import Environment
from esb.message.trees.item_scope import BodyScope

LINE = {"Sku": "A", "Qty": "5"}


class FormatScope(BodyScope):
    format = ""


def evaluate(text: str, order: Any, read_as: str = "json") -> Any:
    registry()  # declares the rules of the formats
    scope = FormatScope(SCOPE, body={"Order": order})
    scope.format = read_as
    return Environment().compile(text).evaluate(scope)


@pytest.mark.parametrize(
    ("read_as", "text", "order", "result"),
    [
        ("json", "'%.2f'.format([body.Order])", Decimal("0.125"), "0.13"),
        ("xml", "'%.2f'.format([double(body.Order)])", "2.675", "2.68"),
        ("json", "'<%s>'.format([body.Order])", None, "<>"),
        ("xml", "'%x'.format([body.Order])", "10", "a"),
        ("xml", "body.Order.Line.transformList(i, l, i)", {"Line": LINE}, [0]),
        ("json", "body.Order.Line.transformList(pos, l, l)", {"Line": LINE}, [LINE]),
        ("xml", "body.Order.Line.transformList(i, l, has(l.Tax))", {"Line": {"a": {}, "b": {}}}, [False]),
        ("xml", "body.Order.Tag.reverse()", {"Tag": "red"}, ["red"]),
        ("xml", "body.Order.Tags.Tag.indexOf('red')", {"Tags": {"Tag": "darkred"}}, -1),
        ("xml", "'%06d|%.2f|%3s|%-3s|'.format([body.Order, body.Order, 'a', 'b'])", "-7", "-00007|-7.00|  a|b  |"),
        ("json", "'%d %o %+.1e'.format([body.Order, body.Order, body.Order])", Decimal("1E+2"), "100 144 +1.0e+02"),
        ("json", "'%.2f %.1e'.format([body.Order, 0])", Decimal("-0.001"), "0.00 0.0e+00"),
        ("json", "'%.2f %s'.format([0.125, null])", None, "0.12 null"),
        ("json", "body.Order.Line.transformList(k, v, k)", {"Line": LINE}, ["Sku", "Qty"]),
        ("json", "body.Order.Line.transformList(i, l, [i, l])", {"Line": [LINE]}, [[0, LINE]]),
        ("xml", "body.Order.Line.flatten(0).transformList(n, l, [n, l])", {"Line": LINE}, [[0, LINE]]),
        ("xml", "body.Order.Line.reverse()", {"Line": LINE}, [LINE]),
        ("xml", "string(body.Order.Tag).reverse() + body.Order['@id'].reverse()", {"Tag": "ab", "@id": "12"}, "ba21"),
        ("json", "body.Order.Tag.reverse()", {"Tag": "red"}, "der"),
        ("xml", "body.Order.Name.indexOf('red')", {"Name": "darkred"}, 4),
        ("xml", "body.Order.Tags.Tag.indexOf('red')", {"Tags": {"Tag": "red"}}, 0),
    ],
)  # fmt: skip
def test_a_function_gives(read_as: str, text: str, order: Any, result: Any) -> None:
    assert evaluate(text, order, read_as) == result


def test_a_number_without_a_value_is_a_missing_field() -> None:
    with pytest.raises(MissingField):
        evaluate("'%.2f'.format([body.Order])", "")


def codes(read: str, field: str) -> list[str]:
    route = (
        f'[route.a]\nfrom = {{ memory = "in" }}\ndo = [{{ read = {read} }}, {{ map = "m" }}, {{ write = "json" }}]\n'
    )
    text = f'{BEGIN}{route}to = ["erp"]\n[map.m]\nx = {field}\n[map.line]\nline = "item"\n'
    lines = lint_messages(text)
    return [line.removeprefix("warning ").split()[1] for line in lines]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("read", "field", "expected"),
    [
        ('"xml"', "'body.Order.Line.transformList(i, l, [i, l])'", ["W752"]),
        ('"json"', """'body.lines.transformList(index, l, l.merge({"no": index}))'""", ["W752"]),
        ('"json"', "'body.lines.transformList(n, l, [n, l])'", ["E440"]),
        ('"xml"', "'body.Order.Tag.reverse()'", ["E440"]),
        ('"xml"', "'body.Order.No.reverse().left(2)'", ["E440"]),
        ('"xml"', "'body.Order.Lines.Line.transformList(i, l, [i, l])'", ["W752"]),
        ('"xml"', "'body.Order.Line[*].transformList(n, l, [n, l])'", []),
        ('"json"', "'body.lines.transformList(n, l, [n + 1, l])'", []),
        ('"json"', "'body.lines.transformList(n, l, [n, l.sku])'", []),
        ('"json"', "'body.stock.transformList(sku, qty, [sku, qty])'", []),
        ('"json"', "'body.tags.transformList(i, t, [i, t.upper()])'", []),
        ('"json"', "'body.tags.reverse()'", []),
        ('"xml"', "'body.Order.Line.reverse().map(l, l.Sku) + body.Order.Tag.reverse().take(1)'", []),
        ('"xml"', '{ each = "body.Order.Line.reverse()", map = "line" }', []),
        ('"xml", arrays = ["Order.Tag"]', "'body.Order.Tag.reverse()'", []),
    ],
)
def test_the_check_names_two_meanings(read: str, field: str, expected: list[str]) -> None:
    assert codes(read, field) == expected
