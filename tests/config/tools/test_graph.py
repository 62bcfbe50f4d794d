"""`esb graph`: the configuration as systems, routes, contracts and owners."""

import json
from pathlib import Path

from click.testing import CliRunner
from support.small_configs import HEAD, written

from esb.cli import esb

CONFIG = f"""{HEAD}
[target.erp]
memory = "erp"
about = 'The "old" one'
[route.orders]
from = {{ http = "POST /orders" }}
do = [{{ read = "json" }}, {{ check = "order@1" }}]
cases = [{{ name = "big", when = 'body.x > 1', to = ["erp", "route:audit"] }}, {{ otherwise = true, to = "erp" }}]
[route.audit]
owner = "audit@example.org"
from = {{ route = true }}
to = "erp"
"""


def drawn(folder: Path, *options: str, config: str = CONFIG) -> str:
    """The output of `esb graph`."""
    result = CliRunner().invoke(esb, ["graph", "-f", str(written(folder, config)), *options])
    assert result.exit_code == 0, result.output
    return result.output


def test_the_graph_as_json_names_systems_routes_contracts_and_owners(tmp_path: Path) -> None:
    found = json.loads(drawn(tmp_path, "--json"))
    assert [(system["name"], system["kind"]) for system in found["systems"]] == [
        ("http POST /orders", "from http"),
        ("erp", "to memory"),
    ]
    assert found["routes"][0]["to"] == {"erp": ["big", "case-2"], "route:audit": ["big"]}
    assert found["contracts"] == {"order@1": ["orders"]}
    assert found["owners"] == {"tests@example.org": ["orders"], "audit@example.org": ["audit"]}


def test_the_graph_for_graphviz_joins_them(tmp_path: Path) -> None:
    lines = [line.strip() for line in drawn(tmp_path, "--dot").splitlines()]
    assert lines[0] == "digraph esb {" and lines[-1] == "}"
    assert '"to erp" [shape = box, label = "erp\\nThe \\"old\\" one\\ntests@example.org"]' in lines
    assert '"from http POST /orders" -> "route orders"' in lines
    assert '"contract order@1" -> "route orders" [style = dotted]' in lines
    assert '"route orders" -> "route audit" [label = "big"]' in lines
    assert drawn(tmp_path) == drawn(tmp_path, "--dot")


TOPICS = f"""{HEAD}
[target.erp]
memory = "erp"
[topic."order.created"]
about = "An order was taken"
[route.shop]
from = {{ memory = "shop" }}
to = ["topic:order.created", "topic:order.paid"]
[route.books]
from = {{ topic = "order.*" }}
to = ["erp"]
"""


def test_a_topic_joins_those_who_publish_with_those_who_subscribe(tmp_path: Path) -> None:
    lines = [line.strip() for line in drawn(tmp_path, "--dot", config=TOPICS).splitlines()]
    assert '"topic order.created" [shape = cds, label = "topic:order.created\\nAn order was taken"]' in lines
    assert '"route shop" -> "topic order.paid"' in lines
    assert '"topic order.created" -> "route books"' in lines
    assert '"topic order.paid" -> "route books"' in lines
