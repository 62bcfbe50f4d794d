"""Finds the message fields that an expression reads."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from esb.expressions.syntax_tree import Index, Macro, Name, Select, Selector, children, field_text

_NO_MESSAGE = frozenset(("now", "today", "status", "reply", "i", "state", "Link"))
"""Variables that are no part of a message."""


def fields_of(tree: Any) -> frozenset[str]:
    """Returns the longest paths: `body.Order.Total`, `header["x-channel"]`. A loop variable has its list's path."""
    return frozenset(_paths(tree, {}))


def root_of(path: str) -> str:
    """The variable that a path begins with."""
    return path.partition(".")[0].partition("[")[0]


def _compared_path(node: Index, known_paths: Mapping[str, str | None]) -> Iterator[str]:
    """The path of the field that a selector compares."""
    choice = node.index.choice if isinstance(node.index, Selector) else None
    if choice is not None and choice.field and (path := _path(node.operand, known_paths)) is not None:
        yield path + "".join(map(field_text, choice.field))


def _path(node: Any, known_paths: Mapping[str, str | None]) -> str | None:
    steps: list[str] = []
    while isinstance(node, (Select, Index)):
        if isinstance(node, Select):
            steps.insert(0, field_text(node.field))
        node = node.operand
    if not isinstance(node, Name):
        return None
    root = known_paths.get(node.name) if node.local and not node.named else node.name
    return None if root is None else root + "".join(steps)


def _paths(node: Any, known_paths: Mapping[str, str | None]) -> Iterator[str]:
    match node:
        case Select() | Index() | Name():
            path = _path(node, known_paths)
            if path is not None and root_of(path) not in _NO_MESSAGE:
                yield path
            while isinstance(node, (Select, Index)):
                if isinstance(node, Index):
                    yield from _paths(node.index, known_paths)
                    yield from _compared_path(node, known_paths)
                node = node.operand
            if not isinstance(node, Name):
                yield from _paths(node, known_paths)
        case Macro(operand=operand, variables=variables, arguments=arguments):
            yield from _paths(operand, known_paths)
            under = _path(operand, known_paths)
            inner = {**known_paths, **dict.fromkeys(variables), **({variables[-1]: under} if variables else {})}
            for argument in arguments:
                yield from _paths(argument, inner)
        case _:
            for part in children(node):
                yield from _paths(part, known_paths)
