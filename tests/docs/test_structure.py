"""The manual has a way to every page, and a page for every adapter and format."""

import re
import tomllib
from pathlib import Path

from support.paths import ROOT

from esb.cli.docs import list_components
from esb.plugin.registry import load_plugins

DOCS = ROOT / "docs"
PAGES = [page for page in sorted(DOCS.rglob("*.md")) if page.parent.name != "errors"]


def linked(index: Path) -> set[Path]:
    return {(index.parent / path).resolve() for path in re.findall(r"\]\(([^)#]+)", index.read_text())}


def test_the_manual_has_four_parts() -> None:
    parts = {page.relative_to(DOCS).parts[0] for page in PAGES}
    assert parts == {"README.md", "getting-started", "tasks", "concepts", "reference"}


def test_every_page_is_listed_in_the_index_of_its_folder() -> None:
    """The navigation of the site is made from these lists."""
    index_of = {page: page.parents[page.name == "README.md"] / "README.md" for page in PAGES if page.parent != DOCS}
    assert [page for page, index in index_of.items() if page not in linked(index)] == []


def test_every_shipped_source_target_and_format_has_a_page() -> None:
    pages = list_components()
    for kind, name in load_plugins().components:
        if kind == "step":
            continue
        assert pages[name].parent == DOCS / "reference" / ("formats" if kind == "codec" else "adapters"), name


def test_the_installation_page_lists_every_extra_for_users() -> None:
    extras = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]
    rows = re.findall(r"^\| (`.*?) \|", (DOCS / "getting-started" / "install.md").read_text(), re.MULTILINE)
    assert set(re.findall(r"\w+", " ".join(rows))) == extras.keys() - {"build", "test", "dev", "site"}


def test_the_readme_shows_the_commands_and_a_picture_on_its_first_screen() -> None:
    text = (ROOT / "README.md").read_text()
    screen = "\n".join(text.splitlines()[:25])
    wanted = ("pip install .", "make demo", "make test", "esb run")
    assert [part for part in wanted if part not in screen] == []
    assert "(docs/healthy-bus.png)" in text.partition("\n## ")[0]
    assert (DOCS / "healthy-bus.png").stat().st_size < 100_000


def test_the_changelog_has_an_entry_for_the_version() -> None:
    version = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"]
    assert f"\n## {version}\n" in (ROOT / "CHANGELOG.md").read_text()


def test_readers_find_how_to_report_a_vulnerability() -> None:
    for name in ("README.md", "CONTRIBUTING.md", "docs/concepts/stability.md"):
        assert "SECURITY.md)" in (ROOT / name).read_text(), name
