"""The conditions of a routing table share the tree of their subject."""

import re

import pytest

from esb.expressions.environment import Environment


def without_rules(tree):
    """The parts that rows share have the rules of the first row."""
    return re.sub(r"ValueRules\(.*?'\)", "RULES", repr(tree))


@pytest.mark.parametrize(
    "subject", ["body.a", 'header["x"]', "string(body.a)", "body.a) || (body.b", '"a"', "body.a) // ("]
)
def test_a_later_row_compiles_as_it_would_alone(subject):
    shared = Environment()
    for key in ["a", "", "Köln 7", "12", "true", "2026-12-25", r"a\"b", r"\n", 'a" + "b']:
        text = f'({subject}) == "{key}"'
        assert without_rules(shared.compile(text).tree) == without_rules(Environment().compile(text).tree)
