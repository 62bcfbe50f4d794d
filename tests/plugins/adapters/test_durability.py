"""Each shipped target has a test of what makes its delivery durable, in `test_durability.py` of its own folder."""

import pytest
from support.durable_targets import (
    REGISTRY,
    failing_counters,
)
from support.interchanges import HEAD, ship
from support.paths import ROOT

from esb.testing.harness import open_harness

KEEP_NOTHING = {"ldap": "it only reads", "read_file": "it only reads", "memory": "it is for tests"}
TARGETS = [name for kind, name in REGISTRY.components if kind == "target" and name not in KEEP_NOTHING]


@pytest.mark.parametrize("name", TARGETS)
def test_each_target_has_a_test_of_its_durability(name):
    package = REGISTRY.components["target", name].options.__module__.split(".")[1:-1]
    tests = ROOT.joinpath("tests", "plugins", *package, "test_durability.py")
    assert f"def test_the_target_{name}_" in tests.read_text()


async def test_the_target_any_of_keeps_a_delivery_until_a_member_has_it():
    text = f"""{HEAD}
[target]
a = {{ memory = "a" }}
b = {{ memory = "b" }}
group = {{ any_of = ["a", "b"] }}
[route.out]
from = {{ memory = "in" }}
to = ["group"]
"""
    async with open_harness(text) as bus:
        bus.targets["a"].answer("down for 24h")
        bus.targets["b"].answer("down")
        await ship(bus, "order")
        assert bus.bus.store.backlog.has_waiting("group")
        assert await bus.run_until_done(600)
        assert bus.targets["b"].bodies == [b"order"]


async def test_the_target_counter_gives_only_a_number_that_the_store_has_committed():
    text = f"""{HEAD}
[target]
number = {{ counter = "invoices" }}
erp = {{ memory = "erp" }}
[route.out]
from = {{ memory = "in" }}
do = [{{ read = "json" }}, {{ enrich = "number", with = "next", into = "body.n" }}, {{ write = "json" }}]
to = ["erp"]
"""
    async with open_harness(text) as bus:
        with failing_counters():
            await ship(bus, "{}")
            assert not bus.targets["erp"].bodies
        assert await bus.run_until_done(600)
        assert bus.targets["erp"].bodies == [b'{"n":1}']
