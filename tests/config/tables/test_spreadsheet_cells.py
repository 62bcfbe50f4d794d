"""Cells as spreadsheets and their users write them mean the same in messages, lookups and decision tables."""

import re
from collections.abc import Sequence
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from support.open_codecs import csv_codec

from esb.config.loader import load
from esb.config.tables.condition_parser import parse_condition
from esb.config.tables.csv_cells import cell_number
from esb.config.tables.decision import Condition
from esb.errors import MessageError
from esb.plugin.registry import load_plugins

REGISTRY = load_plugins()
CONFIGURATION = """esb = 2
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
[lookup.parts]
csv = "parts.csv"
key = "sku"
[route.orders]
from = { memory = "in" }
do = [{ read = "json" }, { set = { "body.part" = 'lookup("parts", body.sku)' } }, { write = "json" }]
to = ["erp"]
"""


@pytest.mark.parametrize("cell", ['="0042"', '"=""0042"""', "0042"])
def test_a_text_that_is_written_as_a_formula_is_that_text(cell: str) -> None:
    body = f"sku,name\n{cell},Bolt\n".encode()
    assert csv_codec().decode(body).tree == {"rows": [{"sku": "0042", "name": "Bolt"}]}
    [part] = csv_codec().parts([body], "rows")
    assert csv_codec().decode_part(part.raw).tree == {"sku": "0042", "name": "Bolt"}


def test_a_text_formula_can_hold_quotes_and_the_header_can_have_them() -> None:
    assert csv_codec().decode(b'="sku",n\n="5"" pipe",="7"\n').tree == {"rows": [{"sku": '5" pipe', "n": "7"}]}


def test_other_formulas_and_formula_keep_leave_the_cell() -> None:
    assert csv_codec().decode(b"a,b\n=1+1,=A1\n").tree == {"rows": [{"a": "=1+1", "b": "=A1"}]}
    assert csv_codec(formula="keep").decode(b'a,b\n="01",2\n').tree == {"rows": [{"a": '="01"', "b": "2"}]}


def test_a_lookup_finds_a_key_that_is_written_as_a_formula(tmp_path: Path) -> None:
    (tmp_path / "lookups").mkdir()
    (tmp_path / "lookups" / "parts.csv").write_text('sku,name\n="0042",Bolt\n')
    (tmp_path / "routes.toml").write_text(CONFIGURATION)
    assert load(tmp_path / "routes.toml", REGISTRY).lookups["parts"].find("0042")["name"] == "Bolt"


def condition(cell: str) -> Condition:
    return parse_condition(cell, cell_number)


@pytest.mark.parametrize(
    ("cell", "true", "false"),
    [
        ("≥ 100", [100, 101], [99]),
        ("≤ 100", [100], [101]),
        ("100-500", [100, 500, Decimal("250.5"), "100-500"], [99, 501, "200-300"]),
        ("100 \u2013 500", [300], [501]),
        ("100..500", [100, 500], [501]),
        ("2026-01-01..2026-01-31", ["2026-01-15"], ["2026-02-01"]),
        ("2026-01", ["2026-01"], [2026, 1, 12]),
        ("DE, AT", ["DE", "AT", "DE, AT"], ["CH", None]),
        ("! DE, AT", ["CH"], ["DE", "AT"]),
        ("DE/AT", ["DE", "AT", "DE/AT"], ["CH"]),
        ("N/A", ["N/A"], ["N", "A"]),
        ("10, 20", [10, 20], [1020, 0]),
        ("*", ["DE", 5, None], []),
        ("TRUE", [True, "true", "TRUE"], [False, None]),
        ("FALSCH", [False], [True]),
    ],
)
def test_a_cell_of_a_decision_table_means_what_its_author_means(
    cell: str, true: Sequence[Any], false: Sequence[Any]
) -> None:
    test = condition(cell)
    assert [value for value in true if not test.holds(value, "x")] == []
    assert [value for value in false if test.holds(value, "x")] == []


@pytest.mark.parametrize(
    ("cell", "hint"),
    [(">= 01.01.2026", "2026-12-31"), ("< 12/31/2026", "2026-12-31"), ("1,500", "1000.50"), ("≠ DE", "! DE")],
)
def test_a_cell_that_cannot_be_compared_is_refused_with_what_to_write(cell: str, hint: str) -> None:
    with pytest.raises(ValueError, match=re.escape(hint)):
        condition(cell)


@pytest.mark.parametrize(("cell", "value"), [("100-500", "300"), (">= 2026-01-01", "02.01.2027")])
def test_a_value_in_another_form_than_the_cell_is_an_error(cell: str, value: str) -> None:
    with pytest.raises(MessageError) as caught:
        condition(cell).holds(value, "x")
    assert caught.value.code == "M353"
