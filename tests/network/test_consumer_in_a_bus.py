"""A bus gives a consumer its lag, and goes on after an item that lacks a part."""

from contextlib import nullcontext
from types import ModuleType

import pytest
from msgspec import Struct
from support.waiting import hang, until

import esb
from esb.testing.harness import open_harness

CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.out]
memory = "out"
[route.orders]
from = { spool = "q" }
to = ["out"]
"""


class Options(Struct, frozen=True, forbid_unknown_fields=True):
    queue: str


class Spool(esb.BrokerSession):
    def __init__(self, *items):
        self.items, self.acknowledged = items, []

    async def fetch(self, limit):
        items, self.items = self.items, ()
        return items or await hang()

    def to_incoming(self, item):
        return item and esb.Incoming(**item)

    async def acknowledge(self, items):
        self.acknowledged += items

    async def lag(self, options, context):
        return esb.Lag(messages=7)

    def open(self, options, context):
        self.context = context
        return nullcontext(esb.Consumer(context, lambda: nullcontext(self), "q"))

    def as_plugin(self):
        fields = {"options": Options, "main": "queue", "open": self.open, "lag": self.lag, "example": '{ spool = "q" }'}
        module = ModuleType("spool")
        module.esb_sources = esb.hook(lambda: [esb.Component(kind="source", name="spool", about="A queue", **fields)])
        return module


ODD_FIELDS = [
    {"body": None},
    {"body": "text"},
    {"headers": None},
    {"headers": {"a": None}},
    {"headers": {b"a": b"\xfc"}},
    {"headers": {"a": "\udcfc"}},
    {"source_id": "\udcfc"},
    {"source_id": b"1"},
    {"media_type": None},
    {"about": None},
    {"about": {"subject": "\udcfc"}},
]


@pytest.mark.slow
@pytest.mark.parametrize("odd", [None, *({"body": b"2", **fields} for fields in ODD_FIELDS)], ids=ascii)
@pytest.mark.soak(ci_step=3)
async def test_an_item_that_lacks_a_part_stops_no_other(tmp_path, odd):
    spool = Spool({"body": b"1"}, odd, {"body": b"3"})
    async with open_harness(CONFIG, plugins=[spool.as_plugin()], folder=tmp_path, sources=True) as bus:
        await until(lambda: {"body": b"3"} in spool.acknowledged or "down" in str(bus.bus.services.healths))
        await bus.settled()
        health = bus.bus.services.healths["route.orders"]
        assert health.state == ("up" if odd in spool.acknowledged else "degraded"), (health, spool.acknowledged)
        assert {b"1", b"3"} <= set(bus.targets["out"].bodies)
        assert (await spool.context.lag()).messages == 7
