"""The key `strict` of 1.0 is refused, but a stored configuration may have it."""

from pathlib import Path

import pytest

from esb.config.loader import load_with_problems
from esb.plugin.registry import load_plugins
from esb.testing.harness import write_config

CONFIG = """esb = 2
[defaults]
owner = "tests@example.org"
# defaults
[target.out]
memory = "out"
[template.copy.route]
from = { memory = "copied" }
to = ["out"]
# template
[route.copied]
template = "copy"
[route.plain]
from = { memory = "plain" }
to = ["out"]
# route
"""
pytestmark = pytest.mark.parametrize("section", ["defaults", "template", "route"])


def write(folder: Path, section: str, value: str) -> Path:
    return write_config(folder, CONFIG.replace(f"# {section}", f"strict = {value}"), {})


@pytest.mark.parametrize("value", ["true", "false"])
def test_either_value_is_one_error_that_names_the_step(section: str, value: str, tmp_path: Path) -> None:
    _, [problem] = load_with_problems(write(tmp_path, section, value), load_plugins(), {})
    assert (problem.code, problem.line) == ("E110", CONFIG.splitlines().index(f"# {section}") + 1)
    assert problem.hint.startswith("remove the line")


@pytest.mark.parametrize("value", ["true", "false"])
def test_a_stored_configuration_builds_with_either_value(section: str, value: str, tmp_path: Path) -> None:
    file = write(tmp_path, section, value)
    config, problems = load_with_problems(file, load_plugins(), {file.name: file.read_text()}, tmp_path)
    assert config is not None and problems == []
