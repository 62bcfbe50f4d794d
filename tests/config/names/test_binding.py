"""A bound configuration has the stored name wherever the engine reads a route or a target."""

from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import pytest
from msgspec import Struct
from support.links import WAYS, config_text
from support.small_configs import BEGIN, loaded

from esb.config.loader import load_with_problems
from esb.config.model import Config
from esb.config.names.binding import bind
from esb.config.sections.callable_routes import reads_status
from esb.config.tools.affected_routes import places_of_route, routes_by_target
from esb.config.tools.hot_reload_rules import targets_to_open
from esb.config.with_plugins import load_config_plugins
from esb.message.part_names import NO_NAMES, Names

EXAMPLES = sorted((Path(__file__).parents[3] / "examples").glob("*/routes.toml"))
STAY_WRITTEN = {
    "place", "options", "names", "unbound", "raw_values", "tests", "users", "groups", "templates", "connections",
    "known_fields", "named_columns", "Config.rows", "row_templates", "RowEnding.to",
}  # fmt: skip
OTHER_THINGS = {
    "component", "bus", "secrets", "auth", "retry", "maps", "lookups", "decisions", "topics", "topic", "channels",
    "notify", "var", "keys", "decision", "field_classes", "compiled_schemas", "CaseSpec.name", "match",
}  # fmt: skip
"""These may have the same name as a route or a target."""


def list_texts(value: Any, path: str = "") -> Iterator[tuple[str, str]]:
    if isinstance(value, Struct):
        for field in value.__struct_fields__:
            full = f"{type(value).__name__}.{field}"
            if {field, full}.isdisjoint(STAY_WRITTEN | OTHER_THINGS):
                yield from list_texts(getattr(value, field), full)
    elif isinstance(value, Mapping):
        yield from list_texts(list(value.items()), path)
    elif isinstance(value, list | tuple | frozenset):
        for item in value:
            yield from list_texts(item, path)
    elif isinstance(value, str):
        yield path, value.removeprefix("route:")


def check_binding(config: Config) -> None:
    routes = {f"first-{name}": name for name in config.routes}
    targets = {f"first-{name}": name for name in config.targets}
    bound = bind(config, Names(routes, targets))
    written = {*config.routes, *config.targets}
    assert {(path, text) for path, text in list_texts(bound) if text in written} == set()
    assert {targets[name] for name in routes_by_target(bound)} == set(routes_by_target(config))
    for stored, name in routes.items():
        assert places_of_route(bound, stored) == places_of_route(config, name)
        for step in bound.routes[stored].do:
            columns = config.named_columns.get(step.place_in(f"route.{name}"))
            assert bound.named_columns.get(step.place_in(f"route.{stored}")) == columns
    assert bind(bound, NO_NAMES) == config


@pytest.mark.parametrize("file", EXAMPLES, ids=lambda file: file.parent.name)
def test_no_written_name_is_left_in_an_example_project(file: Path) -> None:
    config, _ = load_with_problems(file, load_config_plugins(file), {})
    assert config is not None
    assert config.routes
    check_binding(config)


@pytest.mark.parametrize("way", WAYS)
def test_no_written_name_is_left_on_a_way(way: str) -> None:
    check_binding(loaded(config_text(way)))


def test_no_written_name_is_left_in_probes_and_defaults() -> None:
    probe = """defaults.digests = "next"
[[probe]]
name = "alive"
route = "first"
every = "1m"
given = { text = "{}" }
to = { erp = "erp" }
expect = { delivered = { erp = 1 } }
"""
    check_binding(loaded(config_text("handover") + probe))


def test_without_a_rename_the_configuration_stays_the_same_object() -> None:
    config = loaded(config_text("to"))
    assert bind(config, Names()) is config is config.written


def test_only_a_source_without_a_name_takes_the_stored_name_of_its_route() -> None:
    sources = '{ timer = "new", every = "1h" }, { every = "2h" }, { topic = "sold" }, { topic = "paid", name = "own" }'
    config = bind(loaded(f'{BEGIN}[route.new]\nfrom = [{sources}]\nto = ["erp"]\n'), Names({"old": "new"}))
    assert [source.name or source.main_value for source in config.sources] == ["new", "old-2", "old", "own"]


def test_the_rename_of_a_route_opens_no_target_again() -> None:
    config = loaded(config_text("member"))
    assert targets_to_open(config, bind(config, Names({"old": "first"}))) == []


def test_a_renamed_target_still_reads_the_status_of_a_response() -> None:
    config = loaded(config_text("response", 'http = "PUT http://erp.example.org/{source.status}"'))
    assert reads_status(bind(config, Names(targets={"sap": "erp"})), "next")


def test_a_text_gets_each_written_name_once() -> None:
    names = Names({"a": "b", "b": "c"}, {"a": "t"})
    text = 'route a, Route "b", route.a.1, target route:a, --target a, sources reset a, route a-2, reroute a'
    shown = 'route b, Route "c", route.b.1, target route:b, --target t, sources reset b, route a-2, reroute a'
    assert names.in_text(text) == shown
