"""`esb render` and `esb graph`: print the effective configuration, or its systems and routes as a graph."""

from pathlib import Path

import click
import msgspec

from esb.cli.config_files import load_config
from esb.cli.options import config_option, json_option
from esb.cli.output import print_response
from esb.cli.terminal import print_document, print_json, print_text
from esb.clock import SystemClock
from esb.config.tools.effective_toml import format_config
from esb.config.tools.effective_values import effective_config, flatten
from esb.config.tools.graph import build_graph
from esb.config.tools.graph_dot import format_dot
from esb.config.tools.systems import build_systems
from esb.engine.routing.component_services import BusServices


@click.command(epilog="Example: esb render; esb render --env prod; esb render --json")
@config_option
@json_option
def render(file: Path | None, as_json: bool) -> None:
    """Print the complete configuration: all files in one, with all defaults, and the origin of each value.

    The output is a valid configuration. Secrets stay references."""
    config, registry = load_config(file)
    config_values = effective_config(config, registry)
    if as_json:
        print_json([{"key": key, **msgspec.structs.asdict(value)} for key, value in flatten(config_values)])
        return
    for line in format_config(config_values):
        print_document(line)


@click.command("graph", epilog="Example: esb graph > routes.dot; esb graph --json")
@config_option
@click.option("--dot", "as_dot", is_flag=True, help="Print the graph for Graphviz; this is the default.")
@json_option
def show_graph(file: Path | None, as_dot: bool, as_json: bool) -> None:
    """Draw a graph of the configuration: systems, the routes between them, their contracts and owners."""
    if as_dot and as_json:
        raise click.UsageError("use either --dot or --json")
    config, registry = load_config(file)
    graph = build_graph(config)
    system_map = build_systems(config, BusServices(config, registry, SystemClock()).context)
    response = {**msgspec.structs.asdict(graph), "system_map": system_map}
    print_response(response, as_json, lambda _: print_text(format_dot(config, graph, system_map).removesuffix("\n")))
