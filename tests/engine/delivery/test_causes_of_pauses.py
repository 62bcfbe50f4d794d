"""The kind of a pause follows from its cause, whatever the words of its reason are."""

from pathlib import Path

import pytest
from support.order_bus import open_bus, send
from support.own_sentences import REASONS
from support.small_configs import registry

from esb.admin.control_bus import create_control_bus
from esb.admin.monitoring.part_activity import show_activity
from esb.config.loader import load
from esb.testing.harness import Harness, open_config_harness, open_harness, write_config

CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
open_after = 1
probe_every = "7m"
[route.orders]
from = { memory = "orders" }
to = ["erp"]
"""


async def count_open_circuits(bus: Harness) -> int:
    return (await show_activity(create_control_bus(bus.bus), {"scope": "target", "name": "erp"}))["open_circuits"]


@pytest.mark.slow
async def test_the_pause_of_an_operator_is_no_open_circuit(tmp_path: Path) -> None:
    async with open_bus(tmp_path) as bus:
        for reason in REASONS:
            await bus.bus.pauses.pause("target", "erp", reason, by="ann")
            assert await count_open_circuits(bus) == 0, reason


async def test_an_open_circuit_is_one_after_a_restart(tmp_path: Path) -> None:
    config = load(write_config(tmp_path, CONFIG, {}), registry())
    async with open_config_harness(config, registry(), tmp_path) as bus:
        bus.targets["erp"].answer("502")
        await send(bus)
    async with open_config_harness(config, registry(), tmp_path) as bus:
        assert (await count_open_circuits(bus), bus.bus.outbound.lanes["erp"].flow.pause.probe) == (1, 420)


async def test_the_pause_of_an_operator_outlasts_one_of_the_configuration_with_the_same_reason() -> None:
    async with open_harness(f'{CONFIG}paused = "stocktaking"') as bus:
        await bus.bus.pauses.pause("route", "orders", "stocktaking", by="ann")
        await bus.apply_config(CONFIG)
        assert [state.paused for state in bus.bus.inbound.sources] == ["stocktaking"]
