"""Writes the effective configuration as TOML, with the origin of each value. Pure."""

from collections.abc import Iterator
from typing import Final

from esb.config.toml.writer import format_key, format_value
from esb.config.tools.effective_values import SINGLE_SECTIONS, Node, Value

_ORIGIN_COLUMN: Final = 56
"""The column of the origins, unless a value is longer."""


def format_config(found: dict[str, Node]) -> Iterator[str]:
    """The configuration as TOML, single values first."""
    for key, node in found.items():
        if isinstance(node, Value):
            yield from _format_node(f"{format_key(key)} = ", node, "", "")
    for key, node in found.items():
        if isinstance(node, list):
            for item in node:
                yield from _format_section(f"[[{format_key(key)}]]", item)
        elif isinstance(node, dict) and key in SINGLE_SECTIONS:
            yield from _format_section(f"[{format_key(key)}]", node)
        elif isinstance(node, dict):
            for name, inner in node.items():
                yield from _format_section(f"[{format_key(key)}.{format_key(name)}]", inner)


def _format_section(header: str, node: Node) -> Iterator[str]:
    yield ""
    yield header
    assert isinstance(node, dict)
    for key, inner in node.items():
        yield from _format_node(f"{format_key(key)} = ", inner, "", "")


def _format_node(begin: str, node: Node, indent: str, end: str) -> Iterator[str]:
    """A value with its origin on one line. Sections and lists of sections take several lines."""
    if isinstance(node, Value):
        origin = f"{node.origin}, not {node.over}" if node.over else node.origin
        yield f"{f'{begin}{format_value(node.value)}{end}':<{_ORIGIN_COLUMN}} # {origin}"
    elif isinstance(node, dict):
        yield f"{begin}{{"
        for key, inner in node.items():
            yield from _format_node(f"{indent}  {format_key(key)} = ", inner, f"{indent}  ", ",")
        yield f"{indent}}}{end}"
    else:
        yield f"{begin}["
        for inner in node:
            yield from _format_node(f"{indent}  ", inner, f"{indent}  ", ",")
        yield f"{indent}]{end}"
