"""Every function is written as `f(x)` and as `x.f()`."""

import pytest
from support.expression_scope import ENVIRONMENT, SCOPE, finding, value

from esb.expressions import Environment
from esb.expressions.library.functions import Function
from esb.expressions.syntax.macros import LOOP_FORMS
from esb.expressions.syntax.syntax_tree import is_same_expression

WITH_ARGUMENTS = [function for function in ENVIRONMENT.functions.values() if function.argument_types]


def arguments_of(function: Function) -> list[str]:
    if function.has_key:
        return ["body.a", "x", "x.b"]
    return [f"body.a{place}" for place in range(len(function.argument_types))]


def assert_same_in_both_styles(name: str, short: str, arguments: list[str]) -> None:
    call = ENVIRONMENT.compile(f"{name}({', '.join(arguments)})").tree
    method = ENVIRONMENT.compile(f"{arguments[0]}.{short}({', '.join(arguments[1:])})").tree
    assert is_same_expression(call.arguments, method.arguments)
    assert (type(call), call.name, call.type) == (type(method), method.name, method.type)


@pytest.mark.parametrize("function", WITH_ARGUMENTS, ids=lambda function: function.name)
def test_a_function_is_the_same_in_both_styles(function: Function) -> None:
    short = function.name.rpartition(".")[2]
    assert_same_in_both_styles(short, short, arguments_of(function))
    if short not in ENVIRONMENT.functions:
        assert_same_in_both_styles(function.name, short, arguments_of(function))


@pytest.mark.parametrize("name", LOOP_FORMS)
def test_a_loop_is_the_same_in_both_styles(name: str) -> None:
    for variables, expressions in LOOP_FORMS[name]:
        assert_same_in_both_styles(name, name, ["body.a", *"xy"[:variables], *["body.b"] * expressions])


@pytest.mark.parametrize(
    ("text", "result"),
    [
        ("upper(body.Order.Country.lower())", "DE"),
        ("body.Order.Total.decimal().round(1).string()", "12000.5"),
        ("sortBy([2, 1], x, x)", [1, 2]),
        ("filter([1, 2], x, x > 1)", [2]),
        ("body.Order.Absent.default('none')", "none"),
        ("[body.Order.Absent.has(), body.Order.Total.has()]", [False, True]),
        ("{'a': body.Order.Absent.optional()}", {}),
        ("[body.Order.Absent.optional(), ?[].first(), ?[1].last()]", [1]),
        ("{?'a': [].first()}", {}),
        ("'a1'.extractAll('[0-9]')", ["1"]),
        ("'a.'.replace('.', '')", "a"),
    ],
)
def test_the_other_style_gives_the_value(text: str, result: object) -> None:
    assert value(text) == result


@pytest.mark.parametrize("name", ["first", "reduce", "filter", "quote", "sortBy", "transformMapEntry"])
def test_the_function_of_a_plugin_wins(name: str) -> None:
    environment = Environment({name: lambda *arguments: list(arguments)})
    assert environment.compile(f"{name}(1, 2, 3)").evaluate(SCOPE) == [1, 2, 3]


def test_the_number_of_arguments_is_counted_as_the_call_is_written() -> None:
    assert finding("upper(body.a, 1)").message == "upper() takes 1 argument"
    assert finding("body.a.upper(1)").message == "upper() takes 0 arguments"
    assert finding("filter()").hint == "write list.filter(x, x > 0)"
