"""Case lists: the first true one, all of them, what was missing, and runs of comparisons as a lookup."""

import cProfile
from decimal import Decimal
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.expression_scope import ENVIRONMENT

from esb.errors import ExpressionError
from esb.expressions import Environment
from esb.expressions.case_list import LiteralLookup, SingleCase
from esb.expressions.values import Uint


def choose(texts: list[str | None], body: Any) -> Any:
    return ENVIRONMENT.compile_cases(texts).choose({"body": body})


def test_the_first_true_case_wins() -> None:
    texts = ["body.n > 10", "body.n > 5", "body.n > 1", None]
    assert choose(texts, {"n": 7}).index == 1
    assert choose(texts, {"n": 0}).index == 3
    assert choose(texts[:3], {"n": 0}).index is None


def test_all_true_cases_come_in_order() -> None:
    cases = ENVIRONMENT.compile_cases(["body.n > 1", "body.n > 5", "body.zip == 1", None])
    assert cases.matching({"body": {"n": 7}}).cases == (0, 1)
    assert cases.matching({"body": {"n": 0}}).cases == (3,)


def test_a_missing_field_makes_its_case_false_and_is_reported() -> None:
    choice = choose(["body.zip == '1'", "body.n > 10", "body.town.name == 'x'", None], {"n": 1})
    assert choice.index == 3
    assert [(index, error.place) for index, error in choice.missing] == [(0, "body.zip"), (2, "body.town")]


def test_a_missing_field_that_is_absorbed_is_not_reported() -> None:
    choice = choose(["body.zip == '1' || body.n == 1", None], {"n": 1})
    assert (choice.index, choice.missing) == (0, ())


@pytest.mark.parametrize(
    "text",
    ["body.a == {}", "body.a == body.b", "body.a in body.allowed", 'body.a.matches("^0*$")', "body.a == body.name"],
)
def test_a_test_of_an_absent_field_makes_no_condition_true(text: str) -> None:
    """Otherwise an `ok` such as `reply.accepted == reply.total` would take an error for a success."""
    choice = choose([text], {"name": "x", "allowed": ["x", ""]})
    assert choice.cases == ()
    assert [error.place for _, error in choice.missing] == ["body.a"]


@pytest.mark.parametrize("text", ["body.a == 1 || int(body.name) > 0", "body.lines.exists(l, int(l.qty) == 1)"])
def test_a_missing_field_does_not_hide_the_error_of_an_alternative(text: str) -> None:
    with pytest.raises(ExpressionError, match="not an integer"):
        choose([text, None], {"name": "x", "lines": [{}, {"qty": "x"}]})


def test_any_other_error_stops_and_names_its_case() -> None:
    for texts, index in ((["body.n == 2", "int(body.s) > 1", None], 1), (["body.n", None], 0)):
        with pytest.raises(ExpressionError) as caught:
            choose(texts, {"n": 1, "s": "x"})
        assert caught.value.case == index  # type: ignore[attr-defined]
        assert caught.value.text == texts[index]


def test_a_case_that_gives_no_boolean_is_an_error() -> None:
    with pytest.raises(ExpressionError, match="body.n is an integer, where true or false is wanted") as caught:
        choose(["body.n"], {"n": 1})
    assert caught.value.code == "M253"


RUNS = [
    'body.code == "A"',
    'body.code in ["B", "C"]',
    '"D" == body.code',
    'body.code == "A" || body.code == "E"',
    "body.code == 7 || body.code in [8, 9]",
]


def test_a_run_of_comparisons_with_literals_is_one_lookup() -> None:
    cases = ENVIRONMENT.compile_cases([*RUNS, "body.n > 1", *RUNS, None])
    plan = cases._plan
    assert [type(step) for step in plan] == [LiteralLookup, SingleCase, LiteralLookup, SingleCase]


@pytest.mark.parametrize(
    ("code", "first", "every"),
    [
        ("A", 0, [0, 3]),
        ("B", 1, [1]),
        ("D", 2, [2]),
        ("E", 3, [3]),
        (7, 4, [4]),
        (Decimal("7.0"), 4, [4]),
        (7.0, 4, [4]),
        (Uint(9), 4, [4]),
        ("7", 4, [4]),
        (True, None, []),
        (None, None, []),
        (["A"], 0, [0, 3]),
        ({"A": 1}, None, []),
        ("Z", None, []),
    ],
)
def test_a_lookup_finds_what_the_comparisons_would(code: Any, first: int | None, every: list[int]) -> None:
    cases = ENVIRONMENT.compile_cases(list(RUNS))
    assert cases.choose({"body": {"code": code}}).index == first
    assert list(cases.matching({"body": {"code": code}}).cases) == every


@given(
    st.lists(
        st.sampled_from([*RUNS, "body.code == 'B'", "body.code in [1, 'A']", "body.n == 1", "body.code == true", None])
    ),
    st.sampled_from(["A", "B", "C", "E", 1, 7, 8.0, Decimal(9), True, None, [], "x"]),
    st.booleans(),
)
@pytest.mark.slow
def test_a_case_list_chooses_what_its_expressions_say_one_by_one(
    texts: list[str | None], code: Any, there: bool
) -> None:
    scope = {"body": {"code": code, "n": 1} if there else {"n": 2}}
    true: list[int] = []
    missing: list[int] = []
    for index, text in enumerate(texts):
        try:
            is_true = not true if text is None else ENVIRONMENT.compile(text).as_condition().evaluate(scope) is True
            if is_true:
                true.append(index)
        except ExpressionError:
            missing.append(index)
    cases = ENVIRONMENT.compile_cases(texts)
    choice = cases.choose(scope)
    first = true[0] if true else None
    assert choice.index == first
    assert [index for index, _ in choice.missing] == [index for index in missing if first is None or index < first]
    assert list(cases.matching(scope).cases) == true


@pytest.mark.parametrize("body", [{}, {"code": None}, {"code": ""}, {"code": " "}, {"code": []}])
def test_where_the_field_of_a_run_has_no_value_every_case_of_it_is_false(body: Any) -> None:
    choice = choose([*RUNS, None], body)
    assert choice.index == 5
    assert [(index, error.place) for index, error in choice.missing] == [(n, "body.code") for n in range(5)]


def test_an_error_in_the_subject_of_a_run_names_its_first_case() -> None:
    cases = ENVIRONMENT.compile_cases(["false", *(f"int(body.s) == {n}" for n in range(5)), None])
    assert cases.choose({"body": {"s": "4"}}).index == 5
    with pytest.raises(ExpressionError, match="not an integer") as caught:
        cases.choose({"body": {"s": "x"}})
    assert caught.value.case == 1  # type: ignore[attr-defined]


@pytest.mark.slow
def test_a_thousand_comparisons_cost_as_many_calls_as_ten() -> None:
    """`benchmarks/expressions.py` compares the times."""
    scope = {"body": {"partner": "P0"}}
    calls: dict[int, int] = {}
    for count in (10, 1000):
        cases = Environment().compile_cases([f'body.partner == "P{number}"' for number in reversed(range(count))])
        assert cases.choose(scope).index == count - 1
        assert [type(step) for step in cases._plan] == [LiteralLookup]
        with cProfile.Profile() as profile:
            cases.choose(scope)
        calls[count] = sum(item.callcount for item in profile.getstats() if "expressions" in str(item.code))
    assert 0 < calls[1000] == calls[10]


def test_the_record_of_a_choice_shows_why_each_case_was_true_or_false() -> None:
    texts = ["body.n > 5 && body.paid", 'body.land == "DE"', "!body.paid || body.n == 2", None]
    cases = ENVIRONMENT.compile_cases(texts)
    choice = cases.choose({"body": {"n": 7, "paid": False, "land": "AT"}})
    reported = [[(leaf.text, leaf.true) for leaf in cases.decided(at, choice.leaves, held=at == 2)] for at in range(4)]
    assert choice.index == 2
    assert reported == [[("body.paid", False)], [('body.land == "DE"', False)], [("body.paid", False)], []]


def test_a_choice_among_simple_cases_has_nothing_to_keep() -> None:
    cases = ENVIRONMENT.compile_cases(["body.n > 5", *RUNS, "body.code == 'X' || body.code == 'Y'"])
    assert cases.choose({"body": {"n": 1, "code": "Y"}}).leaves == 0
