"""A plugin that goes on after its cancellation holds up neither its lane, nor a reload, nor the end of the bus."""

import asyncio
from contextlib import asynccontextmanager, suppress
from types import SimpleNamespace

import pytest
from msgspec import Struct
from support.waiting import hang, until

from esb import Closing, Component, Incoming, hook
from esb.engine.store.journeys import list_deliveries
from esb.engine.store.outbox.engine_queries import read_due
from esb.testing.harness import open_harness

CONFIG = """esb = 2
[defaults]
owner = "a"
[retry.careful]
unknown = { as = "park" }
[target.lab]
device = "lab"
retry = "careful"
timeout = "2s"
concurrency = 1
[route.orders]
from = { device = "ward" }
to = ["lab"]
"""


class Options(Struct, frozen=True):
    address: str


class Device:
    """A source and a target. The parts named in `stubborn` ignore their cancellation until `released` is set."""

    def __init__(self, *stubborn):
        self.stubborn, self.released = stubborn, asyncio.Event()
        self.bodies, self.accepts, self.openings = [], [], 0
        self.failure = asyncio.Event()

    async def ignore(self, part):
        while part in self.stubborn and not self.released.is_set():
            with suppress(asyncio.CancelledError):
                await self.released.wait()

    async def run(self, accept):
        self.accepts.append(accept)
        await self.ignore("run")
        await (asyncio.sleep(0) if self.released.is_set() else hang())

    async def deliver(self, delivery):
        body = await delivery.body()
        if body == b"stuck":
            with delivery.exchange.before_sending():
                await self.ignore("deliver")
        if body == b"swallowed":
            with suppress(asyncio.CancelledError):
                await asyncio.Event().wait()
        self.bodies.append(body)

    async def keep_alive(self):
        await self.failure.wait()
        self.failure.clear()
        raise ConnectionResetError("the heartbeat has failed")

    @asynccontextmanager
    async def open_target(self, options, context):
        self.openings += 1
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(self.keep_alive())
                yield SimpleNamespace(deliver=self.deliver)
        finally:
            await self.ignore("close")

    @asynccontextmanager
    async def open_source(self, options, context):
        yield SimpleNamespace(run=self.run)

    def component(self, kind, opener):
        return Component(kind=kind, name="device", about="a", options=Options, main="address", open=opener, example="")

    @hook
    def esb_sources(self):
        return [self.component("source", self.open_source)]

    @hook
    def esb_targets(self):
        return [self.component("target", self.open_target)]


@asynccontextmanager
async def bus_with(device):
    try:
        async with open_harness(CONFIG, plugins=[device], real=["lab"], sources=True) as harness:
            harness.bus.services.stragglers.patience = 0.2
            await until(lambda: device.accepts and device.openings)
            yield harness
    finally:
        device.released.set()


def problems(harness):
    return {name: item.reason for name, item in harness.bus.services.healths.items() if item.state != "up"}


def parked(harness):
    return harness.bus.store.query(list_deliveries, state="parked")


async def test_a_delivery_that_ignores_its_timeout_is_given_up_and_named_and_the_lane_goes_on():
    device = Device("deliver")
    async with bus_with(device) as harness:
        await harness.send("orders", "stuck")
        await harness.send("orders", "next")
        await until(lambda: device.bodies == [b"next"])
        await until(lambda: parked(harness))  # it may still send, although it had not connected yet
        assert "deliver went on after its cancellation" in problems(harness)["plugin.target.lab"]
        device.released.set()
        await until(lambda: "plugin.target.lab" not in problems(harness))


@pytest.mark.slow
async def test_a_delivery_that_swallows_its_timeout_and_returns_is_not_delivered():
    async with bus_with(Device()) as harness:
        await harness.send("orders", "swallowed")
        await until(lambda: parked(harness))


async def test_drain_ends_a_source_that_goes_on_and_it_can_store_no_more():
    device = Device("run")
    async with bus_with(device) as harness:
        assert await harness.bus.drain()
        assert "the source went on" in problems(harness)["plugin.route.orders"]
        with pytest.raises(Closing, match="given it up"):
            await device.accepts[0](Incoming(body=b"late", urgent=True))


async def test_a_target_that_does_not_close_is_replaced_by_a_reload():
    device = Device("close")
    async with bus_with(device) as harness:
        await harness.apply_config(CONFIG.replace('device = "lab"', 'device = "lab2"'))
        await harness.send("orders", "next")
        await until(lambda: device.bodies == [b"next"])
        assert "closing went on" in problems(harness)["plugin.target.lab"]


async def test_a_target_whose_own_task_fails_is_opened_again():
    device = Device()
    async with bus_with(device) as harness:
        device.failure.set()
        await until(lambda: "target.lab" in problems(harness))
        await harness.advance(60)
        await until(lambda: device.openings == 2)


async def test_the_bus_is_idle_after_a_target_has_failed_while_its_deliveries_were_read(monkeypatch):
    device = Device()

    async def fail_meanwhile(query, *arguments):
        if query is not read_due:
            return await read(query, *arguments)
        device.failure.set()
        return await asyncio.Event().wait()

    async with bus_with(device) as harness:
        read = harness.bus.store.read
        monkeypatch.setattr(harness.bus.store, "read", fail_meanwhile)
        harness.bus.outbound.wake()
        await until(lambda: "target.lab" in problems(harness))
        assert not harness.bus.outbound.lanes["lab"].queue.reading
        await harness.settled()
