"""A plan says which position each source of a changed `from` gets."""

from pathlib import Path

import pytest
from support.branches import Branches

from esb.admin.changes.source_moves import describe_source_moves
from esb.config.loader import load
from esb.config.model import Config
from esb.config.tools.diff import compare_configs
from esb.engine.register.matching import Register
from esb.plugin.registry import load_plugins
from esb.testing.harness import write_config


def with_branches(folder: Path, names: str, further: str = "") -> Config:
    route = Branches(folder).route(names).replace("}]", f"}}, {further}]")
    text = f'esb = 2\n[target.erp]\nmemory = "erp"\n{route}'
    return load(write_config(folder, text, {}), load_plugins())


def list_notes(before: Config, after: Config) -> list[str]:
    notes = describe_source_moves(before, after, Register(), load_plugins())
    return [note["text"].partition(",")[0] for note in notes]


@pytest.mark.parametrize(
    ("names", "expected"),
    [("ab", []), ("bc", ["continues source 1 as sales.1", "starts source 2 as sales.2"])],
)
def test_a_plan_names_the_position_of_each_source(tmp_path: Path, names: str, expected: list[str]) -> None:
    assert list_notes(with_branches(tmp_path, "ab"), with_branches(tmp_path, names)) == expected


def test_a_moved_source_continues_beside_a_new_one_that_reads_another_table(tmp_path: Path) -> None:
    returns = Branches(tmp_path).source("c", 'table = "returns"')
    after = with_branches(tmp_path, "b", further=returns)
    expected = ["continues source 1 as sales", "starts source 2 as sales.1"]
    assert list_notes(with_branches(tmp_path, "a"), after) == expected


@pytest.mark.parametrize(
    ("before", "after", "expected"),
    [
        ("ab", "b", ["source 1 is removed"]),
        ("abc", "bc", ["source 1 is removed"]),
        ("a", "ba", ["source 1 is new"]),
        ("ab", "bc", ["source 2 is new", "source 1 is removed"]),
        ("ab", "ba", ["sources"]),
        ("ab", "cb", ["source 1"]),
        ("a", "b", ["from"]),
    ],
)
def test_a_source_that_stays_is_no_change(tmp_path: Path, before: str, after: str, expected: list[str]) -> None:
    changes = compare_configs(with_branches(tmp_path, before), with_branches(tmp_path, after))
    assert [change.text.partition(":")[0] for change in changes] == expected
