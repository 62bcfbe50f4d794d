"""An upgrade never moves a home by itself."""

from pathlib import Path

import pytest
from support.small_configs import loaded
from support.store_builders import opened

from esb.config.model import Config
from esb.engine.store.outbox.home_records import HomeClaim
from esb.errors import ConfigError
from esb.features.cluster.nodes.home_upgrade import find_moves, require_unmoved_homes

CONFIG = """esb = 2
bus = { broker = "amqp://127.0.0.1:9/plant", homes = true }
defaults.owner = "tests@example.org"
target.archive = { memory = "archive", order_by = "all" }
target.erp = { memory = "erp", order_by = "all" }
route.notes = { from = { file = "notes"NOTES }, to = ["archive"] }
route.orders = { from = { file = "orders"ORDERS }, do = [{ tap = "archive" }], to = ["erp"] }
"""


def config_with(**nodes: str) -> Config:
    text = CONFIG
    for route in ("notes", "orders"):
        text = text.replace(route.upper(), f', node = "{nodes[route]}"' if route in nodes else "")
    return loaded(text)


def claims_with(erp: str) -> dict[str, HomeClaim]:
    return {"target archive": HomeClaim(("one",), "one"), "target erp": HomeClaim((erp,), erp)}


@pytest.mark.parametrize(
    ("erp", "nodes", "moved"),
    [
        ("one", {}, ""),
        ("two", {}, "orders from node two to node one"),
        ("two", {"notes": "one"}, "orders from node two to node one"),
        ("two", {"orders": "two"}, "notes from node one to node two"),
        ("two", {"orders": "one"}, ""),
        ("two", {"notes": "one", "orders": "two"}, ""),
    ],
)
def test_only_a_route_that_names_its_node_may_move(erp: str, nodes: dict[str, str], moved: str) -> None:
    problems = list(find_moves(config_with(**nodes), claims_with(erp)))
    assert [moved in problem.message for problem in problems] == ([True] if moved else [])


async def test_only_the_first_start_is_refused(tmp_path: Path) -> None:
    async with opened(tmp_path) as store:
        with pytest.raises(ConfigError, match='W318.*node = "two"'):
            await require_unmoved_homes(store, config_with(), claims_with("two"))
        await require_unmoved_homes(store, config_with(orders="one"), claims_with("two"))
        await require_unmoved_homes(store, config_with(), claims_with("two"))
