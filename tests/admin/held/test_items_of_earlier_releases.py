"""An item that an earlier release has held stays held after a newer value, so that a person can still insist on it."""

import sqlite3
from contextlib import closing

import pytest

from esb.admin.control_bus import create_control_bus
from esb.admin.held.dead_letter_commands import list_held, release_held
from esb.admin.held.outdated_watch import OutdatedWatch
from esb.config.loader import load
from esb.plugin.registry import load_plugins
from esb.testing.harness import open_config_harness, write_config

pytestmark = pytest.mark.slow

CONFIG = """esb = 2
[target.shop]
owner = "tests@example.org"
http = "PUT http://127.0.0.1:9/p/{body.sku}"
[route.prices]
owner = "tests@example.org"
from = { memory = "prices" }
do = [{ read = "json" }]
to = ["shop"]
"""


def open_shop(folder):
    registry = load_plugins()
    return open_config_harness(load(write_config(folder, CONFIG, {}), registry), registry, folder)


async def send(harness, sku, price, *answers):
    harness.targets["shop"].answer(*answers)
    await harness.send("prices", f'{{"sku": "{sku}", "price": {price}}}')
    await harness.settled()


async def test_only_the_items_from_before_the_upgrade_outlast_a_newer_value(tmp_path):
    async with open_shop(tmp_path) as harness:
        await send(harness, "old", 1, "400")
        store = harness.bus.store.folder / "esb.db"
    with closing(sqlite3.connect(store)) as db:
        db.executescript("DELETE FROM cursor WHERE source = 'held'")
    async with open_shop(tmp_path) as harness:
        await send(harness, "new", 1, "400")
    async with open_shop(tmp_path) as harness:
        await send(harness, "old", 2)
        await send(harness, "new", 2)
        await OutdatedWatch(harness.bus).check()
        control = create_control_bus(harness.bus)
        held = await list_held(control, {"kind": "held"})
        assert [item["outdated"] for item in held["deliveries"]] == [True]
        await release_held(control, {"kind": "held", "all": True, "keep_newer": False})
        await harness.settled()
        assert harness.targets["shop"].bodies[2:] == [b'{"sku": "old", "price": 1}']
