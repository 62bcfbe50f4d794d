"""Which routes remember, which belong together, and what a group without homes is told."""

from pathlib import Path

import pytest

from esb.config.lint.homes import with_broker
from esb.config.loader import load, load_with_warnings
from esb.config.model import Config
from esb.config.route_groups import find_home_groups, is_read_at_home
from esb.errors import ConfigError
from esb.plugin.registry import load_plugins
from esb.testing.harness import write_config

HEAD = """esb = 2
[bus]
broker = "amqp://127.0.0.1"
%s
[defaults]
owner = "tests@example.org"
[target.shop]
http = "PUT https://shop.example.org/prices/{body.sku}"
[target.erp]
memory = "erp"
"""
ONCE = 'once = "{body.id}"'


def route(name: str, to: str = "erp", source: str = "", more: str = "", steps: str = "") -> str:
    source = source or f'http = "POST /{name}"'
    return f'[route.{name}]\nfrom = {{ {source} }}\ndo = [{{ read = "json" }}{steps}]\nto = ["{to}"]\n{more}\n'


def read(folder: Path, routes: str, key: str = "homes = true") -> Config:
    return load(write_config(folder, HEAD % key + routes, {}), load_plugins())


def warnings(config: Config, *codes: str) -> list[str]:
    _, found = load_with_warnings(config.file, load_plugins(), {}, config.folder)
    return [item.message for item in found if item.code in ("W318", *codes)]


@pytest.mark.parametrize(
    ("routes", "groups"),
    [
        (route("a", "shop") + route("b", "shop"), ["ab"]),
        (route("a", more=ONCE) + route("b", more=f'{ONCE}\norder_by = "{{body.id}}"'), ["a", "b"]),
        (route("a", "route:b") + route("b", source="route = true", more=ONCE), ["ab"]),
        (route("a", "topic:t") + route("b", "shop", 'topic = "t"') + route("c", source='topic = "t"'), ["ab"]),
        (route("a", source='file = "in"', steps=', { split = "body" }'), ["a"]),
        (route("a", steps=', { gather = "{body.id}", until = { max_age = "1h" } }'), ["a"]),
    ],
    ids=["one target", "once", "behind a route", "behind a topic", "files", "gather"],
)
def test_routes_that_remember_get_a_home(tmp_path: Path, routes: str, groups: list[str]) -> None:
    config = read(tmp_path, routes + route("plain"))
    assert sorted({"".join(group.routes) for group in find_home_groups(config).values()}) == groups
    assert not warnings(config, "W310", "W785")
    assert not find_home_groups(read(tmp_path, routes + route("plain"), "homes = false"))


@pytest.mark.parametrize(("key", "blocking"), [("", ["W318"]), ("homes = true", []), ("homes = false", [])])
def test_a_group_must_say_whether_it_has_homes(tmp_path: Path, key: str, blocking: list[str]) -> None:
    group = read(tmp_path, route("plain"), key)
    one_box = load(write_config(tmp_path, group.file.read_text().replace("broker =", "#"), {}), load_plugins())
    assert list_blocking(one_box) == list_blocking(with_broker("embedded", one_box)) == []
    assert list_blocking(group) == list_blocking(with_broker("amqp://127.0.0.1", one_box)) == blocking


def list_blocking(config: Config) -> list[str]:
    return [item.code for item in config.warnings if item.is_blocking]


def test_only_one_node_can_be_chosen_for_routes_that_belong_together(tmp_path: Path) -> None:
    first = route("b", "shop", 'file = "b", node = "one"')
    with pytest.raises(ConfigError, match="E319"):
        read(tmp_path, first + route("a", "shop", 'file = "a", node = "two"'))
    config = read(tmp_path, first + route("a", "shop", 'file = "a", node = "two", placement = "every node"'))
    assert find_home_groups(config)["a"].node == "one"


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ('file = "in"', True),
        ('file = "in", placement = "every node"', False),
        ('amqp = "amqp://127.0.0.1", queue = "q"', True),
        ('topic = "t", bus = "other"', True),
        ('topic = "t"', False),
        ('http = "POST /a"', False),
    ],
)
def test_a_source_whose_input_can_wait_is_read_only_at_home(tmp_path: Path, source: str, expected: bool) -> None:
    (spec,) = read(tmp_path, route("a", source=source, more=ONCE)).routes["a"].sources
    assert is_read_at_home(spec) is expected
