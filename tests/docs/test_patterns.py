"""Each page of a pattern does what it shows, and the index has them all."""

import re
from pathlib import Path

import pytest
from support.documents import blocks
from support.page_in_process import followed
from support.paths import ROOT

PAGES = ROOT / "docs" / "tasks" / "patterns"
NAMES = sorted(page.stem for page in PAGES.glob("*.md") if page.stem != "README")


@pytest.mark.parametrize("name", NAMES)
@pytest.mark.slow
@pytest.mark.soak(ci_step=4)
def test_the_example_of_a_pattern_does_what_its_page_shows(
    name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    tmp_path.chmod(0o755)
    assert any(block.kind == "console" for block in blocks(PAGES / f"{name}.md"))
    followed(PAGES / f"{name}.md")


def test_the_index_has_every_pattern_once() -> None:
    assert (
        sorted(re.findall(r"^- \[[^\]]+\]\(([\w-]+)\.md\)", (PAGES / "README.md").read_text(), re.MULTILINE)) == NAMES
    )
