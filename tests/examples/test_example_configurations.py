"""The example configurations that bring tests pass them, and leave nothing for `esb check` to say."""

from pathlib import Path

import pytest
from click.testing import CliRunner
from support.paths import ROOT

from esb.cli import esb

pytestmark = pytest.mark.slow

TABLES = [table for table in sorted((ROOT / "examples").glob("*/routes.toml")) if "[[test]]" in table.read_text()]


@pytest.mark.parametrize("table", TABLES, ids=lambda table: table.parent.name)
def test_an_example_does_what_its_tests_say(table: Path) -> None:
    checked = CliRunner().invoke(esb, ["check", "-f", str(table)])
    assert checked.output.endswith(" no errors\n")
    assert checked.output.count("\n") == 1, checked.output
    tested = CliRunner().invoke(esb, ["test", "-f", str(table)])
    assert tested.exit_code == 0, tested.output
    assert "0 failed" in tested.output
