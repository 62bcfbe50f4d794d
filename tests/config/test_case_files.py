"""`cases = { table = "partners.csv", on = ... }`: each row is a case, and what is wrong with it stands at its cell."""

from pathlib import Path

import pytest
from support.small_configs import find_problems

from esb.config.loader import load
from esb.config.sections.expressions import build_environment
from esb.expressions.case_list import LiteralLookup, SingleCase
from esb.plugin.registry import load_plugins

REGISTRY = load_plugins()
CONFIG = """esb = 2
[defaults]
owner = "tests@example.org"
unmatched = "park"
[target.erp]
memory = "erp"
do = [{ write = "json" }]
[target.wms]
memory = "wms"
[map.short]
id = 'body.id'
[route.orders]
from = { memory = "in" }
do = [{ read = "json" }]
cases = { table = "partners.csv", on = 'header["x-partner"]', otherwise = "park" }
"""
ROWS = "key,name,to,map,drop,note\nacme,big one,erp wms,,,since May\n9,,erp,,,\nold,,,,left us,\n"


def written(folder: Path, rows: str, table: str = CONFIG) -> Path:
    (folder / "lookups").mkdir()
    (folder / "lookups" / "partners.csv").write_text(rows)
    (folder / "routes.toml").write_text(table)
    return folder / "routes.toml"


def test_each_row_is_a_case(tmp_path: Path) -> None:
    file = written(tmp_path, ROWS)
    assert [item.code for item in find_problems(file, REGISTRY)] == ["W322"]  # the map, which no row names
    cases = load(file, REGISTRY).routes["orders"].cases
    assert [(case.name, [to.target for to in case.to]) for case in cases] == [
        ("big one", ["erp", "wms"]), ("9", ["erp"]), ("old", []), ("otherwise", [])
    ]  # fmt: skip
    assert cases[0].note == "since May"
    assert cases[2].outcome is not None and cases[2].outcome.reason == "left us"
    assert cases[3].outcome is not None and cases[3].outcome.kind == "park"


@pytest.mark.parametrize(
    ("rows", "place"),
    [
        ("key,to\nacme,erb\n", "partners.csv:2:6 E206"),
        ("key,to\nacme,erp\nx,\n", "partners.csv:3:1 E165"),
        ("key,to\nacme,erp\nacme,wms\n", "partners.csv:3:1 E164"),
        ("key,to,map\nacme,erp,shrt\n", "partners.csv:2:10 E207"),
        ("key,target\nacme,erp\n", "routes.toml:15:19 E353"),
        ("to\nerp\n", "routes.toml:15:19 E353"),
    ],
)
def test_an_error_in_a_row_is_reported_at_its_cell(rows: str, place: str, tmp_path: Path) -> None:
    first = find_problems(written(tmp_path, rows), REGISTRY)[0]
    assert f"{Path(first.file or '').name}:{first.line}:{first.column} {first.code}" == place


def test_the_rows_are_matched_by_one_lookup(tmp_path: Path) -> None:
    rows = "".join(f"P{number},erp\n" for number in range(50))
    table = load(written(tmp_path, f"key,to\n{rows}"), REGISTRY)
    cases = build_environment(table, REGISTRY).compile_cases([case.when for case in table.routes["orders"].cases])
    assert [type(step) for step in cases._plan] == [LiteralLookup, SingleCase]
    assert cases.choose({"header": {"x-partner": "P49"}}).index == 49
