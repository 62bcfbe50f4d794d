"""Applies a rule to each file of the source, and remembers the findings by the hash of the file and of the rule.

So `make check` parses only the files that have changed. All rules share one tree and one walk of each file.
"""

import ast
import gc
import hashlib
import marshal
import os
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import cache, cached_property
from pathlib import Path
from typing import Any

from support.paths import ROOT

FINDINGS = ROOT / ".build" / "rules"
_BLOCKS = ("body", "orelse", "finalbody", "handlers", "cases")


class Source:
    """A file with its path in the project, or the example of a test."""

    def __init__(self, text: str, name: str = "example.py") -> None:
        self.text, self.name = text, name

    @cached_property
    def digest(self) -> str:
        return _hash(self.text)

    @cached_property
    def tree(self) -> ast.Module:
        return ast.parse(self.text, self.name)

    @cached_property
    def nodes(self) -> list[ast.AST]:
        return list(ast.walk(self.tree))


@cache
def read_source(path: Path) -> Source:
    return Source(path.read_text("utf-8", "surrogateescape"), path.relative_to(ROOT).as_posix())


@cache
def list_sources(*folders: str, pattern: str = "*.py") -> list[Source]:
    """The files below these folders of the project; without a folder, below `esb` and `plugins`."""
    return [read_source(path) for top in folders or ("esb", "plugins") for path in sorted((ROOT / top).rglob(pattern))]


def apply_rule(rule: Callable[..., Iterable[Any]], sources: Iterable[Source], *arguments: object) -> dict[str, list]:
    """The findings of `rule(source, *arguments)` by file, for the files that have any.

    Findings and arguments are plain values. A rule must depend only on them, on the source, and on its own module."""
    module = Path(rule.__code__.co_filename)
    stamp = _hash(module.read_text() + Path(__file__).read_text())
    file = FINDINGS / f"{module.stem}.{rule.__name__}.{_hash(repr((arguments, sys.version)))[:16]}"
    known = _load_findings(file).get(stamp, {})
    found = {}
    gc.disable()  # the trees have a million nodes, which each collection would visit
    try:
        for source in sources:
            key = source.name, source.digest
            found[key] = known[key] if key in known else list(rule(source, *arguments))
    finally:
        gc.freeze()
        gc.enable()
    if found != known:
        _save_findings(file, {stamp: found})
    return {name: findings for (name, _), findings in found.items() if findings}


def _hash(text: str) -> str:
    return hashlib.sha256(text.encode(errors="surrogateescape")).hexdigest()


def _load_findings(file: Path) -> dict:
    with suppress(OSError, EOFError, ValueError):
        return marshal.loads(file.read_bytes())
    return {}


def _save_findings(file: Path, findings: dict) -> None:
    file.parent.mkdir(parents=True, exist_ok=True)
    draft = file.with_name(f"{file.name}.{os.getpid()}")
    draft.write_bytes(marshal.dumps(findings))
    draft.replace(file)


def walk_statements(node: ast.AST) -> Iterator[ast.AST]:
    """Like `ast.walk`, but without expressions, which are nine nodes in ten."""
    yield node
    for block in _BLOCKS:
        for inner in getattr(node, block, ()):
            yield from walk_statements(inner)
