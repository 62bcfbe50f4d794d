"""The manual stays within its budget of written words. A new rule must take the place of an old one."""

from __future__ import annotations

import re

import pytest
from support.paths import ROOT

MAX_WORDS = 106_000
"""Only an issue raises this limit: see CONTRIBUTING.md."""
NOT_WRITTEN = re.compile(
    r"^ *```.*?^ *```|<!-- (?:keys:|\w+: begin).*?<!-- (?:\w+: )?end -->|\A---\n.*?\n---\n|<!--.*?-->",
    re.DOTALL | re.MULTILINE,
)
"""Examples, generated tables and comments."""
MARKUP = re.compile(r"\]\([^)]*\)|<[^>\n]+>|[\[*]")


def count_words(page: str) -> int:
    """The words of paragraphs, lists, headings and tables. Code within a line is one word."""
    if re.search("(generated|written) by `make docs`", page[:600], re.IGNORECASE):
        return 0
    text = MARKUP.sub("", re.sub(r"`[^`]+`", "code", NOT_WRITTEN.sub("", page)))
    return sum(any(map(str.isalnum, word)) for word in text.split())


def test_the_pages_besides_those_of_errors_stay_within_the_budget() -> None:
    pages = [page for page in (ROOT / "docs").rglob("*.md") if page.parent.name != "errors"]
    assert MAX_WORDS / 2 < sum(count_words(page.read_text()) for page in pages) <= MAX_WORDS


@pytest.mark.parametrize(
    ("page", "count"),
    [
        ("# One\n\nTwo `a b c` [four](five.md).\n", 4),
        ("| one | two |\n| --- | --- |\n", 2),
        ("One.\n\n```toml\na = 1\n```\n\n<!-- keys: step.map -->\n| a |\n<!-- end -->\n", 1),
        ("<!-- Written by `make docs`. -->\nOne.\n", 0),
    ],
)
def test_only_written_words_count(page: str, count: int) -> None:
    assert count_words(page) == count
