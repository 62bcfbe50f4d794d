"""The page on SQL Server is right as far as it can be tried without that server."""

import shlex
import subprocess
from pathlib import Path

import pytest
from support.documents import blocks
from support.paths import ROOT

from esb.config.loader import load_with_problems
from esb.plugin.registry import load_plugins

BLOCKS = {block.kind: block.text for block in blocks(ROOT / "docs" / "tasks" / "sql-server.md")}


def test_the_example_answers_each_question_of_the_check(tmp_path: Path) -> None:
    (tmp_path / "routes.toml").write_text(BLOCKS["toml"])
    _, problems = load_with_problems(tmp_path / "routes.toml", load_plugins(), {})
    assert [str(problem) for problem in problems if problem.severity != "note"] == []


@pytest.mark.slow
def test_the_command_for_a_test_of_the_server_selects_the_jobs() -> None:
    command = [*shlex.split(BLOCKS["sh"]), "--dry-run"]
    shown = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True).stdout
    assert "test_odbc_jobs.py -k own_server" in shown
