"""The search for unreachable cases may miss one, but never reports a reachable one."""

from itertools import product

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from esb.errors import ExpressionError
from esb.expressions import Environment
from esb.expressions.case_list import Cases
from esb.expressions.checks.unreachable_cases import EarlierCases, is_never_true

ENVIRONMENT = Environment()
NOTHING = sentinel("NOTHING")
VALUES = (NOTHING, 9, 10, 11, 10.5, "a", "b", True)
SCOPES = [
    {"body": {key: value for key, value in (("x", x), ("y", y)) if value is not NOTHING}}
    for x, y in product(VALUES, VALUES)
]
COMPARISONS = [
    f"body.x {order} {value}"
    for order, values in (
        ("==", ('"a"', '"b"', 9, 10, "10.0", 11)),
        ("!=", ('"a"', 9, 10, 11)),
        (">", (9, 10, "10.4", 11)),
        (">=", (9, 10, 11)),
        ("<", (9, 10, 11)),
        ("<=", (9, 10, "10.5", 11)),
        ("in", ('["a"]', '["a", "b"]', "[9, 10]", '[10, "b", 11]')),
    )
    for value in values
]
LEAVES = st.sampled_from([*COMPARISONS, "10 < body.x", "10 >= body.x", 'body.y == "a"', "body.y > 10", "has(body.y)"])
CONDITIONS = st.recursive(
    LEAVES,
    lambda inner: st.builds(
        lambda parts, word: "(" + f" {word} ".join(parts) + ")",
        st.lists(inner, min_size=2, max_size=3),
        st.sampled_from(["&&", "||"]),
    ),
    max_leaves=4,
)


def taken(*texts: str) -> tuple[int, ...]:
    """The earlier conditions that take all of the last one's."""
    *before, last = (ENVIRONMENT.compile(text).tree for text in texts)
    earlier = EarlierCases()
    for condition in before:
        earlier.add(condition)
    return earlier.covering(last)


@pytest.mark.parametrize(
    ("texts", "earlier"),
    [
        (("body.x >= 10", "body.x >= 100"), (0,)),
        (("body.x >= 10", "body.x > 10.5"), (0,)),
        (("10 <= body.x", "body.x == 12"), (0,)),
        (("body.x >= 100", "body.x >= 10"), ()),
        (("body.x > 10", "body.x >= 10"), ()),
        (('body.x in ["a", "b"]', 'body.x == "b"'), (0,)),
        (('body.x == "a"', 'body.x == "b"', 'body.x in ["b", "a"]'), (0, 1)),
        (('body.x == "a"', 'body.x in ["b", "a"]'), ()),
        (("body.x == 1", 'body.y == "a" && body.x == 1'), (0,)),
        (("body.x == 1 && has(body.z)", 'has(body.z) && body.y == "a" && body.x == 1'), (0,)),
        (("body.x == 1 || has(body.z)", "has(body.z)"), (0,)),
        (('body.x != "a"', 'body.x == "b"'), (0,)),
        (("size(body.x) > 3", "size(body.x) > 5"), (0,)),
        (("body.x > 3", "body.y > 5"), ()),
    ],
)
def test_a_condition_that_earlier_ones_cover_is_found(texts: tuple[str, ...], earlier: tuple[int, ...]) -> None:
    assert taken(*texts) == earlier


@pytest.mark.parametrize(
    ("text", "never"),
    [
        ("body.x >= 1000 && body.x < 500", True),
        ("500 > body.x && has(body.y) && body.x >= 1000", True),
        ('body.x == "a" && body.x == "b"', True),
        ('body.x in ["a", "b"] && (body.x == "c" || body.x == "d")', True),
        ('body.x == "a" && body.x != "a"', True),
        ("body.x == 5 && body.x > 10", True),
        ("body.x > 10 && body.x <= 10", True),
        ("(body.x > 10 && body.x < 5) || (body.x == 1 && body.x == 2)", True),
        ("body.x >= 10 && body.x <= 10", False),
        ("body.x >= 1000 || body.x < 500", False),
        ("body.x > 5 && body.y < 5", False),
        ('body.x == "a" && body.x > "0"', False),
        ("(body.x > 10 && body.x < 5) || body.y == 1", False),
        ("body.x == 1 && body.x != true", False),
    ],
)
def test_a_condition_whose_parts_exclude_each_other_is_found(text: str, never: bool) -> None:
    assert is_never_true(ENVIRONMENT.compile(text).tree) == never


@settings(deadline=None, suppress_health_check=[HealthCheck.too_slow])  # the machine may be busy
@given(CONDITIONS)
@pytest.mark.slow
def test_no_message_makes_a_condition_true_that_is_reported_as_never_true(text: str) -> None:
    program = ENVIRONMENT.compile(text)
    if not is_never_true(program.tree):
        return
    for scope in SCOPES:
        try:
            assert program.evaluate(scope) is not True, scope
        except ExpressionError:
            continue


@settings(deadline=None, suppress_health_check=[HealthCheck.too_slow])  # the machine may be busy
@given(st.lists(CONDITIONS, min_size=2, max_size=4))
@pytest.mark.slow
def test_no_message_reaches_a_case_that_is_reported_as_shadowed(texts: list[str]) -> None:
    if not taken(*texts):
        return
    cases = Cases([ENVIRONMENT.compile(text) for text in texts])
    for scope in SCOPES:
        try:
            chosen = cases.choose(scope).index
        except ExpressionError:
            continue
        assert chosen != len(texts) - 1, scope
