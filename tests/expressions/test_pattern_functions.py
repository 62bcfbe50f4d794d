"""Replacing and extracting by a pattern."""

from typing import Any

import pytest
from support.expression_scope import error, finding, value

from esb.errors import BudgetExceeded
from esb.expressions import Environment


@pytest.mark.parametrize(
    ("text", "result"),
    [
        ("regex.replace('(030) 12-34', '[^0-9]', '')", "0301234"),
        (r"regex.replace('Müller, Zoë', '(.*), (.*)', r'\2 \1\\')", "Zoë Müller\\"),
        ("regex.replace('banana', 'a', 'x', 2)", "bxnxna"),
        ("regex.replace('banana', 'a', 'x', 0)", "banana"),
        ("regex.replace('baaac', 'a*', '-')", "-b-c-"),
        ("regex.replace('ab', '$', '$1')", "ab$1"),
        (r"regex.replace('b', '(a)?b', r'[\1]')", "[]"),
        ("regex.extract('No 47, No 11', 'No ([0-9]+)').value()", "47"),
        ("regex.extract('none', '[0-9]+').orValue('?')", "?"),
        ("regex.extractAll('No 47, No 11', '[0-9]+')", ["47", "11"]),
        ("regex.extractAll('Büro 47, Tür 11', '[0-9]+')", ["47", "11"]),
        ("regex.extractAll('b ab', '(a)?b')", ["a"]),
        ("regex.replace('aü', '', '-')", "-a-ü-"),
        ("'Zoë'.matches('^.{3}$')", True),
        ("regex.replace({'@a': 'b', '#text': 'a b'}['#text'], ' ', '')", "ab"),
    ],
)
def test_a_pattern_replaces_and_extracts_as_in_cel(text: str, result: Any) -> None:
    assert value(text) == result


@pytest.mark.parametrize(
    "text",
    [
        "regex.replace(body, '(', '')",
        r"regex.replace(body, 'a', r'\1')",
        r"regex.replace(body, 'a', r'\n')",
        "regex.extract(body, '(a)(b)')",
    ],
)
def test_the_check_finds_an_invalid_pattern_or_replacement(text: str) -> None:
    assert finding(text).code == "E227"


def test_a_pattern_does_not_backtrack() -> None:
    assert value("regex.replace(body, '(a+)+$', '')", body="a" * 5000 + "b").endswith("ab")


def test_matches_cost_steps_and_the_result_has_a_limit() -> None:
    with pytest.raises(BudgetExceeded):
        Environment(budget=100).compile("regex.extractAll(body, 'a')").evaluate({"body": "a" * 200})
    assert isinstance(error("regex.replace(body, 'a', body)", body="a" * 1_000_000), BudgetExceeded)
