"""The functions whose results differ between the formats: format 1 keeps its result, and notes the difference."""

from __future__ import annotations

from decimal import Decimal
from typing import Any

import pytest
from support.expression_scope import SCOPE
from support.small_configs import BEGIN, lint_messages, registry

from esb.errors import MissingField
from esb.expressions import Environment
from esb.message.config_format import FORMATS, ConfigFormat
from esb.message.trees.item_scope import BodyScope

LINE = {"Sku": "A", "Qty": "5"}


class FormatScope(BodyScope):
    format = ""


def evaluate(version: int, text: str, order: Any, read_as: str = "json") -> tuple[Any, list[str]]:
    """The value, and the names of the differences that were noted."""
    registry()  # declares the rules of the formats
    format, scope = ConfigFormat(version), FormatScope(SCOPE, body={"Order": order})
    scope.format = read_as
    return Environment(format=format).compile(text).evaluate(scope), [name for name, _ in format.noted]


@pytest.mark.parametrize(
    ("difference", "read_as", "text", "order", "old", "new"),
    [
        ("format", "json", "'%.2f'.format([body.Order])", Decimal("0.125"), "0.12", "0.13"),
        ("format", "xml", "'%.2f'.format([double(body.Order)])", "2.675", "2.67", "2.68"),
        ("format", "json", "'<%s>'.format([body.Order])", None, "<null>", "<>"),
        ("format", "xml", "'%x'.format([body.Order])", "10", "3130", "a"),
        ("index", "xml", "body.Order.Line.transformList(i, l, i)", {"Line": LINE}, ["Sku", "Qty"], [0]),
        ("index", "json", "body.Order.Line.transformList(pos, l, l)", {"Line": LINE}, ["A", "5"], [LINE]),
        ("index", "xml", "body.Order.Line.transformList(i, l, has(l.Tax))", {"Line": {"a": {}, "b": {}}}, [False] * 2, [False]),
        ("one element", "xml", "body.Order.Tag.reverse()", {"Tag": "red"}, "der", ["red"]),
        ("one element", "xml", "body.Order.Tags.Tag.indexOf('red')", {"Tags": {"Tag": "darkred"}}, 4, -1),
    ],
)  # fmt: skip
def test_format_1_notes_another_result(
    difference: str, read_as: str, text: str, order: Any, old: Any, new: Any
) -> None:
    assert evaluate(1, text, order, read_as) == (old, [difference])
    assert evaluate(2, text, order, read_as) == (new, [])


@pytest.mark.parametrize("version", FORMATS)
@pytest.mark.parametrize(
    ("read_as", "text", "order", "result"),
    [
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
def test_an_equal_result_is_not_noted(version: int, read_as: str, text: str, order: Any, result: Any) -> None:
    assert evaluate(version, text, order, read_as) == (result, [])


def test_a_number_without_a_value_is_a_missing_field() -> None:
    with pytest.raises(MissingField):
        evaluate(2, "'%.2f'.format([body.Order])", "")


def codes(version: int, read: str, field: str) -> list[str]:
    route = (
        f'[route.a]\nfrom = {{ memory = "in" }}\ndo = [{{ read = {read} }}, {{ map = "m" }}, {{ write = "json" }}]\n'
    )
    text = f'{BEGIN}{route}to = ["erp"]\n[map.m]\nx = {field}\n[map.line]\nline = "item"\n'
    lines = lint_messages(text.replace("esb = 1", f"esb = {version}"))
    return [line.removeprefix("warning ").split()[1] for line in lines]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("read", "field", "old", "new"),
    [
        ('"xml"', "'body.Order.Line.transformList(i, l, [i, l])'", ["W752"], ["W752"]),
        ('"json"', """'body.lines.transformList(index, l, l.merge({"no": index}))'""", ["W752"], ["W752"]),
        ('"json"', "'body.lines.transformList(n, l, [n, l])'", ["W752"], ["E440"]),
        ('"xml"', "'body.Order.Tag.reverse()'", ["W752"], ["E440"]),
        ('"xml"', "'body.Order.No.reverse().left(2)'", ["W752"], ["E440"]),
        ('"xml"', "'body.Order.Lines.Line.transformList(i, l, [i, l])'", ["W752"], ["W752"]),
        ('"xml"', "'body.Order.Line[*].transformList(n, l, [n, l])'", [], []),
        ('"json"', "'body.lines.transformList(n, l, [n + 1, l])'", [], []),
        ('"json"', "'body.lines.transformList(n, l, [n, l.sku])'", [], []),
        ('"json"', "'body.stock.transformList(sku, qty, [sku, qty])'", [], []),
        ('"json"', "'body.tags.transformList(i, t, [i, t.upper()])'", [], []),
        ('"json"', "'body.tags.reverse()'", [], []),
        ('"xml"', "'body.Order.Line.reverse().map(l, l.Sku) + body.Order.Tag.reverse().take(1)'", [], []),
        ('"xml"', '{ each = "body.Order.Line.reverse()", map = "line" }', [], []),
        ('"xml", arrays = ["Order.Tag"]', "'body.Order.Tag.reverse()'", [], []),
    ],
)
def test_the_check_names_two_meanings(read: str, field: str, old: list[str], new: list[str]) -> None:
    assert (codes(1, read, field), codes(2, read, field)) == (old, new)
