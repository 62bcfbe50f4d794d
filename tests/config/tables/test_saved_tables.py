"""A table of the configuration is read however a spreadsheet has saved it, and its usual faults are named."""

from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from support.small_configs import find_problems
from support.workbooks import workbook

from esb.config.loader import load
from esb.plugin.registry import load_plugins

REGISTRY = load_plugins()
HEAD = 'esb = 2\n[defaults]\nowner = "t@example.org"\nunmatched = "park"\n[target.erp]\nmemory = "erp"\n'
ENRICH = '{ enrich = "plants", with = "{body.code}", into = "body.plant" }'
DECIDE = '{ decide = "terms", into = "body.terms" }'
PLANTS = "code,city,zip\n7,Köln,01067\n"


def written(folder: Path, content: str | bytes, options: str = "", steps: str = ENRICH, more: str = "") -> Path:
    """A configuration with the lookup `plants`, or with the decision table `terms` if a step names it."""
    data = content.encode() if isinstance(content, str) else content
    name = "t.xlsx" if data.startswith(b"PK") else "t.csv"
    (folder / "lookups").mkdir(exist_ok=True)
    (folder / "lookups" / name).write_bytes(data)
    table = "[decision.terms]\nwhen = { total = 'body.total' }" if "terms" in steps else '[lookup.plants]\nkey = "code"'
    route = f'from = {{ memory = "in" }}\ndo = [{{ read = "json" }}, {steps}, {{ write = "json" }}]\nto = ["erp"]'
    (folder / "routes.toml").write_text(f'{HEAD}{table}\ncsv = "{name}"\n{options}\n[route.r]\n{route}\n{more}')
    return folder / "routes.toml"


def problems(folder: Path, *given: Any, **more: str) -> list[str]:
    found = find_problems(written(folder, *given, **more), REGISTRY)
    return [f"{Path(item.file or '').name}:{item.line} {item.code} {item.message}; {item.hint}" for item in found]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("content", "options"),
    [
        (PLANTS.replace(",", ";"), ""),
        ("sep=;\n" + PLANTS.replace(",", ";"), ""),
        (PLANTS.replace(",", "|"), ""),
        (PLANTS.replace(",", "\t").encode("utf-16"), ""),
        (PLANTS.replace(",", ";").encode("cp1252"), 'encoding = "windows-1252"'),
        (PLANTS.encode("utf-8-sig"), 'encoding = "windows-1252"'),
        (workbook([["code", "city", "zip"], [7, "Köln", (1067, "00000")]]), ""),
        (
            workbook(
                {"Cover": [["Plants"]], "Data": [["2026"], [None, "code", "city", "zip"], [0, 7, "Köln", "01067"]]}
            ),
            'sheet = "Data"\nrange = "B2"',
        ),
    ],
    ids=["semicolons", "sep", "bars", "utf-16", "windows", "mark", "workbook", "sheet and range"],
)
def test_a_lookup_has_the_same_rows_however_it_was_saved(tmp_path: Path, content: str | bytes, options: str) -> None:
    assert problems(tmp_path, content, options) == []
    plants = load(tmp_path / "routes.toml", REGISTRY).lookups["plants"]
    assert plants.find(7) == {"code": "7", "city": "Köln", "zip": "01067"}


@pytest.mark.parametrize(("text", "name"), [("code;a, b, c\n7;x\n", "a, b, c"), ("code,a;b;c\n7,x\n", "a;b;c")])
def test_the_delimiter_is_the_one_that_gives_the_key_its_column(tmp_path: Path, text: str, name: str) -> None:
    assert load(written(tmp_path, text), REGISTRY).lookups["plants"].find(7) == {"code": "7", name: "x"}


def test_the_error_for_a_file_from_windows_has_the_option_to_copy(tmp_path: Path) -> None:
    (problem,) = problems(tmp_path, PLANTS.encode("cp1252"))
    assert "line 2 is not utf-8 (byte 0xF6)" in problem
    assert 'If this byte means "ö", write encoding = "windows-1252"' in problem


@pytest.mark.parametrize("mark", ["", 'decimal = ","'])
def test_a_number_of_a_workbook_does_not_depend_on_the_decimal_mark(tmp_path: Path, mark: str) -> None:
    content = workbook([["total", "rate"], [1.125, 1.234], [">= 1000", 0], [None, 2]])
    config = load(written(tmp_path, content, f'types = {{ rate = "decimal" }}\n{mark}', DECIDE), REGISTRY)
    first, second, _ = config.decisions["terms"].rules
    assert (first.gives, second.line) == ({"rate": Decimal("1.234")}, 3)
    assert first.conditions[0].holds(Decimal("1.125"), "total")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("content", "options", "problem"),
    [
        ("code;n\n7;1.000\n", 'types = { n = "int" }', 't.csv:2 E351 n: "1.000" can be 1000'),
        (workbook([["code", "n"], [7, "1.000"]]), 'types = { n = "int" }', 't.xlsx:2 E351 n: "1.000" can be 1000'),
        (workbook([["code", "n"], [7, 1], ["7", 2]]), "", "t.xlsx:3 E352"),
        (workbook([["code", "n"], [7, "#N/A"]]), "", "E350 lookups/t.xlsx: line 2: n has the error #N/A"),
        (workbook({"A": [["code"]], "B": [["code"]]}), "", 'the sheets "A", "B"'),
        (workbook([["code"]]), 'range = "4"', "not a range of cells"),
        (PLANTS, 'sheet = "A"', "only for a workbook"),
        ("code,city\n", "", "t.csv:1 W890"),
        (workbook([["code", "city"]]), "", "t.xlsx:1 W890"),
        ("code;ean\n7;4,00638E+12\n8;4E+12\n9;4E5\n", "", "t.csv:2 W891 ean: 4,00638E+12 is a long number"),
        ("code,city\n7,#N/A\n8,#1\n", "", "t.csv:2 W891 city: #N/A is the error of a spreadsheet; correct"),
        ("code,city\n4.00638E+12,x\n", "", "t.csv:2 W891 code"),
        ("code,city,note\n7,x,\n8,,\n9,y,new\n", "", "t.csv:3 W892 city is empty"),
        ("code,city,note\n7,,\n8,,\n9,y,\n", 'value = "city"', "t.csv:2 W892 city is empty (here and in 1 more)"),
    ],
    ids=lambda value: "workbook" if isinstance(value, bytes) else None,
)
def test_a_fault_of_a_lookup_is_named_with_its_line(tmp_path: Path, content: Any, options: str, problem: str) -> None:
    (found,) = problems(tmp_path, content, options)
    assert problem in found


def test_an_empty_result_of_a_decision_is_a_warning_and_an_empty_condition_is_none(tmp_path: Path) -> None:
    (found,) = problems(tmp_path, "total;rate\n>= 1000;\n;2\n", steps=DECIDE)
    assert "t.csv:2 W892 rate is empty" in found


def setting(expression: str, path: str = "body.x") -> str:
    return f"{{ set = {{ \"{path}\" = '{expression}' }} }}"


@pytest.mark.parametrize(
    "steps",
    [
        f'{ENRICH}, {{ map = "m" }}',
        f"{ENRICH}, {setting('body.plant.town')}",
        f"{ENRICH}, {setting('default(body.plant.town, 0)')}",
        f"{ENRICH.removesuffix('}')}, if = 'has(body.code)' }}, {setting('body.plant.town')}",
        setting('lookup("plants", body.code).town'),
        setting('lookup("plants", body.code)["town"]'),
    ],
)
def test_a_column_that_an_expression_reads_must_be_in_the_lookup(tmp_path: Path, steps: str) -> None:
    more = "[map.m]\nx = 'body.plant.town'" if "map" in steps else ""
    (found,) = problems(tmp_path, PLANTS, steps=steps, more=more)
    assert "W893" in found
    assert 'lookup plants has no column "town"; choose one of city, code, zip' in found
    assert problems(tmp_path, PLANTS.replace("city", "town"), steps=steps, more=more) == []


def test_a_column_that_an_expression_reads_must_be_a_result_of_the_decision(tmp_path: Path) -> None:
    (found,) = problems(tmp_path, "total,rates\n,2\n", steps=f"{DECIDE}, {setting('body.terms.rate')}")
    assert 'decision table terms has no column "rate"; did you mean "rates"?' in found


@pytest.mark.parametrize(
    "steps",
    [
        f"{setting('body.plant.town')}, {ENRICH}",
        f"{ENRICH}, {setting('1', 'body.plant.town')}, {setting('body.plant.town')}",
        f"{ENRICH}, {setting('body.other', 'body.plant')}, {setting('body.plant.town')}",
    ],
)
def test_a_field_that_does_not_come_from_the_table_is_no_warning(tmp_path: Path, steps: str) -> None:
    assert problems(tmp_path, PLANTS, steps=steps) == []


def test_a_table_that_is_open_in_a_spreadsheet_does_not_change_the_configuration(tmp_path: Path) -> None:
    before = load(written(tmp_path, PLANTS), REGISTRY).hash
    for name in ("~$t.xlsx", ".~lock.t.csv#"):
        (tmp_path / "lookups" / name).write_text("anna")
    assert load(tmp_path / "routes.toml", REGISTRY).hash == before
