"""The tools know the targets behind each link. Rights, the status field `to` and metrics stay with their own."""

from pathlib import Path

import pytest
from support.page_bus import open_page_bus
from support.users import USERS, bearer

from esb.admin.monitoring.part_status import list_route_recipients
from esb.config.loader import load
from esb.config.model import Config
from esb.config.tools.affected_routes import affected_routes, routes_by_target
from esb.config.tools.plugin_usage import find_plugin_usage
from esb.plugin.registry import load_plugins
from esb.testing.config_tests import restrict_to_routes
from esb.testing.harness import write_config

REGISTRY = load_plugins()
CONFIG = """esb = 2
[defaults]
owner = "ops"
[map.line]
plant = '"A"'
[target.erp]
http = "POST http://127.0.0.1:1/erp"
do = [{ tap = "archive" }]
[target.archive]
memory = "archive"
do = [{ map = "line" }, { write = "csv" }]
[target.first]
memory = "first"
[target.second]
memory = "second"
[target.group]
any_of = ["first", "second"]
[target.bank]
memory = "bank"
[route.orders]
from = { memory = "orders" }
do = [{ read = "json" }, { enrich = "erp", with = "{body}", into = "local.got" }]
to = ["group", "topic:sold"]
[route.billing]
from = { topic = "sold" }
to = ["bank"]
"""


@pytest.fixture
def config(tmp_path: Path) -> Config:
    return load(write_config(tmp_path, CONFIG, {}), REGISTRY)


def test_a_test_opens_the_target_that_an_asked_target_taps(config: Config) -> None:
    assert "archive" in restrict_to_routes(config, ["orders"]).targets


def test_a_map_of_that_target_changes_the_route(config: Config) -> None:
    changed = load(config.file, REGISTRY, text_overrides={config.file.name: CONFIG.replace('"A"', '"B"')})
    assert affected_routes(config, changed) == {"orders"}


def test_a_route_uses_the_plugins_of_that_target(config: Config) -> None:
    plugin = next(plugin for plugin in REGISTRY.plugins if "codec csv" in plugin.components)
    assert find_plugin_usage(config, REGISTRY)[plugin.name].routes == ["orders"]


def test_a_right_for_a_route_ends_at_a_topic(config: Config) -> None:
    senders = routes_by_target(config)
    assert senders.pop("bank") == {"billing"}
    assert senders == {name: {"orders"} for name in ("erp", "archive", "group", "first", "second")}


def test_the_status_names_no_members_and_no_targets_of_subscribers(config: Config) -> None:
    assert set(list_route_recipients(config)["orders"]) == {"erp", "archive", "group", "topic:sold"}


async def test_metrics_do_not_join_a_publisher_with_the_target_of_its_subscriber(tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, CONFIG + USERS) as bus:
        text = await (await bus.client.get("/metrics", headers=bearer("otto"))).text()
    of_bank = [line for line in text.splitlines() if 'target="bank"' in line]
    assert of_bank
    assert not any('route="orders"' in line for line in of_bank)
