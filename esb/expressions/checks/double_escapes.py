"""Finds an escape by hand in an expression whose value esb escapes itself."""

import re
from collections.abc import Iterator
from typing import Any, Final

from esb.errors import Problem, build_problem
from esb.expressions.syntax.syntax_tree import Call, Constant, ListLiteral, Macro, Ternary, children

ESCAPES: Final = frozendict(
    url=r"^urlEncode\(\)|%[0-9A-F]{2}",
    html=r"^toXml\(\)|<!\[CDATA\[|&(?:amp|lt|gt|quot|apos|nbsp|#\w+);",
    filter=r"\\(?:2[89aA]|5[cC])",
)
"""The pattern of an escape by hand, by the quoting of a template. See `Component.escapes`."""


def double_escapes(tree: Any, pattern: str) -> Iterator[Problem]:
    """Yields W951 if an expression escapes its result by hand, although esb escapes it too. `pattern` matches such
    escapes.
    """
    if not pattern:
        return
    for piece in _pieces(tree):
        if found := re.search(pattern, piece):
            message = f"esb escapes this value itself, so {found[0]} is escaped a second time"
            yield build_problem(
                "W951", message, "write the plain value, without the escaping", waive_if="the receiver decodes it twice"
            )
            return


def _pieces(node: Any) -> Iterator[str]:
    """Yields the constant texts that can become part of an expression's result, to search them for manual escapes.

    The functions that make the rest are yielded as `NAME()`.
    """
    parts: tuple[Any, ...] = ()
    match node:
        case Constant(value=str(text)):
            yield text
        case Call(name="replace" | "regex.replace"):
            parts = children(node)[::2]  # not the text that is searched
        case Call(name="+" | "string" | "join" | "trim" | "orValue") | Macro(name="default" | "optional"):
            parts = children(node)
        case ListLiteral():
            parts = node.items
        case Ternary():
            parts = (node.yes, node.no)
        case Macro(name="map" | "bind"):
            parts = node.arguments[-1:]
        case Call():
            yield f"{node.name}()"
    for part in parts:
        yield from _pieces(part)
