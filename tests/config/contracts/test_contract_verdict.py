"""The quick verdict of a field list is that of its findings, for every value and every format."""

from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from support.contract_messages import message

from esb.config.contracts.fast_check import compile_simple_pattern
from esb.config.contracts.field_checker import FieldChecker
from esb.config.contracts.field_list import RULE_VARIABLES
from esb.config.contracts.field_list_parser import read_field_list
from esb.expressions import Environment
from esb.expressions.library.text_functions import compile_pattern

TABLES = [
    """
[field]
a = { type = "text", required = true, length = "2..4", pattern = '[A-Z]\\d{1,3}' }
b = { type = "int", range = "1..100" }
c = { type = "decimal", range = "0.5..2.5", severity = "warn" }
"d.e" = { type = "text", enum = ["x", "1"], required = true }
"d.f" = { type = "decimal" }
g = { type = "list", length = "1..2" }
h = { lookup = "codes" }
i = { pattern = '(x|\\d+)+' }
[codes]
codes = ["1", "A1"]
""",
    """
others = false
[field]
a = { type = "boolean" }
b = { type = "date", range = "2026-01-01.." }
c = { type = "list", required = true }
"c.a" = { type = "int", required = true }
d = { type = "map", required = true }
"d.e" = { enum = [1, "x"], length = 1 }
""",
]
TEXTS = ["", "A1", "A12345", "x", "1", "007", "1.5", "-3", "3.0", "\u0663", "A1\n", "true", "2026-03-01", "9" * 20]
LEAVES = st.sampled_from([*TEXTS, None, True, 0, 1, 5, 101, -1, 1.5, Decimal("2.5"), Decimal("0.4"), 10**20])
TREES = st.recursive(
    LEAVES,
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.sampled_from("abcdefghi"), inner, max_size=9),
    max_leaves=12,
)


@pytest.mark.parametrize("table", TABLES)
@pytest.mark.slow
def test_the_quick_verdict_is_that_of_the_findings(table: str, tmp_path: Path) -> None:
    (tmp_path / "a@1.toml").write_text(table)
    environment = Environment(variables=RULE_VARIABLES)
    fields = read_field_list(tmp_path / "a@1.toml", environment)
    quick, slow = FieldChecker(fields, environment), FieldChecker(fields, environment)
    slow._readings = {
        (typed, "", False): (slow._reading(typed, "", False)[0], lambda value: False) for typed in (True, False)
    }
    bodies = st.dictionaries(st.sampled_from("abcdefghi"), TREES, max_size=9) | TREES

    @settings(max_examples=150, deadline=None)
    @given(bodies, st.sampled_from(["json", "csv", "xml", ""]))
    def same(body: Any, format: str) -> None:
        found = slow.check(message(body, format=format), False)
        assert quick.check(message(body, format=format), False) == found
        assert quick._reading(format in ("json", ""), "", False)[1](body) is (found == [])

    same()


@pytest.mark.slow
@given(
    st.lists(
        st.sampled_from(["[A-C]", "[0-9 -]", r"\d", "A", "-", "7", "+", "*", "?", "{2}", "{1,2}", "{1,}"]), max_size=6
    ),
    st.text("AB7 -\n\u0663", max_size=6),
)
@settings(max_examples=150, deadline=None)
def test_a_plain_pattern_matches_what_it_matches_in_re2(parts: list[str], text: str) -> None:
    written = "".join(parts)
    quick = compile_simple_pattern(written)
    if quick is not None:
        assert (quick(text) is not None) == (compile_pattern(f"^(?:{written})$").search(text) is not None)


@pytest.mark.parametrize("text", ["(a+)+", "a*a*", "a|b", "[^a]", r"\s", ".", "[a--]", ""])
def test_slow_or_ambiguous_patterns_stay_with_re2(text: str) -> None:
    assert compile_simple_pattern(text) is None
