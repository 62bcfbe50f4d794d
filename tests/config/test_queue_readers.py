"""One process reads a queue whose messages lead to an order."""

import re
from pathlib import Path

import pytest

from esb.config.loader import load
from esb.config.specs.components import SourceSpec
from esb.plugin.registry import load_plugins
from esb.testing.harness import write_config

REGISTRY = load_plugins()
LISTENERS = {"as2", "http", "memory", "mllp", "smtp", "soap", "tcp", "topic"}
PARTITIONED = {"kafka"}
QUEUES = [
    name
    for name in REGISTRY.names("source")
    if REGISTRY.get("source", name).placement == "every node" and name not in LISTENERS | PARTITIONED
]
CONFIG = """esb = 2
[defaults]
owner = "tests@example.org"
[secrets]
access = "env:PATH"
login = "env:PATH"
[target.plain]
memory = "plain"
[target.ordered]
memory = "ordered"
order_by = "all"
[target.put]
http = "PUT https://erp.example.org/prices/{body.sku}"
[route.prices]
do = [{ read = "json" }]
"""
ORDERS = {
    "target": 'to = ["ordered"]',
    "overwrite": 'to = ["put"]',
    "route": 'order_by = "{body.sku}"\nto = ["plain"]',
    "second route": 'to = ["route:next"]\n[route.next]\nfrom = { route = true }\nto = ["ordered"]',
    "subscriber": 'to = ["topic:price"]\n[route.next]\nfrom = { topic = "price", name = "n" }\nto = ["ordered"]',
    "topic": 'to = ["topic:price"]\n[topic.price]\npartition_by = "{body.sku}"',
}


def source_of(folder: Path, kind: str, rest: str, keys: str = "") -> SourceSpec:
    line = re.findall(r"from = \{.*(?= \})", REGISTRY.get("source", kind).example)[0]
    return load(write_config(folder, f"{CONFIG}{line}{keys} }}\n{rest}\n", {}), REGISTRY).routes["prices"].sources[0]


@pytest.mark.parametrize("kind", QUEUES)
def test_each_kind_of_queue_has_one_reader_only_before_an_order(kind: str, tmp_path: Path) -> None:
    assert source_of(tmp_path, kind, ORDERS["overwrite"]).runs_on_one_node
    assert not source_of(tmp_path, kind, 'to = ["plain"]').runs_on_one_node


@pytest.mark.parametrize("order", ORDERS)
def test_each_kind_of_order_gives_a_queue_one_reader(order: str, tmp_path: Path) -> None:
    assert source_of(tmp_path, "amqp", ORDERS[order]).runs_on_one_node


@pytest.mark.parametrize(("kind", "keys"), [("amqp", ', placement = "every node"'), ("kafka", ""), ("http", "")])
def test_an_explicit_placement_partitions_and_listeners_keep_all_readers(kind: str, keys: str, tmp_path: Path) -> None:
    assert not source_of(tmp_path, kind, ORDERS["target"], keys).runs_on_one_node
