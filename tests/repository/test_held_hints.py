"""Hints lead to `esb held`, and use only the subcommands and options that it has."""

import ast
import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path

from click.testing import CliRunner

from esb.cli.repair.dead_letters import held

ROOT = Path(__file__).parents[2]
SOURCES = ("esb/**/*.py", "esb/**/*.html", "esb/**/*.toml", "plugins/**/*.py", "examples/**/*.py")
PAGES = ("README.md", "docs/getting-started/*.md", "docs/reference/errors/*.md", "deploy/*/*.yml", "deploy/*/*.json")
OLDER = re.compile(rf"esb\s(dead|parked|quarantine)\b|esb (\{{[^}}]*\}}|%s) ({'|'.join(held.commands)})\b")
HINT = re.compile(r"esb held ([a-z]+)((?: (?:--[a-z-]+|[A-Z]+|\{[^}]*\}|now))+)")


def list_strings(source: str) -> Iterator[str]:
    """The strings of a module, without docstrings and the examples in a command's own help."""
    nodes: list[ast.AST] = [ast.parse(source)]
    for node in nodes:
        match node:
            case ast.Expr(value=ast.Constant()) | ast.keyword(arg="epilog"):
                pass
            case ast.Constant() | ast.JoinedStr():
                yield ast.unparse(node)
            case _:
                nodes += ast.iter_child_nodes(node)


@cache
def read_texts() -> list[tuple[str, str]]:
    texts = []
    for path in (path for pattern in (*SOURCES, *PAGES) for path in ROOT.glob(pattern)):
        content = path.read_text()
        if OLDER.search(content) or HINT.search(content):
            strings = list_strings(content) if path.suffix == ".py" else [content]
            texts += [(str(path.relative_to(ROOT)), text) for text in strings]
    return texts


def test_no_hint_leads_to_the_command_of_one_kind() -> None:
    assert [(path, found[0]) for path, text in read_texts() for found in OLDER.finditer(text)] == []


def test_a_hint_has_the_required_options_and_no_unknown_one() -> None:
    hints = [(path, *found) for path, text in read_texts() for found in HINT.findall(text)]
    assert len(hints) > 40
    for path, verb, rest in hints:
        written = set(re.findall(r"--[a-z-]+", rest))
        options = [item for item in held.commands[verb].params if item.param_type_name == "option"]
        assert written <= {name for item in options for name in item.opts}, (path, verb, rest)
        if path.endswith(".py"):
            assert all(written & set(item.opts) for item in options if item.required), (path, verb, rest)


def test_the_help_begins_with_the_four_actions() -> None:
    text = CliRunner().invoke(held, ["--help"]).output
    rows = re.findall(r"^  ([a-z-]+) +([\w ]+)", text, re.MULTILINE)
    assert rows[:4] == [("edit", "Correct"), ("release", "Try again"), ("waive", "Send anyway"), ("discard", "Discard")]
    assert held.commands.keys() <= dict(rows).keys()
