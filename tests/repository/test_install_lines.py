"""On PyPI the name `esb` belongs to another project. Nothing in the repository may make pip fetch that package."""

import re
import tomllib
from functools import cache

import pytest
from support.paths import ROOT
from support.source_rules import Source, apply_rule, read_source

from esb.plugin.extras import EXTRAS

FOLDERS = (".ci", "benchmarks", "deploy", "docs", "esb", "examples", "plugins")
NAME = r"esb(?![\w./-]|(?:\[[\w,]+\])? ?@)"
"""The bare name: not a wheel, a path, or `esb @ URL`."""
ARGUMENTS = r"""(?:[ \t]+(?:'[^'\n]*'|"[^"\n]*"|[\w./=:*$\[\]-]*[\w/*$\]]|\.(?= )))*"""
INSTALL = r"\b(?:pip3?\s+(?:install|download|wheel)|pipx\s+(?:install|run)|uv\s+(?:add|tool\s+(?:install|run))|uvx)"
BY_NAME = re.compile(
    rf"""(?<![\w./-])esb\[(?![\w,]+\] ?@)"""
    rf"""|{INSTALL}(?:\n|{ARGUMENTS}[ \t]+)['"]?{NAME}"""
    rf"""|(?:dependencies|requires) ?= ?\[[^\]]*['"]{NAME}"""
    r"""|(?<![\w./-])esb ?(?:>=|==|~=) ?\d"""
)


@cache
def sources() -> list[Source]:
    paths = [*ROOT.iterdir(), *(path for folder in FOLDERS for path in (ROOT / folder).rglob("*"))]
    return [read_source(path) for path in paths if path.suffix not in (".pyc", ".png", ".db") and path.is_file()]


def find_bare_names(source: Source) -> list[str]:
    return [found[0] for found in BY_NAME.finditer(source.text.replace("\\\n", " "))]


def test_no_page_hint_template_or_script_installs_esb_by_its_name() -> None:
    assert {"Dockerfile", "README.md", "esb/cli/plugin_templates/target.txt"} <= {source.name for source in sources()}
    assert apply_rule(find_bare_names, sources()) == {}


def test_esb_does_not_depend_on_its_own_name() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    groups = [project["dependencies"], *project["optional-dependencies"].values()]
    assert [item for group in groups for item in group if re.match(NAME, item)] == []


def test_every_library_of_an_extra_is_named_with_its_present_bound() -> None:
    present = {item.partition(">")[0]: item for items in EXTRAS.values() for item in items}
    named = [found for source in sources() for found in re.findall(r"'(([\w-]+)>=[\d.]+)'", source.text)]
    assert len(named) > len(present)
    assert [item for item, library in named if present.get(library, item) != item] == []


@pytest.mark.parametrize(
    "line",
    [
        "pip install esb",
        "Type `pip\ninstall esb`.",
        "python -m pip install --upgrade pytest 'esb'",
        "pip install --find-links /wheels esb",
        "| `esb[sftp]` |",
        "f\"pip install 'esb[{extra}]'\"",
        "uv tool install esb",
        "pipx install esb",
        'dependencies = [\n  "httpx",\n  "esb",\n]',
        "esb>=0.3",
    ],
)
def test_the_bare_name_is_found(line: str) -> None:
    assert BY_NAME.search(line)


@pytest.mark.parametrize(
    "line",
    [
        "`pip install .` installs esb",
        "pip install './esb[sftp]'",
        "pip install --no-index wheelhouse/esb-*.whl",
        "pip install 'esb[sftp] @ git+https://git.example.org/esb'",
        "pip install pytest && esb test",
        "pip install pytest\nesb test",
    ],
)
def test_a_path_a_wheel_and_a_url_are_allowed(line: str) -> None:
    assert not BY_NAME.search(line)
