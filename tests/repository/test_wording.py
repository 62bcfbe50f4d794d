"""The manual, and the texts and comments of the source, are plain technical English."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator

import pytest
from support.paths import ROOT
from support.source_rules import Source, apply_rule, list_sources, read_source, walk_statements

NO_SUBJECT = re.compile(r"(?:^|\.\s+)(?:What|Whatever|Who|Whoever|Whom|Whose|That of|Those)\b")
"""A sentence that begins with a pronoun in the place of its noun."""
COMMENT = re.compile(r"(?:^|  )# (.*)", re.MULTILINE)


def find_riddles(source: Source) -> Iterator[str]:
    """The comments and docstrings with a sentence that has no subject."""
    statements = [node.value for node in walk_statements(source.tree) if isinstance(node, ast.Expr)]
    docstrings = [str(node.value).strip() for node in statements if isinstance(node, ast.Constant)]
    return filter(NO_SUBJECT.search, [*COMMENT.findall(source.text), *docstrings])


def test_no_sentence_begins_with_what_who_those_or_that_of() -> None:
    assert apply_rule(find_riddles, list_sources()) == {}


@pytest.mark.parametrize(
    ("code", "is_found"),
    [
        ('"""What a step makes."""', True),
        ('size = 1\n"""Bytes.\n\nThose of the body."""', True),
        ("size = 1  # That of the body", True),
        ('"""Whether it is whole, and what it lacks."""\nquestion = "What is it?"', False),
    ],
)
def test_riddles_are_recognised(code: str, is_found: bool) -> None:
    assert any(find_riddles(Source(code))) == is_found


UNIDIOMATIC = re.compile(
    r"\b(?:(?:stands?|stood)\s+in\b(?!\s+for\b)|(?:an|the)\s+own\b|folder\s+away(?=[:`\"])|rules?\s+of\s+the\s+house"
    r"|(?:change|draft|file|it)\s+(?:counts|does\s+not\s+count)"
    r"\s+(?:yet|from\s+then|at\s+once|as\s+soon\s+as|only\s+after))",
    re.IGNORECASE,
)
"""Write "is in", "its own", "folder missing", "house rules" and "takes effect"."""


def find_unidiomatic(source: Source) -> list[str]:
    return UNIDIOMATIC.findall(source.text)


def test_no_text_has_an_unidiomatic_phrase() -> None:
    """SQL files are left out: a store keeps the comments of its schema."""
    files = [*ROOT.glob("*.md"), *ROOT.glob("benchmarks/*.md"), ROOT / "tests" / "README.md"]
    for folder in ("docs", "esb", "plugins", "examples"):
        files += [path for path in (ROOT / folder).rglob("*") if path.suffix in (".md", ".py", ".toml", ".html", ".js")]
    assert apply_rule(find_unidiomatic, map(read_source, files)) == {}


@pytest.mark.parametrize(
    ("text", "is_found"),
    [
        ("It stands\nin the file.", True),
        ("A repeat of an own message", True),
        ("down: `folder away`", True),
        ("the rules of the house", True),
        ("It does not count yet.", True),
        ("A mock stands in for the owner. Move the folder away. It counts from 1.", False),
    ],
)
def test_unidiomatic_phrases_are_recognised(text: str, is_found: bool) -> None:
    assert bool(UNIDIOMATIC.search(text)) == is_found
