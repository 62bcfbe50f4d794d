"""The syntax trees of esb/ and plugins/, parsed once for the tests that check rules of the source."""

from __future__ import annotations

import ast
import gc
from collections.abc import Iterator
from functools import cache
from pathlib import Path

from support.paths import ROOT

_BLOCKS = ("body", "orelse", "finalbody", "handlers", "cases")


@cache
def parse_source() -> dict[Path, ast.Module]:
    """The trees by file. They have a million nodes, which each garbage collection would visit."""
    paths = [path for top in ("esb", "plugins") for path in sorted((ROOT / top).rglob("*.py"))]
    gc.collect()
    gc.disable()
    try:
        return {path: ast.parse(path.read_text("utf-8")) for path in paths}
    finally:
        gc.freeze()
        gc.enable()


def walk_statements(node: ast.AST) -> Iterator[ast.AST]:
    """Like `ast.walk`, but without expressions, which are nine nodes in ten."""
    yield node
    for block in _BLOCKS:
        for inner in getattr(node, block, ()):
            yield from walk_statements(inner)
