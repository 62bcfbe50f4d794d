"""`render graph`: prints the effective configuration, or its systems and routes as a graph."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Final

import click
import msgspec

from esb.cli.config_files import load_config
from esb.cli.options import config_option, json_option
from esb.cli.output import print_response
from esb.cli.terminal import print_document, print_json, print_text
from esb.config.toml.writer import format_key, format_value
from esb.config.tools.effective_values import Node, Value, effective_config, flatten
from esb.config.tools.graph import build_graph, format_dot

_ORIGIN_COLUMN: Final = 56
"""The column of the origins, unless a value is longer."""
_SINGLE_TABLES: Final = ("esb", "bus", "defaults", "secrets", "namespaces", "var")


@click.command(epilog="Example: esb render; esb render --env prod; esb render --json")
@config_option
@json_option
def render(file: Path | None, as_json: bool) -> None:
    """Print the complete configuration: all files in one, with all defaults, and the origin of each value.

    The output is a valid configuration. Secrets stay references."""
    config, registry = load_config(file)
    config_values = effective_config(config, registry)
    if as_json:
        rows = [{"key": key, **msgspec.structs.asdict(value)} for key, value in flatten(config_values)]
        print_json(rows)
        return
    for line in format_config(config_values):
        print_document(line)


def format_config(found: dict[str, Node]) -> Iterator[str]:
    """The configuration as TOML, single values first."""
    for key, node in found.items():
        if isinstance(node, Value):
            yield from _format_entry(key, node, "")
    for key, node in found.items():
        if isinstance(node, list):
            for item in node:
                yield from _format_table(f"[[{format_key(key)}]]", item)
        elif isinstance(node, dict) and key in _SINGLE_TABLES:
            yield from _format_table(f"[{format_key(key)}]", node)
        elif isinstance(node, dict):
            for name, inner in node.items():
                yield from _format_table(f"[{format_key(key)}.{format_key(name)}]", inner)


def _format_table(header: str, node: Node) -> Iterator[str]:
    yield ""
    yield header
    assert isinstance(node, dict)
    for key, inner in node.items():
        yield from _format_entry(key, inner, "")


def _format_entry(key: str, node: Node, indent: str) -> Iterator[str]:
    yield from _format_node(f"{indent}{format_key(key)} = ", node, indent, "")


def _format_node(begin: str, node: Node, indent: str, end: str) -> Iterator[str]:
    """A value with its origin on one line. Tables and lists of tables take several lines."""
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


@click.command("graph", epilog="Example: esb graph > routes.dot; esb graph --json")
@config_option
@click.option("--dot", "as_dot", is_flag=True, help="Print the graph for Graphviz; this is the default.")
@json_option
def show_graph(file: Path | None, as_dot: bool, as_json: bool) -> None:
    """Draw a graph of the configuration: systems, the routes between them, their contracts and owners."""
    if as_dot and as_json:
        raise click.UsageError("use either --dot or --json")
    found = build_graph(load_config(file)[0])
    print_response(found, as_json, lambda graph: print_text(format_dot(graph).removesuffix("\n")))
