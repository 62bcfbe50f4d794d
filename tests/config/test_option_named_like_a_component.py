"""A key that names a component is an option where another component of the same section has an option of that name."""

from collections.abc import Iterable
from contextlib import nullcontext
from typing import Any

from msgspec import Struct
from support.small_configs import BEGIN, errors, loaded

from esb import Component, hook
from esb.plugin.registry import load_plugins


class Options(Struct, frozen=True, forbid_unknown_fields=True):
    address: str
    topic: str
    file: str = ""


def broker(kind: Any, example: str) -> Component[Options]:
    return Component(
        kind=kind, name="pigeon", about="A broker", options=Options, main="address", example=example,
        open=lambda options, context: nullcontext(),
    )  # fmt: skip


class Plugin:
    ESB_API = 1

    @hook
    def esb_sources(self) -> Iterable[Component[Any]]:
        return [broker("source", 'from = { pigeon = "loft", topic = "a" }')]

    @hook
    def esb_targets(self) -> Iterable[Component[Any]]:
        return [broker("target", '[target.x]\npigeon = "loft"\ntopic = "a"')]


PLUGINS = load_plugins(extra=[Plugin()])


def test_the_name_of_a_component_is_an_option_beside_a_component_that_declares_it() -> None:
    target = '[target.x]\nfile = "f"\npigeon = "loft"\ntopic = "b"\n'
    config = loaded(BEGIN + target + '[route.a]\nfrom = { topic = "a", pigeon = "loft" }\nto = "x"\n', plugins=PLUGINS)
    assert config.routes["a"].sources[0].options == Options("loft", "a")
    assert config.targets["x"].options == Options("loft", "b", "f")


def test_a_misspelt_key_beside_such_an_option_is_reported_as_unknown() -> None:
    route = '[route.a]\nfrom = { pigeon = "loft", topic = "a", fille = "f" }\nto = "erp"\n'
    [error] = errors(BEGIN + route, plugins=PLUGINS)
    assert 'E110 route "a": unknown key "fille"; did you mean "file"?' in error


def test_a_route_adds_such_an_option_to_the_source_of_its_template() -> None:
    template = '[template.t.route]\nfrom = { pigeon = "loft" }\nto = "erp"\n'
    config = loaded(BEGIN + template + '[route.a]\ntemplate = "t"\nfrom = { topic = "a" }\n', plugins=PLUGINS)
    assert config.routes["a"].sources[0].options == Options("loft", "a")
