"""Every target with `headers` gets its secrets with the delivery, and records none."""

import tomllib

import pytest
from msgspec.structs import replace
from support.small_configs import registry

from esb.config.toml.writer import format_value
from esb.testing import harness as doubles

TARGETS = [
    component
    for (kind, _), component in registry().components.items()
    if kind == "target" and "headers" in component.options.__struct_fields__ and component.check_files is None
]


@pytest.mark.slow
@pytest.mark.parametrize("component", TARGETS, ids=lambda component: component.name)
async def test_a_header_has_its_secret_and_the_record_has_not(component, monkeypatch):
    def record(delivery):
        delivery.exchange.request("there", {"x-shop": delivery.values["headers.x-shop"]})
        recorded.append(delivery.exchange.headers)

    recorded, example = [], tomllib.loads(component.example)
    section = next(item for item in example["target"].values() if component.name in item)
    fixed = {
        key: value.split("{")[0] + "x" if "{" in str(value) and type(value) is str else value
        for key, value in section.items()
    }
    target = fixed | {"headers": {"x-shop": "secret:pin {raw}"}}
    secrets = example.get("secrets", {}) | {"pin": "env:SHOP_PIN"}
    text = f"""esb = 2
defaults = {{ owner = "t@example.org" }}
secrets = {format_value(secrets)}
auth = {format_value(example.get("auth", {}))}
target = {{ t = {format_value(target)} }}
route = {{ r = {{ from = {{ memory = "in" }}, to = ["t"] }} }}"""
    monkeypatch.setenv("SHOP_PIN", "q7")
    monkeypatch.setattr(doubles, "_double_component", lambda double, real: replace(real, open=double.open))
    async with doubles.open_harness(text) as harness:
        harness.targets["t"].answer(record)
        await harness.send("r", "secret:pin")
        await harness.settled()
        assert harness.targets["t"].received[0].values["headers.x-shop"] == "q7 secret:pin"
    assert recorded == [{"x-shop": "*** secret:pin"}]
