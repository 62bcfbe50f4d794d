"""Keys in `translate`, `groupBy`, lookups and decision tables: the corner cases."""

import json
from datetime import UTC, date, datetime
from decimal import Decimal
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

import pytest
from support.small_configs import find_problems

from esb.config.tables.condition_parser import parse_condition
from esb.config.tables.csv_cells import cell_number
from esb.config.tables.decision import Decision, DecisionRule
from esb.config.tables.lookup import Lookup, index_spellings
from esb.config.tables.rule_finder import RuleFinder
from esb.errors import MessageError
from esb.expressions import Environment
from esb.message.values.typed_values import DeclaredText
from esb.message.values.value_rules import key_of
from esb.plugin.registry import load_plugins
from esb.testing.harness import open_harness, write_config


def first_cell(cells: list[str], value: Any, mark: str = "") -> str | None:
    rules = tuple(
        DecisionRule((parse_condition(cell, cell_number),), {"cell": cell}, line) for line, cell in enumerate(cells)
    )
    finder = RuleFinder(Decision("d", {"x": "x"}, "first", rules), ZoneInfo("Europe/Berlin"))
    try:
        return next((str(rule.gives["cell"]) for rule in finder.matching_rules([value], mark)), None)
    except MessageError as error:
        return error.code


@pytest.mark.parametrize(
    ("cells", "value", "result"),
    [
        (["DE", "! DE"], " DE ", "DE"),
        (["<= 2026-12-31", "*"], "", "*"),
        (["<= 2026-12-31", "*"], " ", "*"),
        (["<= 2026-12-31", "*"], None, "*"),
        (["< 5", "1-9", "! DE"], "", "! DE"),
        (["DE | (empty)", "*"], None, "DE | (empty)"),
        (["! (empty)", "*"], " ", "*"),
        ([">= 1000", "*"], " 2000.0", ">= 1000"),
        ([">= 1000", "*"], "many", "M353"),
        (["<= 0.1", "*"], 0.1, "<= 0.1"),
        (["100-500", "*"], "100-500", "100-500"),
        (["100", "*"], "100.0", "100"),
        (["100", "*"], "100", "100"),
        (["007", "*"], 7, "*"),
        (["007 | 7", "*"], Decimal("7.0"), "007 | 7"),
        (["7", "*"], "007", "*"),
        (["1.1", "1.10"], "1.10", "1.10"),
        (["1.1", "1.10"], Decimal("1.10"), "1.10"),
        (["TRUE", "*"], True, "TRUE"),
        (["TRUE", "*"], "true", "TRUE"),
        (["<= 2026-12-31", "*"], date(2026, 12, 31), "<= 2026-12-31"),
        (["<= 2026-12-31", "*"], "2026-12-31T10:00:00Z", "<= 2026-12-31"),
        (["2027-01-01", "*"], "2026-12-31T23:30:00Z", "2027-01-01"),
        (["<= 2026-12-31", "*"], datetime(2026, 12, 31, 23, 30, tzinfo=UTC), "*"),
    ],
)
def test_a_decision_table_reads_a_value_whatever_its_spelling(cells: list[str], value: Any, result: str) -> None:
    assert first_cell(cells, value) == result


@pytest.mark.parametrize(
    ("cell", "value", "result"),
    [
        (">= 2026-06-01", "20260115", "*"),
        (">= 2026-06-01", 20260715, ">= 2026-06-01"),
        (">= 2026-06-01", "15-JAN-2026", "M353"),
        (">= 20260601", "2026-01-15", "*"),
        (">= 9:30", "10:15", ">= 9:30"),
        (">= 2026-06-01T10:00:00Z", "2026-06-01T11:00:00+02:00", "*"),
        ("2026-01-15", "20260115", "2026-01-15"),
        ("TRUE", "1", "TRUE"),
        ("TRUE", 1, "TRUE"),
        ("TRUE", "X", "M353"),
        ("TRUE | X", "X", "TRUE | X"),
        ("1", True, "1"),
        ("! 0", "0,00", "*"),
        ("100", "000100.00", "100"),
        ("1000", "1,000", "M353"),
        ("0", "n/a", "*"),
        ("1.1", DeclaredText("1.10"), "*"),
        ("1.10", DeclaredText(" 1.10"), "1.10"),
        (">= 1", DeclaredText("1.10"), ">= 1"),
    ],
)
def test_a_cell_is_compared_as_an_expression_compares(cell: str, value: Any, result: str) -> None:
    assert first_cell([cell, "*"], value) == result


def test_a_decision_table_reads_numbers_by_the_decimal_mark_of_the_message() -> None:
    cells = ["1.5", ">= 1000", "*"]
    assert [first_cell(cells, text, ",") for text in ("1,50", "1.000")] == ["1.5", ">= 1000"]
    assert first_cell(cells, "1.000", "?") == "M353"


def find_in_lookup(codes: list[str], value: Any) -> Any:
    rows = {(code,): code for code in codes}
    return Lookup("l", ("code",), rows, spellings=index_spellings(rows, "")).find(value, "other")


def find_by_translate(codes: list[str], value: Any) -> Any:
    scope = {"body": value, "var": {code: code for code in codes}}
    return Environment().compile('translate(body, var, "other")').evaluate(scope)


@pytest.mark.parametrize("find", [find_in_lookup, find_by_translate])
@pytest.mark.parametrize(
    ("codes", "value", "result"),
    [
        (["100"], 100, "100"),
        (["100"], Decimal("100.0"), "100"),
        (["DE"], " DE ", "DE"),
        (["1.5"], "1.50", "1.5"),
        (["1.50"], "1.5", "1.50"),
        (["007"], 7, "other"),
        (["1.1", "1.10"], "1.10", "1.10"),
        (["1.10", "1.1"], " 1.1", "1.1"),
        (["1.1", "1.10"], Decimal("1.10"), "1.10"),
        (["2026-12-31"], date(2026, 12, 31), "2026-12-31"),
    ],
)
def test_a_code_is_found_by_its_text_and_then_by_its_value(
    find: Any, codes: list[str], value: Any, result: str
) -> None:
    assert find(codes, value) == result


@pytest.mark.parametrize("find", [find_in_lookup, find_by_translate])
def test_a_declared_text_finds_only_its_own_letters(find: Any) -> None:
    found = [find(["1.1", "2.50"], DeclaredText(text)) for text in ("1.10", " 1.1", "2.5", " 2.50")]
    assert found == ["other", "1.1", "other", "2.50"]


CODE_CASES = "key,to\n1.1,out\n1.10,out\n1.100,out\n"
ON_TEXT = ("on = 'body.code'", "on = 'string(body[\"code\"])'")


async def test_a_key_column_that_is_declared_as_a_text_has_no_other_spellings() -> None:
    config = (
        TABLES.replace(*ON_TEXT)
        .replace('decimal = ","', 'types = { size = "text" }\nvalue = "name"')
        .replace("body.code)", 'string(body.code), "none")')
    )
    async with open_harness(
        config, files=FILES | {"lookups/sizes.csv": "size,name\n1.1,small\n", "lookups/cases.csv": CODE_CASES}
    ) as bus:
        for code in ("1.10", "1.1"):
            await bus.send("r", f'{{"code": "{code}"}}')
            await bus.settled()
        assert [json.loads(body)["size"] for body in bus.targets["out"].bodies] == ["none", "small"]


async def test_a_column_of_conditions_that_is_declared_as_a_text_has_no_other_spellings(tmp_path: Path) -> None:
    config = (
        TABLES.replace(*ON_TEXT).replace("when =", 'types = { code = "text" }\nwhen =').replace("body.code)", '"", "")')
    )
    files = FILES | {"lookups/rules.csv": "code,result\n1.1,a\n1.10,b\n,c\n", "lookups/cases.csv": CODE_CASES}
    problems = find_problems(write_config(tmp_path, config, files), load_plugins())
    assert not [item for item in problems if item.code == "W460" and "rules.csv" in item.place]
    async with open_harness(config, files=files) as bus:
        await bus.send("r", '{"code": "1.100"}')
        await bus.settled()
        assert json.loads(bus.targets["out"].bodies[0])["rule"] == {"result": "c"}


@pytest.mark.parametrize("find", [find_in_lookup, find_by_translate])
def test_a_value_that_two_codes_have_is_refused(find: Any) -> None:
    with pytest.raises(MessageError, match="can be the"):
        find(["1.1", "1.10"], "1.100")


@pytest.mark.parametrize(
    ("text", "result"),
    [
        ("body.groupBy(x, x.k).transformList(key, items, [key, size(items)])", [[100, 2], ["", 1], [True, 1], [2, 1]]),
        ('[100, "100", 100.0, " 1e2"].map(key, size(body.groupBy(x, x.k)[key]))', [2] * 4),
        ('[2.0 in body.groupBy(x, x.k), "0100" in body.groupBy(x, x.k)]', [True, False]),
        ('size(body.groupBy(x, [x.k, x.land])[["100", "DE"]])', 2),
        ("body.groupBy(x, [x.k, x.land]).transformList(key, items, key[1])", ["DE", "AT", "", ""]),
    ],
)
def test_groups_are_made_and_found_by_any_spelling(text: str, result: Any) -> None:
    items = [{"k": 100, "land": "DE"}, {"k": "100.0", "land": " DE"}, {"land": "AT"}, {"k": True}, {"k": 2}]
    assert Environment().compile(text).evaluate({"body": items}) == result


def test_the_key_of_a_deep_list_grows_with_its_size() -> None:
    nested: Any = "a"
    for _ in range(40):
        nested = [nested, "b"]
    assert len(key_of(nested)) < 500


TABLES = """esb = 2
[defaults]
owner = "tests@example.org"
unmatched = "park"
[target.out]
memory = "out"
[lookup.sizes]
csv = "sizes.csv"
key = "size"
decimal = ","
[decision.rules]
csv = "rules.csv"
when = { code = 'body.code' }
[route.r]
from = { memory = "r" }
do = [{ read = "json" }, { decide = "rules", into = "body.rule" }, { set = { "body.size" = 'lookup("sizes", body.code)' } }]
cases = { table = "cases.csv", on = 'body.code', otherwise = "park" }
"""
FILES = {
    "lookups/sizes.csv": "size;name\n1,10;small\n",
    "lookups/rules.csv": "code,result\n1.1,a\n1.10,b\n",
    "lookups/cases.csv": "key,to\n1.1,out\n1.10,out\n007,out\n7,out\n",
}


def test_rows_that_differ_only_in_the_spelling_of_a_number_are_named(tmp_path: Path) -> None:
    problems = find_problems(write_config(tmp_path, TABLES, FILES), load_plugins())
    assert sorted(item.place for item in problems if item.code == "W460") == [
        "lookups/cases.csv:3",
        "lookups/rules.csv:3",
    ]


async def test_the_cells_of_a_lookup_are_read_by_its_decimal_mark() -> None:
    async with open_harness(TABLES, files=FILES) as bus:
        await bus.send("r", '{"code": 1.1}')
        await bus.settled()
        assert json.loads(bus.targets["out"].bodies[0])["size"]["name"] == "small"
