"""Decision tables: the conditions in cells, the row that fits, and the warnings of the check."""

import re
from collections.abc import Sequence
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from support.small_configs import find_problems

from esb.config.loader import load
from esb.config.tables.condition_parser import parse_condition
from esb.config.tables.rule_finder import RuleFinder
from esb.errors import MessageError
from esb.plugin.registry import load_plugins

REGISTRY = load_plugins()
CONFIG = """esb = 2
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
[decision.terms]
csv = "terms.csv"
when = { country = 'body.country', total = 'body.total' }
types = { discount = "decimal" }
[route.orders]
from = { memory = "in" }
do = [{ read = "json" }, { decide = "terms", into = "body.terms" }, { write = "json" }]
to = ["erp"]
"""


def written(folder: Path, rows: str) -> Path:
    (folder / "lookups").mkdir()
    (folder / "lookups" / "terms.csv").write_text(f"country,total,discount\n{rows}")
    (folder / "routes.toml").write_text(CONFIG)
    return folder / "routes.toml"


def found(folder: Path, rows: str) -> RuleFinder:
    return RuleFinder(load(written(folder, rows), REGISTRY).decisions["terms"])


def number(text: str) -> Decimal | None:
    return Decimal(text) if re.fullmatch(r"[\d.]+", text) else None


@pytest.mark.parametrize(
    ("cell", "true", "false"),
    [
        ("", ["DE", 5, None], []),
        ("DE", ["DE"], ["de", "AT", None]),
        ("DE | AT", ["DE", "AT"], ["CH"]),
        ("! DE | AT", ["CH", None], ["DE", "AT"]),
        ("07", ["07", 7], ["7", 8]),
        ("true", [True, "true"], [False, 1]),
        (">= 100", [100, Decimal("100.01")], [Decimal("99.99")]),
        ("> 100 <= 500", [101, 500], [100, 501]),
        (">= 2027-01-01", ["2027-01-01", "2028-02-29"], ["2026-12-31"]),
    ],
)
def test_a_cell_is_a_condition(cell: str, true: Sequence[Any], false: Sequence[Any]) -> None:
    test = parse_condition(cell, number)
    assert [value for value in true if not test.holds(value, "x")] == []
    assert [value for value in false if test.holds(value, "x")] == []


@pytest.mark.parametrize("value", ["100", None, True, "2027-01-01"])
def test_a_number_is_compared_with_numbers_only(value: Any) -> None:
    with pytest.raises(MessageError) as error:
        parse_condition(">= 100", number).holds(value, "total")
    assert error.value.code == "M353"


@pytest.mark.parametrize(
    "cell", ["DE |", "> ", ">= 100 >= 200", "> 5 < 3", ">= 5 < x", ">= 5 or 3", "=> 5", "= 5", "!= 5"]
)
def test_a_cell_that_is_no_condition_is_reported_at_its_place(cell: str, tmp_path: Path) -> None:
    (problem,) = find_problems(written(tmp_path, f"DE,,5\n,{cell},3\n"), REGISTRY)
    assert (problem.code, problem.line, problem.column) == ("E354", 3, 2)


def test_a_file_with_another_delimiter_gets_a_hint_which_one(tmp_path: Path) -> None:
    file = written(tmp_path, "DE,,5\n")
    file.write_text(CONFIG.replace('csv = "terms.csv"', 'csv = "terms.csv"\ndelimiter = ","'))
    sheet = tmp_path / "lookups" / "terms.csv"
    sheet.write_text(sheet.read_text().replace(",", ";"))
    hints = {problem.hint for problem in find_problems(file, REGISTRY) if problem.code == "E353"}
    assert hints == {'its cells are separated by ";": write delimiter = ";"'}


def test_the_first_row_that_fits_comes_first(tmp_path: Path) -> None:
    terms = found(tmp_path, "DE,>= 100,5\nDE,,3\n,,0\n")
    rows = [rule.gives for rule in terms.matching_rules(["DE", 100])]
    assert rows == [{"discount": Decimal(5)}, {"discount": Decimal(3)}, {"discount": Decimal(0)}]
    assert [rule.line for rule in terms.matching_rules(["AT", 100])] == [4]


def test_rows_that_name_a_value_and_those_that_do_not_keep_their_order(tmp_path: Path) -> None:
    terms = found(tmp_path, "DE | AT,> 5,1\n! DE,,2\n,< 9,3\nDE,,4\nCH,,5\n")
    lines = {name: [rule.line - 1 for rule in terms.matching_rules([name, 7])] for name in ("DE", "AT", "CH", "FR")}
    assert lines == {"DE": [1, 3, 4], "AT": [1, 2, 3], "CH": [2, 3, 5], "FR": [2, 3]}


@pytest.mark.parametrize(
    ("rows", "warned"),
    [
        ("DE | AT,,5\nDE,>= 100,3\n,,0\n", [("W350", 3, 1)]),
        (",>= 100,5\n,> 200 < 300,3\n,,0\n", [("W350", 3, 1)]),
        ("DE,,5\nDE | AT,,3\n,,0\n", []),
        ("! DE,,5\nAT,,3\n,,0\n", []),
        (",< 100,5\n,> 100,3\n", [("W351", 3, 2)]),
        (",< 100,5\n,>= 100 < 200,3\n,>= 300,1\n", [("W351", 4, 2)]),
        (",< 100,5\n,>= 50 < 300,3\n,>= 300,1\n", []),
        (",< 100,5\n,> 100,3\n,,0\n", []),
        ("DE,< 100,5\nAT,> 100,3\n", []),
    ],
)
def test_unreachable_rows_and_values_without_a_row_are_warnings(
    rows: str, warned: list[tuple[str, int, int]], tmp_path: Path
) -> None:
    problems = find_problems(written(tmp_path, rows), REGISTRY)
    assert [(item.code, item.line, item.column) for item in problems] == warned
    assert {item.severity for item in problems} <= {"warning"}
