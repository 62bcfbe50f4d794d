"""After `--move`, no repair overwrites a newer value, whichever of the two targets has got it."""

import json
from contextlib import asynccontextmanager

import pytest
from support.encryption import NEW_KEY, encrypting

from esb.admin.changes.applying import save_change
from esb.admin.control_bus import create_control_bus
from esb.admin.held.dead_letter_commands import release_held
from esb.admin.held.outdated_watch import OutdatedWatch
from esb.admin.repair.key_order import KeyOrder, OrderingKey
from esb.config.loader import load
from esb.engine.store.config_changes import PlannedChange
from esb.engine.store.journal_chain import OperatorAction
from esb.engine.store.sqlite.selects import select_value
from esb.errors import Rejected
from esb.plugin.registry import load_plugins
from esb.testing.harness import open_config_harness, write_config

pytestmark = pytest.mark.slow

CONFIG = """esb = 2
[defaults]
owner = "tests@example.org"
retain = { body = "1m", journey = "1m" }
[route.prices]
from = { memory = "prices" }
do = [{ read = "json" }]
keys = { sku = "{body.sku}" }
to = ["shop1"]
[target.shop1]
http = "PUT http://127.0.0.1:9/prices/{body.sku}"
"""


class Shop:
    def __init__(self, harness):
        self.harness = harness
        self.bus = harness.bus
        self.target = "shop1"

    async def send(self, sku, price, *answers):
        self.harness.targets[self.target].answer(*answers)
        await self.harness.send("prices", json.dumps({"sku": sku, "price": price}))
        await self.harness.settled()

    async def update(self):
        await self.send("A", 14)

    async def move(self):
        old = self.target
        self.target += "1"
        text = self.bus.config.file.read_text().replace(old, self.target)
        await self.harness.apply_config(text, moved={old: self.target})
        action = OperatorAction(what="apply", actor="ann")
        await save_change(self.bus, PlannedChange("", self.bus.config.hash), action, self.bus.outbound.moved_targets)

    async def pause(self):
        await self.bus.pauses.pause("target", self.target, "closed")

    async def watch(self):
        await OutdatedWatch(self.bus).check()

    async def prune(self):
        await self.harness.advance(3700)
        await self.bus.store.maintenance.run({"prices": self.bus.config.routes["prices"].retain})
        assert not await self.count("delivery WHERE state = 'delivered'")

    async def count(self, rows):
        return await self.bus.store.query(select_value, f"SELECT count(*) FROM {rows}")

    async def release(self):
        done = await release_held(create_control_bus(self.bus), {"kind": "dead", "all": True, "keep_newer": True})
        await self.bus.park_orphans()
        await self.harness.settled()
        return done["released"]


@asynccontextmanager
async def open_shop(folder, text=CONFIG):
    """A bus with dead letters for the articles A and B."""
    registry = load_plugins()
    config = load(write_config(folder, text, {}), registry)
    async with open_config_harness(config, registry, folder) as harness:
        shop = Shop(harness)
        for sku in "AB":
            await shop.send(sku, 10, Rejected("no"))
        yield shop


@pytest.mark.parametrize(
    "events",
    [
        "update move",
        "move update",
        "move update move",
        "update watch move",
        "update prune move prune",
        "update move prune",
        "move update prune",
    ],
)
async def test_a_release_sends_only_the_value_that_is_still_the_newest(tmp_path, events):
    async with open_shop(tmp_path) as shop:
        for event in events.split():
            await getattr(shop, event)()
        received = shop.harness.targets[shop.target].received
        before = len(received)
        await shop.release()
        assert [json.loads(item.body) for item in received[before:]] == [{"sku": "B", "price": 10}]


async def test_a_dead_letter_does_not_follow_a_value_that_waits_at_the_new_target(tmp_path):
    async with open_shop(tmp_path, CONFIG + 'order_by = "{body.sku}"\n') as shop:
        await shop.move()
        await shop.pause()
        await shop.update()
        assert await shop.release() == 1


async def test_a_dead_letter_of_the_removed_target_becomes_outdated_in_an_encrypted_store(tmp_path):
    async with open_shop(tmp_path, encrypting(CONFIG, tmp_path, NEW_KEY)) as shop:
        await shop.update()
        await shop.move()
        await shop.watch()
        assert await shop.count("delivery WHERE state = 'superseded' AND cause = 'overwritten'") == 1


async def test_a_later_message_of_a_business_key_is_found_at_the_removed_target(tmp_path):
    async with open_shop(tmp_path) as shop:
        await shop.update()
        await shop.move()
        keys = [OrderingKey("B", "sku"), OrderingKey("A", "sku")]
        assert await shop.bus.store.query(KeyOrder(shop.bus.config).find_shared, keys, shop.target, (0,)) == keys[1]
