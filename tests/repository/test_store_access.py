"""Rules for the way in which the source code uses SQLite."""

import ast
import re
import tomllib
from importlib.metadata import version

import aiosqlite
from support.paths import ROOT
from support.source_rules import Source, apply_rule, list_sources


def find_cursor_statements(source: Source) -> list[str]:
    return re.findall(r"\b(?:FROM|INTO|UPDATE|JOIN)\s+cursor\b|BulkInsert\(\s*\"+cursor\b", source.text)


def test_one_module_has_all_sql_on_the_table_cursor() -> None:
    assert list(apply_rule(find_cursor_statements, list_sources())) == ["esb/engine/store/sqlite/cursor_table.py"]


async def test_two_private_members_of_aiosqlite_are_used_in_one_module() -> None:
    async with aiosqlite.connect(":memory:") as connection:
        private = {name for name in dir(connection) if re.match("_[a-z]", name)}
    used = {
        (source.name, node.attr)
        for source in list_sources()
        if "aiosqlite" in source.text
        for node in source.nodes
        if isinstance(node, ast.Attribute) and node.attr in private and ast.unparse(node.value) != "self"
    }
    assert used == {
        ("esb/engine/store/sqlite/connection.py", "_execute"),
        ("esb/engine/store/sqlite/connection.py", "_conn"),
    }


def test_only_the_tested_minor_version_of_aiosqlite_is_allowed() -> None:
    major, minor = map(int, version("aiosqlite").split(".")[:2])
    required = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]
    assert f"aiosqlite>={version('aiosqlite')},<{major}.{minor + 1}" in required
