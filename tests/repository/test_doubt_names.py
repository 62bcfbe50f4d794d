"""Each doubt in the source has one name, and the page of W481 has a row for each name."""

import ast
import re
from collections.abc import Iterator

from support.paths import ROOT
from support.source_rules import Source, apply_rule, list_sources

from esb.message.doubt_names import DOUBTS


def find_doubts(source: Source) -> Iterator[str]:
    """The meaning of each doubt."""
    if "is_notice=" not in source.text:
        return
    meaning = ""
    tree = ast.parse(source.text)
    declared = (node for node in tree.body if isinstance(node, ast.AnnAssign) and node.value)
    constants = {ast.unparse(node.target): ast.unparse(node.value) for node in declared}
    nodes = (node for node in ast.walk(tree) if isinstance(node, (ast.Assign, ast.Call)))
    for node in sorted(nodes, key=lambda node: node.lineno):
        if isinstance(node, ast.Assign):
            meaning = ast.unparse(node.value) if ast.unparse(node.targets[0]) == "meaning" else meaning
        elif ast.unparse(node.func).endswith(("note_guess", "_note", "Guess")):
            given = {keyword.arg for keyword in node.keywords}
            if "is_notice" in given:
                first = ast.unparse(node.args[0])
                yield constants.get(first, meaning) if isinstance(node.args[0], ast.Name) else first


def test_each_doubt_has_exactly_one_name_for_waivers() -> None:
    meanings = {meaning for found in apply_rule(find_doubts, list_sources()).values() for meaning in found}
    names = {
        meaning: [name for name, phrases in DOUBTS.items() if any(phrase in meaning for phrase in phrases)]
        for meaning in meanings
    }
    assert {meaning: found for meaning, found in names.items() if len(found) != 1} == {}


def test_the_page_has_a_row_for_each_name() -> None:
    page = (ROOT / "docs/reference/errors/W481.md").read_text()
    assert set(re.findall(r"^\| `([\w-]+)` \|", page, re.MULTILINE)) == DOUBTS.keys()
