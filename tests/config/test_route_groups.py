"""An order behind a copy, a request or an event takes nothing from the routes that worked without it (R27)."""

from pathlib import Path

import pytest
from support.small_configs import group_routes, lint_messages, loaded, registry

from esb.config.earlier_groups import earlier_worker_groups
from esb.config.loader import load
from esb.config.route_groups import find_home_groups

HEAD = """esb = 2
defaults.owner = "tests@example.org"
target.log = { memory = "log" }
target.archive = { memory = "archive", order_by = "all" }
target.erp = { memory = "erp", order_by = "all" }
target.stock = { http = "GET https://stock.example.org/", order_by = "all" }
"""
HOMES = 'bus = { broker = "amqp://127.0.0.1:9/plant", homes = true }\n'
STRICT = "defaults.strict = true\n"
"""Before 2.0 this key joined routes behind a tap."""
TAP = '{ tap = "archive" }'


def route(name: str, to: str, step: str = "", source: str = "") -> str:
    source = source or f'memory = "{name}"'
    return f'route.{name} = {{ from = {{ {source} }}, do = [{{ read = "json" }}, {step}], to = ["{to}"] }}\n'


@pytest.mark.parametrize("bus", ["", HOMES])
def test_a_group_keeps_its_name_and_so_its_worker_when_others_join(bus: str, tmp_path: Path) -> None:
    text = HEAD + STRICT + bus + route("orders", "erp", TAP) + route("notes", "log", TAP)
    config = load(tmp_path / "routes.toml", registry(), text_overrides={"routes.toml": text}, snapshot_folder=tmp_path)
    assert earlier_worker_groups(config, has_mark=False) == earlier_worker_groups(config, has_mark=True)
    assert group_routes(config) == {"orders": "target erp", "notes": "target erp"}


def test_a_publisher_joins_no_groups_of_subscribers() -> None:
    subscribers = route("books", "erp", source='topic = "sold.*"') + route("old", "archive", source='topic = "sold.*"')
    groups = group_routes(
        loaded(HEAD + route("shop", "topic:sold.web") + route("till", "topic:sold.till") + subscribers)
    )
    assert (groups["books"], groups["old"]) == ("target erp", "target archive")
    assert groups["shop"] == groups["till"]


@pytest.mark.parametrize("bus", ["", HOMES])
@pytest.mark.parametrize("asked", ['"stock"', '"erp", only_reads = true'])
def test_a_route_that_only_reads_from_an_ordered_target_keeps_all_workers(bus: str, asked: str) -> None:
    assert (
        group_routes(
            loaded(HEAD + bus + route("orders", "log", f'{{ enrich = {asked}, with = "", into = "local.x" }}'))
        )
        == {}
    )


def test_routes_at_different_nodes_keep_their_homes_and_get_a_warning() -> None:
    text = HEAD + HOMES + route("north", "erp", TAP, 'file = "north", node = "one"')
    text += route("south", "archive", source='file = "south", node = "two"')
    homes = {name: group.node for name, group in find_home_groups(loaded(text)).items()}
    assert homes == {"north": "one", "south": "two"}
    assert sum("W318 the routes north, south share" in line for line in lint_messages(text)) == 1


def test_without_strict_older_workers_keep_their_routes() -> None:
    config = loaded(HEAD + route("orders", "erp", TAP) + route("notes", "log", TAP) + route("other", "log"))
    assert list(earlier_worker_groups(config, has_mark=False)) == ["orders"]
    assert group_routes(config) == {"orders": "target erp", "notes": "target erp"}


def test_a_route_without_a_home_joins_one() -> None:
    text = HEAD + HOMES + route("orders", "erp", TAP) + route("notes", "log", TAP)
    assert group_routes(loaded(text)) == {"orders": "target erp", "notes": "target erp"}
    assert not any("W318" in line for line in lint_messages(text))


def test_a_tap_joins_two_homes() -> None:
    text = HEAD + HOMES + route("orders", "erp", TAP) + route("old", "archive")
    homes = {name: group.resources for name, group in find_home_groups(loaded(text)).items()}
    assert homes == dict.fromkeys(["orders", "old"], ("target archive", "target erp"))
    assert list(earlier_worker_groups(loaded(text), has_mark=True)["orders"].resources) == ["target erp"]
