"""Maps: all fields are made by one function; where it fails, the field is named."""

from collections.abc import Mapping
from decimal import Decimal
from typing import Any

import pytest

from esb.errors import ExpressionError, MissingField
from esb.expressions import Environment
from esb.expressions.program import compile_source
from tests.support.maps import compiled

ORDER = {"Country": "AT", "Total": "149.50", "Customer": {"Name": "Example"}, "Lines": [{"Sku": "A"}, {"Sku": "B"}]}


@pytest.mark.parametrize(
    ("fields", "made"),
    [
        ({"a": "body.Country", "b": "decimal(body.Total)"}, {"a": "AT", "b": Decimal("149.50")}),
        ({"a": "body.?Gone", "b": "body.?Country", "c": {"d": "body.?Gone"}}, {"b": "AT"}),
        ({"a": "uint(3)", "b": {"c": "uint(4)"}}, {"a": 3, "b": {"c": 4}}),
        ({"a": {"text": "body.Country"}, "b": 7, "c": "'x'", "d": "null"}, {"a": "body.Country", "b": 7, "c": "x", "d": None}),
        ({"a'] = 1\n\"{b}\\": "1", "it's": {"so": "2"}}, {"a'] = 1\n\"{b}\\": 1, "it's": {"so": 2}}),
        ({"a": "body.Customer", '["a"]': {"Age": "4"}}, {"a": {"Name": "Example", "Age": 4}}),
        ({"a": "has(body.Gone) || body.Lines.exists(l, l.Sku == 'B')", "b": "default(body.Gone, 1)"}, {"a": True, "b": 1}),
        ({"a": {"each": "body.Lines", "map": "line"}}, {"a": [{"sku": "A", "of": "AT"}, {"sku": "B", "of": "AT"}]}),
    ],
)  # fmt: skip
def test_a_map_makes_the_same_at_once_and_field_by_field(fields: Mapping[str, Any], made: Mapping[str, Any]) -> None:
    mapping = compiled(Environment(), order=fields, line={"sku": "item.Sku", "of": "body.Country"})
    for tree in (
        mapping.apply({"body": ORDER}),
        mapping.prepare()({"body": ORDER}),
        mapping.apply_by_field({"body": ORDER}),
    ):
        assert tree == made
        assert list(tree) == list(made)
        assert [type(value) for value in tree.values()] == [type(value) for value in made.values()]
    assert ORDER["Customer"] == {"Name": "Example"}, "the message stays as it was"


@pytest.mark.parametrize(
    ("fields", "kind", "place", "output"),
    [
        ({"a": "body.Country", "b": "body.Gone"}, MissingField, "map.order.b", "body.Gone is missing"),
        ({"a": "int(body.Country)"}, ExpressionError, "map.order.a", '"AT" is not an integer'),
        ({"a": "body.Country", '["a"]': {"b": "1"}}, ExpressionError, "map.order.a.b", "a is not a map"),
        ({"a": {"each": "body.Country", "map": "line"}}, ExpressionError, "map.order.a", "each needs a list"),
        ({"a": {"each": "body.Lines", "map": "line"}}, MissingField, "map.line.sku", "item.Gone is missing"),
    ],
)
def test_an_error_names_the_field(fields: Mapping[str, Any], kind: type[Exception], place: str, output: str) -> None:
    with pytest.raises(kind) as raised:
        compiled(Environment(), order=fields, line={"sku": "item.Gone"}).apply({"body": ORDER})
    assert raised.value.place == place  # type: ignore[attr-defined]  # both kinds have one
    assert output in str(raised.value)


def test_every_field_has_the_whole_budget() -> None:
    loop = "[1, 2, 3, 4, 5, 6].all(n, n > 0)"
    environment = Environment(budget=8)
    assert compiled(environment, order={"a": loop, "b": loop}).prepare()({}) == {"a": True, "b": True}


def test_a_mistake_deep_within_is_looked_for_once() -> None:
    asked = 0

    def seen(value: Any) -> Any:
        nonlocal asked
        asked += 1
        return value

    tree: dict[str, Any] = {}
    for _ in range(20):
        tree = {"parts": [tree]}
    parts = {"each": "seen(item.parts)", "map": "part"}
    with pytest.raises(MissingField, match="parts is missing"):
        compiled(Environment({"seen": seen}), part={"parts": parts}).apply({"item": tree})
    assert asked == 2 * 20


def test_a_function_that_wants_the_scope_gets_the_element_and_all_around_it() -> None:
    class Seen:
        wants_scope = True

        def __call__(self, scope: Mapping[str, Any]) -> Any:
            return [scope["item"], scope.get("namespaces"), scope["raw"]]

    order = {"a": {"each": "body", "map": "lines"}, "b": "seen()"}
    mapping = compiled(
        Environment({"seen": Seen()}),
        order=order,
        lines={"c": {"each": "item", "map": "line"}, "d": "seen()"},
        line={"e": "seen()"},
    )
    scope = {"body": [[1, 2]], "item": 0, "namespaces": "n", "raw": b"r"}
    made = {"a": [{"c": [{"e": [1, "n", b"r"]}, {"e": [2, "n", b"r"]}], "d": [[1, 2], "n", b"r"]}], "b": [0, "n", b"r"]}
    assert mapping.prepare()(scope) == mapping.apply_by_field(scope) == made


def test_maps_in_each_other_go_as_deep_as_the_message() -> None:
    def nested(depth: int, key: str) -> dict[str, Any]:
        return {"n": depth, key: [nested(depth - 1, key)] if depth else []}

    parts = {"n": "item.n", "in": {"each": "item.parts", "map": "part"}}
    maps = {
        f"m{number}": {"in": {"each": "item.parts", "map": f"m{number + 1}"}, "n": "item.n"} for number in range(12)
    }
    for mapping in (
        compiled(Environment(), part=parts),
        compiled(Environment(), **maps, m12={"n": "item.n", "in": {"each": "item.parts", "map": "part"}}, part=parts),
    ):
        assert mapping.prepare()({"item": nested(20, "parts")}) == nested(20, "in")


def test_a_precompiled_map_is_not_compiled_at_the_first_message() -> None:
    environment = Environment()
    mapping = compiled(environment, order={"a": {"each": "body.Lines", "map": "line"}}, line={"sku": "item.Sku"})
    environment.prepare()
    before = compile_source.cache_info()
    assert mapping.apply({"body": ORDER}) == {"a": [{"sku": "A"}, {"sku": "B"}]}
    assert compile_source.cache_info() == before
