"""The package of `esb plugin new --kind broker` keeps every rule, can be installed, and is checked when it is."""

import json
import os
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest
from support.dry_runs import run_command

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def project(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("broker") / "esb-my_queue"
    code, output = run_command("plugin", "new", "my_queue", "--kind", "broker", "--folder", str(folder))
    assert code == 0, output
    return folder


@pytest.fixture(scope="module")
def site(project: Path) -> Path:
    """A folder into which the package is installed, with its dependencies and without an index."""
    pip = [sys.executable, "-m", "pip", "install", "-q", "--no-index", "--no-build-isolation"]
    subprocess.run([*pip, "--target", project.parent / "site", project], check=True, capture_output=True)
    return project.parent / "site"


def run(site: Path, folder: Path, program: str, *words: str) -> subprocess.CompletedProcess[str]:
    environment = {**os.environ, "PYTHONPATH": str(site), "PYTEST_ADDOPTS": ""}
    return subprocess.run(
        [Path(sys.executable).with_name(program), *words], cwd=folder, env=environment, capture_output=True, text=True
    )


def test_it_has_no_dependency(project: Path) -> None:
    assert tomllib.loads((project / "pyproject.toml").read_text())["project"]["dependencies"] == []


def test_its_files_keep_every_rule_although_it_is_installed_too(project: Path, site: Path) -> None:
    """Its own test requires that every rule is tried."""
    result = run(site, project, "pytest", "-q", "tests")
    assert "1 passed" in result.stdout, result.stdout


def test_it_is_listed_in_a_folder_without_a_configuration(site: Path, tmp_path: Path) -> None:
    result = run(site, tmp_path, "esb", "plugin", "list", "--json")
    assert result.returncode == 0, result.stderr
    (plugin,) = (item for item in json.loads(result.stdout)["plugins"] if item["name"] == "my_queue")
    assert sorted(plugin["components"]) == ["source my_queue", "target my_queue"]


def test_a_configuration_that_is_named_must_exist_for_the_list(tmp_path: Path) -> None:
    code, output = run_command("plugin", "list", "-f", str(tmp_path / "missing.toml"))
    assert (code, "E103 configuration not found" in output) == (2, True)
