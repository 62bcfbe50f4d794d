"""The manual describes today's product. One page has the upgrades between versions."""

import re

import pytest
from support.paths import ROOT

UPGRADE_PAGE = "docs/tasks/upgrade.md"
FORMAT = re.compile(r"\bformat[\s_]+[12]\b|_format_1\b|\besb = 1\b", re.IGNORECASE)
VERSION = re.compile(
    r"\b(esb|version|release|since|before|until|from|of|in|to)\s+0\.\d+(\.\d+)?\b(?!\s*(m?s\b|%|[kMG]B|sec))"
    r"|(?<!:)\b(older|earlier|previous)\s+(esb|releases?|versions?\s+of\s+esb)\b",
    re.IGNORECASE,
)
FILES = [ROOT / "README.md", *(page for top in ("docs", "examples", "deploy") for page in (ROOT / top).rglob("*.md"))]
PAGES = {page.relative_to(ROOT).as_posix(): page.read_text() for page in FILES}


def find(words: re.Pattern[str], allowed: set[str]) -> dict[str, str]:
    return {name: found[0] for name, text in PAGES.items() if name not in allowed and (found := words.search(text))}


def test_only_the_page_about_upgrades_tells_the_formats_apart() -> None:
    assert find(FORMAT, {UPGRADE_PAGE}) == {}


def test_only_the_page_about_upgrades_names_earlier_versions() -> None:
    assert find(VERSION, {UPGRADE_PAGE}) == {}


@pytest.mark.parametrize(
    ("text", "is_history"),
    [
        ("In format\n1 they count.", True),
        ("With `esb = 1`", True),
        ("since 0.3", True),
        ("a node of version 0.3.", True),
        ("An older version of esb", True),
        ("after a pause of 0.1 s", False),
        ("an older version of its contract", False),
    ],
)
def test_the_patterns_tell_history_from_other_text(text: str, is_history: bool) -> None:
    assert bool(FORMAT.search(text) or VERSION.search(text)) == is_history
