"""A process that opens many buses, as a suite of tests does, must not keep the closed ones."""

import gc
import weakref

from support.waiting import until

from esb.config.loader import load
from esb.engine.bus import open_bus
from esb.plugin.registry import load_plugins
from esb.testing.harness import write_config

ROUTES = """
esb = 2
defaults = { owner = "ops" }

[route.copy]
from = { file = "in" }
to = ["out"]

[target.out]
file = "out"
"""


async def test_a_closed_bus_is_freed(tmp_path):
    registry = load_plugins()
    (tmp_path / "in").mkdir()
    async with open_bus(load(write_config(tmp_path, ROUTES, {}), registry), registry) as bus:
        store = weakref.ref(bus.store)
    del bus, registry

    def is_freed():
        gc.collect()
        return store() is None

    await until(is_freed, "the end of the store", pause=0.2)
