"""Writes the graph of a configuration in the DOT language of Graphviz."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from esb.config.model import Config
from esb.config.tools.graph import Graph, RouteLinks, System, describe_end
from esb.config.tools.systems import SystemMap
from esb.groups import group_pairs

LINE_BREAK: Final = "\n"


def format_dot(config: Config, graph: Graph, system_map: SystemMap) -> str:
    """Draws each system as a frame around its sources and targets, routes as ellipses, and contracts as notes."""
    lines = [f"  {line}" for line in _dot_lines(config, graph, system_map)]
    return "\n".join(["digraph esb {", "  rankdir = LR", *lines, "}\n"])


def _dot_lines(config: Config, graph: Graph, system_map: SystemMap) -> Iterator[str]:
    feeders = {links.name: _list_feeders(links, config, system_map) for links in graph.routes}
    drawn = {node for nodes in feeders.values() for node in nodes}
    for end in graph.systems:
        side = end.kind.partition(" ")[0]
        node = _node(side, end.name)
        if side != "from" or node in drawn:
            drawn.add(node)
            yield from _draw_end(node, end)
    systems = _find_systems(config, system_map)
    for system, nodes in group_pairs((name, node) for node, name in systems.items() if node in drawn).items():
        yield f"subgraph {_quote('cluster', system)} {{ label = {_quote(system)}; {'; '.join(nodes)} }}"
    for contract in graph.contracts:
        yield f"{_quote('contract', contract)} [shape = note, label = {_quote(contract)}]"
    for links in graph.routes:
        yield from _draw_route(links, feeders[links.name])


def _list_feeders(links: RouteLinks, config: Config, system_map: SystemMap) -> list[str]:
    """The nodes that a route reads. A queue that other routes fill appears only as their target."""
    sources = config.routes[links.name].sources
    joins = [join for join in system_map.joins if links.name in join.readers]
    ends = list(links.sources)
    for position in {position for join in joins for position in join.readers[links.name]}:
        ends.remove(describe_end(sources[position]))
    filling = {target for join in joins for targets in join.writers.values() for target in targets}
    return [_node("from", end) for end in ends] + [_node("to", target) for target in sorted(filling)]


def _find_systems(config: Config, system_map: SystemMap) -> Mapping[str, str]:
    """The system of the node of each source and target."""
    systems = {}
    for route in system_map.routes:
        for use in route.uses:
            if use.role == "from":
                source = config.routes[route.name].sources[use.position]
                systems[_node("from", describe_end(source))] = use.system
            elif use.target:
                systems[_node("to", use.target)] = use.system
    return systems


def _draw_end(node: str, end: System) -> Iterator[str]:
    label = _quote(end.name, end.about, end.owner, separator=LINE_BREAK)
    shape = "cds" if end.kind == "topic" else "box"
    yield f"{node} [shape = {shape}, label = {label}]"
    yield from (f"{node} -> {_quote('to', name)} [style = dashed]" for name in end.members)


def _draw_route(links: RouteLinks, feeders: Sequence[str]) -> Iterator[str]:
    route = _quote("route", links.name)
    review = links.review_by and f"review by {links.review_by}"
    label = _quote(links.name, links.about, links.owner, links.contact, links.runbook, review, separator=LINE_BREAK)
    yield f"{route} [shape = ellipse, label = {label}]"
    yield from (f"{feeder} -> {route}" for feeder in feeders)
    yield from (f"{_quote('contract', name)} -> {route} [style = dotted]" for name in links.contracts)
    for end, cases in links.to.items():
        yield f"{route} -> {_node('to', end)}" + (f" [label = {_quote(*cases, separator=', ')}]" if cases else "")


def _node(side: str, name: str) -> str:
    """The id of the node of a system, a route or a topic."""
    kind = next((kind for kind in ("route", "topic") if name.startswith(f"{kind}:")), "")
    return _quote(kind, name.removeprefix(f"{kind}:")) if kind else _quote(side, name)


def _quote(*parts: str, separator: str = " ") -> str:
    """A quoted string of Graphviz. Empty parts are left out."""
    text = separator.join(filter(None, parts)).replace("\\", "\\\\").replace('"', '\\"')
    return '"' + text.replace("\n", "\\n") + '"'
