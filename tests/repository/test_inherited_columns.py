"""SQL uses `esb/engine/store/staged/inherited.py` for the columns that a part shares with its parent."""

import ast
import re
from collections.abc import Iterator

import pytest
from support.source_rules import Source, apply_rule, list_sources

COLUMN = r"(?:headers|source|table_hash)\b"
ON_MESSAGES = re.compile(r"(?:FROM|JOIN|UPDATE) message\b|\bm\.\w")
READ = re.compile(rf"(?<!')(?<!AS )(?<!\bs\.)\b{COLUMN}|\bm\.\*|\* FROM message\b")
"""`s` is the table `state`."""
WRITE = re.compile(rf"\b{COLUMN} = (?=.*WHERE)", re.DOTALL)
EXCEPTIONS = {
    "esb/engine/store/retention.py": 2,  # removes variables, which are never shared
    "esb/engine/store/space_limit.py": 1,  # measures the stored bytes
    "esb/engine/store/sqlite/migrations.py": 1,  # reads no parts
    "esb/engine/store/sqlite/older_encodings.py": 3,  # joins the fields itself, before the store is unlocked
}


def find_direct_uses(source: Source) -> Iterator[int]:
    copies = source.text.count("inherited.copy_to_parts(")
    pieces = {piece for node in source.nodes if isinstance(node, ast.JoinedStr) for piece in node.values}
    for node in source.nodes:
        if isinstance(node, ast.Call) and getattr(node.func, "id", "") in ("opened", "select_containing"):
            yield from (node.lineno for item in node.args if re.fullmatch(rf"(?:\w+\.)?{COLUMN}", text_of(item)))
        elif node not in pieces and ON_MESSAGES.search(text := text_of(node)):
            if copies and text.startswith("UPDATE message") and WRITE.search(text):
                copies, text = copies - 1, WRITE.sub("", text)
            if READ.search(text):
                yield node.lineno


def text_of(node: ast.AST) -> str:
    if isinstance(node, ast.JoinedStr):
        return " ".join(map(text_of, node.values))
    return node.value if isinstance(node, ast.Constant) and isinstance(node.value, str) else ""


def test_no_statement_forgets_that_parts_inherit():
    found = apply_rule(find_direct_uses, [it for it in list_sources("esb") if not it.name.endswith("/inherited.py")])
    assert {name: len(lines) for name, lines in found.items()} == EXCEPTIONS, found


@pytest.mark.parametrize(
    "code",
    [
        'f"SELECT source, {more} FROM message"',
        'Columns("m.id, p.headers")',
        '"m.table_hash = ?"',
        'opened("source")',
        '"UPDATE message SET headers = NULL WHERE id = ?"',
    ],
)
def test_the_rule_finds_what_it_forbids(code):
    assert list(find_direct_uses(Source(code))) == [1]
