"""A possessive repeat of a group is written `(?>...)*+`.

Python 3.11.0 to 3.11.4 do not go back after a failed round of `(?:...)*+` (CPython issues 100061 and 106052). An
atomic group goes back by itself. `(?>(?:...)*)` is right too, but needs memory for every round.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator

import pytest
from support.source_rules import Source, apply_rule, list_sources

INSERTED = "%s"
TOKEN = re.compile(
    r"(?P<possessive>(?:[*+?]|\{(?:[\d,]|%[sd])+\})\+)|\\.|\[\^?\]?(?:\\.|[^\]\\])*\]|\(\?>|%[sb]|\{\w*\}|.", re.DOTALL
)


def texts_in(node: ast.AST) -> Iterator[str]:
    """Yields every literal text. Each part that is known only at run time becomes `INSERTED`."""
    match node:
        case ast.Constant(str() | bytes() as value):
            yield value if isinstance(value, str) else value.decode("latin-1")
        case ast.JoinedStr(parts):
            yield "".join(part.value if isinstance(part, ast.Constant) else INSERTED for part in parts)
            yield from (text for part in parts if isinstance(part, ast.FormattedValue) for text in texts_in(part))
        case ast.BinOp(left, ast.Add(), right):
            yield from texts_in(left)
            yield from (INSERTED + text for text in texts_in(right))
        case _:
            yield from (text for child in ast.iter_child_nodes(node) for text in texts_in(child))


def has_unsafe_repeat(pattern: str) -> bool:
    """Whether a possessive repeat follows a group that is not atomic, or an inserted part, which may be one."""
    openings: list[str] = []
    follows_group = False
    for token in TOKEN.finditer(pattern):
        if token["possessive"] and follows_group:
            return True
        follows_group = re.fullmatch(r"%[sb]|\{\w*\}", token[0]) is not None
        if token[0] in ("(", "(?>"):
            openings.append(token[0])
        elif token[0] == ")":
            follows_group = not openings or openings.pop() == "("
    return False


def unsafe_patterns(source: Source) -> list[str]:
    return [text for text in texts_in(source.tree) if has_unsafe_repeat(text)]


def test_every_possessive_group_is_atomic() -> None:
    sources = [source for source in list_sources("esb", "plugins", "examples") if re.search(r"[*+?}]\+", source.text)]
    assert "plugins/formats/edi/scanner.py" in [source.name for source in sources]
    assert apply_rule(unsafe_patterns, sources) == {}


@pytest.mark.parametrize(
    "source",
    [
        '"(?:ab)*+"',
        'b"(ab)++"',
        '"(?:ab)?+"',
        '"(?:ab){2,}+"',
        '"(?>(?:a[(]b)*+)"',
        'f"(?:{one})++"',
        'f"{one}++"',
        'f"(?:ab){{{least},}}+"',
        'b"%b*+" % one',
        '"{}*+".format(one)',
        'one + "*+"',
        '"(?:" + one + ")*+"',
    ],
)
def test_a_possessive_group_is_found_however_its_pattern_is_built(source: str) -> None:
    assert unsafe_patterns(Source(source))


@pytest.mark.parametrize("source", ['"(?>a(?:b|c))*+"', r'r"\)*+"', '"[)*+]"', 'f"[^{end}]*+"', r'r"(\d++)"'])
def test_an_atomic_group_and_a_single_character_may_repeat_possessively(source: str) -> None:
    assert not unsafe_patterns(Source(source))
