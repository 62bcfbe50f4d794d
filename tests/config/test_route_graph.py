"""A walk over the routes follows only the kinds of edge that its caller names."""

from typing import get_args

import pytest
from support.small_configs import registry

from esb.config.loader import load
from esb.config.route_graph import Edge, RouteGraph

CONFIG = """
esb = 2
[defaults]
owner = "shop"
[target.erp]
http = "POST http://127.0.0.1:1/"
dead_letters = "route:dead"
[target.audit]
memory = "audit"
dead_letters = "route:dead-copy"
[route.dead-copy]
from = { route = true }
to = ["out"]
[route.dead]
from = { route = true }
to = ["out"]
[route.first]
from = { memory = "in" }
do = [{ tap = "audit" }, { enrich = "route:call", into = "answer", with = "{body}" }]
to = ["route:handover", "topic:order.new", { target = "erp", response = "route:response" }]
[target.out]
memory = "out"
[route.handover]
from = { route = true }
to = ["out"]
[route.response]
from = { route = true }
to = ["out"]
[route.call]
from = { route = true }
do = [{ reply = "{body}" }]
[route.topic]
from = [{ topic = "order.*" }, { route = true }]
[[route.topic.cases]]
when = "size(header) > 9"
to = ["route:last"]
[route.last]
from = { route = true }
to = ["route:topic"]
"""


@pytest.fixture(scope="module")
def routes(tmp_path_factory):
    file = tmp_path_factory.mktemp("graph") / "routes.toml"
    file.write_text(CONFIG)
    return load(file, registry()).routes


@pytest.mark.parametrize("edge", get_args(Edge))
def test_a_graph_has_only_its_kinds_of_edge(routes, edge):
    graph = RouteGraph(routes, (edge,))
    entered = edge.replace(" ", "-")
    assert [route.name for route in graph.reached(["first"])] == ["first", entered]
    assert {"first", entered} == graph.feeding([entered])
    assert graph.preceding()[entered] == ["first"]


def test_a_walk_ends_in_a_circle_and_leaves_out_unknown_names(routes):
    paths = RouteGraph(routes).paths(["first", "unknown"])
    assert (paths.keys(), paths["last"]) == (routes.keys(), ["first", "topic", "last"])
