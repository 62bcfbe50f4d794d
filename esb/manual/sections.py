"""The sections of a page of the manual, as text without markup."""

import re
from collections import Counter
from collections.abc import Sequence
from itertools import pairwise
from typing import Final

from msgspec import Struct

INDEX: Final = "README.md"
CONDITION: Final = re.compile(r" <!-- if: (.*?) -->")
"""The condition in a row of the upgrade page, which readers do not see."""
_FENCE_OR_HEADING: Final = re.compile(r"\n(?:(`{3,}).*?\n\1|(#{1,6}) ([^\n]+))", re.DOTALL)
_LINK: Final = re.compile(r"\[([^\[\]]*(?:\[[^\[\]]*\][^\[\]]*)?)\]\([^)\s]*\)")
_NO_TEXT: Final = re.compile(r'<a id="[^"]*"></a>|<!--.*-->|!\[[^\]]*\]\([^)]*\)|\n\|.*\n\| -{3,}.*|```\w*|\*\*')
"""Anchors, comments, pictures, the head of a table, fences and emphasis."""
_WRAP: Final = re.compile(r"(\n```.*?\n```)|\n(?<!\n\n) *(?![\n |]|- |\d+\. )", re.DOTALL)
"""A line break within a paragraph. The group is a block of code, which keeps its lines."""


class ManualSection(Struct, frozen=True):
    """A heading, and the Markdown up to the next one."""

    level: int
    heading: str
    """With its markup."""
    title: str
    anchor: str
    markdown: str


def split_sections(markdown: str) -> list[ManualSection]:
    """The sections of a page. The first has its title."""
    text = "\n" + markdown
    seen = Counter[str]()
    headings = [found for found in _FENCE_OR_HEADING.finditer(text) if found[2]]
    ends = [*(found.start() for found in headings[1:]), len(text)]
    return [
        ManualSection(
            len(found[2]), found[3], strip_markup(found[3]), next_anchor(found[3], seen), text[found.end() : end]
        )
        for found, end in zip(headings, ends, strict=True)
    ]


def next_anchor(heading: str, seen: Counter[str]) -> str:
    """The anchor that GitHub gives a heading. `seen` counts the earlier anchors of the page."""
    anchor = re.sub(r"[^\w -]", "", strip_markup(heading).lower()).replace(" ", "-")
    seen[anchor] += 1
    return anchor if seen[anchor] == 1 else f"{anchor}-{seen[anchor] - 1}"


def resolve_anchor(sections: Sequence[ManualSection], anchor: str) -> str:
    """Returns the present anchor of a heading that an old anchor refers to, or else `anchor` itself.

    A renamed heading keeps its links through a line `<a id="ANCHOR">` above it.
    """
    for previous, section in pairwise(sections):
        if previous.markdown.rstrip().endswith(f'<a id="{anchor}"></a>'):
            return section.anchor
    return anchor


def plain_text(markdown: str) -> str:
    """The text with one line for each paragraph, item, row of a table and line of code."""
    text = strip_markup(_WRAP.sub(lambda found: found[1] or " ", markdown)).replace(" | ", " · ").replace("\\|", "|")
    return "\n".join(filter(None, (line.strip("|· ").removeprefix("- ") for line in text.split("\n"))))


def strip_markup(markdown: str) -> str:
    return _LINK.sub(r"\1", _NO_TEXT.sub("", markdown)).replace("`", "").strip(" ")
