"""Decides whether the keys `"let NAME"` and `"..."` of a map are forms, or the fields that they were in version 0.3."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any, Final

from esb.config.sections.expressions import MESSAGE_VARIABLES
from esb.expressions import Environment, ExpressionProblems
from esb.expressions.syntax.parser import parse
from esb.expressions.syntax.syntax_tree import Macro, Name, Selector, children

COPY_KEY: Final = "..."
LET_KEY: Final = re.compile(r"let +([A-Za-z_][A-Za-z0-9_]*)")
OBJECT_TYPES: Final = ("map", "dyn", "optional_type")
"""The types of an expression whose fields can be copied."""


def uses_named_values(maps: Mapping[str, Any]) -> bool:
    """Whether an expression of these maps reads a name that a `let` gives. Version 0.3 refused such a file."""
    entries = [entry for fields in maps.values() for entry in _entries(fields)]
    names = {found[1] for key, _ in entries if (found := LET_KEY.fullmatch(key))} - MESSAGE_VARIABLES - {"item"}
    for _, value in entries:
        if isinstance(value, str) and any(name in value for name in names):
            with suppress(ExpressionProblems):
                if names & _free_names(parse(value)):
                    return True
    return False


def may_be_copied(written: Any) -> bool:
    """Whether the value of a map's key `"..."` may be meant as a spread: an object whose fields are all copied into the
    result, or a list of such objects. Version 0.3 took no list.
    """
    if not isinstance(written, str):
        return isinstance(written, list)
    try:
        return Environment(variables=MESSAGE_VARIABLES | {"item"}).compile(written).type in OBJECT_TYPES
    except ExpressionProblems:  # it is reported later, or it needs a function of the configuration
        return True


def _entries(table: Mapping[str, Any]) -> Iterator[tuple[str, Any]]:
    """Yields the keys and values of a map's TOML table at any depth, without fixed texts and the names of the maps that
    `each` uses.
    """
    for key, written in table.items():
        values = written if isinstance(written, list) else [written]
        for value in values:
            yield key, value
            match value:
                case {"text": str(), **others} if not others:
                    pass
                case {"each": _, "map": _}:
                    yield from _entries({**value, "map": None})
                case Mapping():
                    yield from _entries(value)


def _free_names(node: Any) -> set[str]:
    if isinstance(node, Name):
        return {node.name}
    if isinstance(node, Macro):
        return _free_names(node.operand) | (set().union(*map(_free_names, node.arguments)) - set(node.variables))
    return set().union(*map(_free_names, (node.value, node.as_index) if isinstance(node, Selector) else children(node)))
