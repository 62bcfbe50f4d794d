"""A task page shows its example before it explains, and uses the usual English terms."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
from support.paths import ROOT

TASKS = ROOT / "docs" / "tasks"
PAGES = sorted(TASKS.rglob("*.md"))
MAX_SENTENCES = 2
EXAMPLE = re.compile(r"^(```|!\[|1\. |\| what happened )", re.MULTILINE)
"""A block of code, a picture, numbered steps, or a table from events to actions."""
FILE_NAME = re.compile(r"`[\w./@-]+\.\w+`[^`\n]*:\s*\Z")
"""The last words before a block that name its file."""
UNUSUAL = re.compile(
    r"\b(stands? in(?! for)|(an|the) own|folder (is )?away|rules of the house|counts? (at once|as soon as))\b", re.I
)


def count_opening_sentences(text: str) -> int:
    """The sentences and table rows before the first example; all of them if the page has none."""
    opening = re.sub(r"^#.*", "", EXAMPLE.split(text)[0], flags=re.MULTILINE)
    paragraphs = [re.sub(r"`[^`]*`", "code", part) for part in re.split(r"\n\n|\n(?=[|-])", opening) if part.strip()]
    sentences = [sentence for part in paragraphs for sentence in re.split(r"(?<=[.?!])\**\s+", part.strip())]
    return len(sentences) - bool(re.search(rf"(\n|\. ){FILE_NAME.pattern}", opening))


@pytest.mark.parametrize(
    "page",
    [page for page in PAGES if page.name != "README.md"],
    ids=lambda page: str(page.relative_to(TASKS)),
)
def test_a_task_page_begins_with_an_example_after_two_sentences_at_most(page: Path) -> None:
    text = page.read_text()
    assert EXAMPLE.search(text)
    assert count_opening_sentences(text) <= MAX_SENTENCES


@pytest.mark.parametrize(
    ("opening", "count"),
    [
        ("One, with `a. b`. Two:", 2),
        ("One. Two.\n\n`routes.toml`:", 2),
        ("One. Two. `routes.toml`:", 2),
        ("One.\n\n## A heading\n\nTwo. Put this into `routes.toml`:", 3),
        ("One:\n\n| a | b |\n| --- | --- |\n| c | d |", 4),
    ],
)
def test_sentences_and_rows_are_counted_but_not_headings_and_file_names(opening: str, count: int) -> None:
    assert count_opening_sentences(f"# Title\n\n{opening}\n\n```toml\n```\n\nMore. Text.\n") == count


def test_no_task_page_has_a_phrase_that_is_not_english() -> None:
    prose = {page.name: re.sub(r"```.*?```", "", page.read_text(), flags=re.DOTALL) for page in PAGES}
    found = [(name, use[0]) for name, text in prose.items() for use in UNUSUAL.finditer(" ".join(text.split()))]
    assert found == []
