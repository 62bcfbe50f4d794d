"""Each shipped source and target has a row that says what `esb check` asks about duplicates and losses."""

from pathlib import Path

import pytest
from support.adapter_overview import PAGE
from support.adapter_promises import ROWS, TABLE, Row, build_example, format_tables, list_codes
from support.small_configs import registry


def test_each_source_and_target_has_a_row() -> None:
    shipped = {(kind, name) for kind, name in registry().components if kind in ("source", "target")}
    assert {(row.kind, row.name) for row in ROWS} == shipped


@pytest.mark.slow
@pytest.mark.parametrize("row", ROWS, ids=lambda row: f"{row.kind} {row.name} {row.when}")
def test_what_may_be_doubled_or_lost_is_asked_for(row: Row, tmp_path: Path) -> None:
    example = build_example(row)
    assert list_codes(example, tmp_path / "asked") == row.codes
    answers = {}
    if "W855" in row.codes:
        answers["may_lose"] = True
    if "W954" in row.codes:
        answers["once"] = "{raw}"
    if row.codes and row.kind == "target":
        answers["safe_to_repeat"] = False
    if answers:
        assert list_codes(example.change(answers), tmp_path / "answered") == ""


@pytest.mark.slow
def test_the_page_of_adapters_shows_what_each_one_promises() -> None:
    assert TABLE.search(PAGE.read_text())[0] == format_tables(), "run make docs-adapters"
