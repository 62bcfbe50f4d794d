"""A blocking component stays in one thread from its opening to its closing, and is asked to stop before it is forced."""

import asyncio
import sqlite3
import threading
import time
from contextlib import asynccontextmanager, closing, nullcontext, suppress
from types import SimpleNamespace

import pytest
from msgspec import Struct
from support.plugin_context import FakeAccept, FakeServices, make_context
from support.waiting import block_thread, until

from esb import Component, Delivery, Incoming, Unavailable, hook
from esb.plugin.blocking_adapter import open_component
from esb.testing.harness import open_harness

CONFIG = """esb = 2
[defaults]
owner = "a"
[target.out]
driver = "x"
{options}
[route.orders]
from = {{ driver = "x" }}
to = ["out"]
"""
PATIENCE_S = 30


class Options(Struct, frozen=True):
    address: str


class Driver:
    """A blocking source and target. `work(context, argument)` is its `run` and its `deliver`. `lives` has a list for
    each opening, with the events and their threads."""

    def __init__(self, work, on_open=lambda: None):
        self.work, self.on_open, self.lives = work, on_open, []

    @asynccontextmanager
    async def open(self, options, context):
        self.on_open()
        life = [("open", threading.current_thread())]
        self.lives.append(life)

        async def call(argument):
            try:
                result = self.work(context, argument)
                return await result if asyncio.iscoroutine(result) else None
            finally:
                life.append(("returned", threading.current_thread()))

        try:
            yield SimpleNamespace(run=call, deliver=call)
        finally:
            life.append(("close", threading.current_thread()))

    def component(self, kind):
        return Component(
            kind=kind, name="driver", about="a", options=Options, main="address", open=self.open, example="", blocking=True
        )  # fmt: skip

    def opened(self, kind, folder, **fields):
        return open_component(self.component(kind), Options("x"), make_context(FakeServices(folder=folder), **fields))

    def events(self):
        """The events of each opening. All must have happened in one thread of their own."""
        threads = [{thread for _, thread in life} for life in self.lives]
        assert all(len(item) == 1 for item in threads)
        assert len(set().union(*threads) - {threading.main_thread()}) == len(threads)
        return [[event for event, _ in life] for life in self.lives]

    @hook
    def esb_sources(self):
        return [self.component("source")]

    @hook
    def esb_targets(self):
        return [self.component("target")]


@pytest.fixture
def short_limit(monkeypatch):
    monkeypatch.setattr("esb.plugin.blocking_adapter.INTERRUPT_AFTER_S", 0.05)


@pytest.fixture
def long_limit(monkeypatch):
    monkeypatch.setattr("esb.plugin.blocking_adapter.INTERRUPT_AFTER_S", 600.0)


def delivery(body=b""):
    return Delivery(id="d", message_id="m", route="r", target="t", content=body)


async def cancel(task):
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task


async def run_source(driver, folder, accept):
    async with driver.opened("source", folder) as source:
        await source.run(accept)


def spin(context, argument):
    while True:
        block_thread(0.001)


async def test_a_target_with_sqlite3_delivers_with_the_default_configuration(tmp_path):
    class Rows(Driver):
        @asynccontextmanager
        async def open(self, options, context):
            async def deliver(delivery):
                with connection:
                    connection.execute("INSERT INTO rows VALUES (?)", (await delivery.body(),))

            with closing(sqlite3.connect(tmp_path / "rows.db", timeout=PATIENCE_S)) as connection:
                connection.execute("PRAGMA synchronous = OFF")
                connection.execute("CREATE TABLE IF NOT EXISTS rows (body)")
                yield SimpleNamespace(deliver=deliver)

    async with open_harness(CONFIG.format(options=""), plugins=[Rows(None)], real=["out"]) as harness:
        await asyncio.gather(*(harness.send("orders", str(number)) for number in range(20)))
        await harness.settled()
    with closing(sqlite3.connect(tmp_path / "rows.db")) as connection:
        assert sorted(int(body) for (body,) in connection.execute("SELECT body FROM rows")) == list(range(20))


async def test_deliveries_in_turn_use_the_thread_that_opens_and_closes_the_target(tmp_path):
    driver = Driver(lambda context, delivery: None)
    async with driver.opened("target", tmp_path) as target:
        for _ in range(3):
            await target.deliver(delivery())
    assert driver.events() == [["open", "returned", "returned", "returned", "close"]]


async def test_the_function_open_is_called_in_the_thread_too(tmp_path):
    class Plain(Driver):
        def open(self, options, context):
            connection = sqlite3.connect(":memory:")
            return nullcontext(SimpleNamespace(deliver=lambda delivery: connection.close()))

    async with Plain(None).opened("target", tmp_path) as target:
        assert await target.deliver(delivery()) is None


@pytest.mark.parametrize("concurrency", [1, 3])
async def test_a_target_is_opened_once_for_each_delivery_that_runs_at_the_same_time(concurrency):
    together = threading.Barrier(concurrency, timeout=PATIENCE_S)
    driver = Driver(lambda context, delivery: together.wait())
    config = CONFIG.format(options=f"concurrency = {concurrency}")
    async with open_harness(config, plugins=[driver], real=["out"]) as harness:
        await asyncio.gather(*(harness.send("orders", "x") for _ in range(2 * concurrency)))
        await harness.settled()
    assert driver.events() == [["open", "returned", "returned", "close"]] * concurrency


async def test_a_target_that_opens_only_once_gets_all_deliveries_in_turn_and_the_log_says_so(tmp_path, caplog):
    refused = threading.Event()

    def lock():
        if driver.lives:
            refused.set()
            raise OSError("the device is busy")

    driver = Driver(lambda context, delivery: refused.wait(PATIENCE_S), lock)
    async with driver.opened("target", tmp_path) as target:
        await asyncio.gather(*(target.deliver(delivery()) for _ in range(4)))
        await until(lambda: caplog.text)
    assert driver.events() == [["open", *["returned"] * 4, "close"]]
    assert caplog.text.count("the device is busy") == 1


async def test_a_blocking_target_is_opened_once_unless_a_concurrency_is_configured():
    """Its state, such as a counter of its messages, may have to exist only once."""
    driver = Driver(lambda context, delivery: block_thread(0.001))
    async with open_harness(
        CONFIG.format(options='order_by = "{message.id}"'), plugins=[driver], real=["out"]
    ) as harness:
        await asyncio.gather(*(harness.send("orders", "x") for _ in range(20)))
        await harness.settled()
        assert harness.bus.config.targets["out"].partitions == 8, "the queues of a group stay as they are"
    assert driver.events() == [["open", *["returned"] * 20, "close"]]


async def test_a_cancelled_delivery_sets_the_flag_of_its_own_opening_only(tmp_path, long_limit):
    flags, released = {}, threading.Event()

    def work(context, delivery):
        flags[delivery.content] = context.stopping
        (context.stopping if delivery.content == b"cancelled" else released).wait(PATIENCE_S)

    driver = Driver(work)
    async with driver.opened("target", tmp_path) as target:
        first, second = (asyncio.create_task(target.deliver(delivery(body))) for body in (b"cancelled", b"other"))
        await until(lambda: len(flags) == 2)
        await cancel(first)
        assert flags[b"cancelled"] and not flags[b"other"]
        assert driver.events() == [["open", "returned", "close"], ["open"]]
        released.set()
        await second
    assert flags[b"other"].is_set()


async def test_a_cancelled_delivery_closes_the_idle_openings_too(tmp_path, long_limit):
    begun = threading.Event()
    driver = Driver(lambda context, delivery: delivery.content and (begun.set(), context.stopping.wait(PATIENCE_S)))
    async with driver.opened("target", tmp_path) as target:
        hanging = asyncio.create_task(target.deliver(delivery(b"dropped")))
        await until(begun.is_set)
        await asyncio.create_task(target.deliver(delivery()))
        await cancel(hanging)
        assert driver.events() == [["open", "returned", "close"]] * 2


async def test_a_delivery_that_knows_no_flag_is_interrupted_and_the_target_is_opened_again(tmp_path, short_limit):
    begun = threading.Event()
    driver = Driver(lambda context, delivery: delivery.content and (begun.set(), spin(context, delivery)))
    async with driver.opened("target", tmp_path) as target:
        spinning = asyncio.create_task(target.deliver(delivery(b"spin")))
        await until(begun.is_set)
        await cancel(spinning)
        await target.deliver(delivery())
    assert driver.events() == [["open", "returned", "close"]] * 2


async def test_a_delivery_that_hangs_is_given_up_and_named_and_the_next_one_is_sent(short_limit):
    begun, released, bodies = threading.Event(), threading.Event(), []

    def work(context, item):
        if item.content == b"hang":
            begun.set()
            released.wait(PATIENCE_S)
        else:
            bodies.append(item.content)

    driver = Driver(work)
    config = CONFIG.format(options='concurrency = 1\ntimeout = "1s"\nretry = "r"\n[retry.r]\nunknown = { as = "park" }')
    async with open_harness(config, plugins=[driver], real=["out"]) as harness:
        healths = harness.bus.services.healths
        harness.bus.services.stragglers.patience = 0.1
        await harness.send("orders", "hang")
        await until(begun.is_set)
        await harness.send("orders", "next")
        await until(lambda: bodies == [b"next"])
        assert "deliver went on after its cancellation" in healths["plugin.target.out"].reason
        assert driver.events() == [["open"], ["open", "returned"]]
        released.set()
        await until(lambda: healths["plugin.target.out"].state == "up")
    assert driver.events() == [["open", "returned", "close"]] * 2


async def test_a_target_that_cannot_be_opened_again_is_unavailable(tmp_path):
    def connect():
        if driver.lives:
            raise ValueError("no login")

    begun = threading.Event()
    driver = Driver(lambda context, delivery: (begun.set(), context.stopping.wait(PATIENCE_S)), connect)
    async with driver.opened("target", tmp_path) as target:
        cancelled = asyncio.create_task(target.deliver(delivery()))
        await until(begun.is_set)
        await cancel(cancelled)
        with pytest.raises(Unavailable, match="no login"):
            await target.deliver(delivery())


async def test_a_delivery_that_waits_for_a_thread_counts_as_not_sent(tmp_path):
    released = threading.Event()
    driver = Driver(lambda *_: released.wait(PATIENCE_S), lambda: driver.lives and released.wait(PATIENCE_S))
    deliveries = [delivery(), delivery()]
    async with driver.opened("target", tmp_path) as target:
        sending, waiting = (asyncio.create_task(target.deliver(item)) for item in deliveries)
        await until(lambda: deliveries[1].exchange.is_unsent)
        await cancel(waiting)
        assert [item.exchange.is_unsent for item in deliveries] == [False, True]
        released.set()
        await sending
    assert all(life[-1] == "close" for life in driver.events())


async def test_an_opening_that_ends_after_its_cancellation_is_closed(tmp_path, long_limit):
    begun, released = threading.Event(), threading.Event()
    driver = Driver(None, lambda: (begun.set(), released.wait(PATIENCE_S)))
    opening = asyncio.create_task(run_source(driver, tmp_path, FakeAccept()))
    await until(begun.is_set)
    opening.cancel()
    asyncio.get_running_loop().call_soon(released.set)
    await asyncio.wait([opening])
    assert driver.events() == [["open", "close"]]


async def test_an_opening_that_hangs_ends_at_its_timeout_and_is_closed_later(tmp_path, long_limit, monkeypatch):
    monkeypatch.setattr("esb.plugin.blocking_adapter.GIVE_UP_S", 0.01)
    begun, released = threading.Event(), threading.Event()
    driver = Driver(None, lambda: (begun.set(), released.wait(PATIENCE_S)))
    opening = asyncio.create_task(run_source(driver, tmp_path, FakeAccept()))
    await until(begun.is_set)
    await cancel(opening)
    assert driver.events() == []
    released.set()
    await until(lambda: driver.events() == [["open", "close"]])


async def test_errors_while_a_source_stops_and_closes_are_logged(tmp_path, long_limit, caplog):
    class Failing(Driver):
        @asynccontextmanager
        async def open(self, options, context):
            def run(accept):
                self.lives.append("run")
                context.stopping.wait(PATIENCE_S)
                raise OSError("no last commit")

            yield SimpleNamespace(run=run)
            raise OSError("no logout")

    driver = Failing(None)
    running = asyncio.create_task(run_source(driver, tmp_path, FakeAccept()))
    await until(lambda: driver.lives)
    await cancel(running)
    assert caplog.messages == [
        "route.orders: stopping failed: no last commit",
        "route.orders: closing failed: no logout",
    ]


async def test_a_source_finishes_its_work_after_the_flag_and_is_closed_only_then(tmp_path, long_limit):
    async def work(context, accept):
        await accept(Incoming(body=b"first"))
        while not context.stopping:
            context.stopping.wait(PATIENCE_S)
        await accept(Incoming(body=b"last"))

    driver, accept = Driver(work), FakeAccept()
    running = asyncio.create_task(run_source(driver, tmp_path, accept))
    await until(lambda: accept.taken)
    await cancel(running)
    assert [item.body for item in accept.taken] == [b"first", b"last"]
    assert driver.events() == [["open", "returned", "close"]]


async def test_a_source_that_knows_no_flag_is_interrupted_after_the_limit_and_closed_then(tmp_path, monkeypatch):
    monkeypatch.setattr("esb.plugin.blocking_adapter.INTERRUPT_AFTER_S", 0.2)
    times = []

    def work(context, accept):
        times.append(time.monotonic())
        with suppress(asyncio.CancelledError):
            spin(context, accept)
        times.append(time.monotonic())

    driver = Driver(work)
    running = asyncio.create_task(run_source(driver, tmp_path, FakeAccept()))
    await until(lambda: times)
    cancelled_at = time.monotonic()
    await cancel(running)
    assert times[1] - cancelled_at > 0.19
    assert driver.events() == [["open", "returned", "close"]]


async def test_a_pause_and_a_stop_set_the_flag_and_each_opening_has_a_new_one(long_limit):
    flags = []
    driver = Driver(lambda context, accept: (flags.append(context.stopping), context.stopping.wait(PATIENCE_S)))
    async with open_harness(CONFIG.format(options=""), plugins=[driver], sources=True) as harness:
        await until(lambda: flags)
        (state,) = harness.bus.inbound.sources
        state.set_pause("by hand", None)
        await until(lambda: driver.events() == [["open", "returned", "close"]])
        state.set_pause(None, None)
        await until(lambda: len(flags) == 2)
        assert [flag.is_set() for flag in flags] == [True, False]
    assert flags[1].is_set()


async def test_a_component_that_does_not_block_has_the_flag_set_before_it_is_closed(tmp_path):
    seen = []

    @asynccontextmanager
    async def open_target(options, context):
        seen.append(context.stopping.is_set())
        yield
        seen.append(context.stopping.is_set())

    component = Component(
        kind="target", name="a", about="a", options=Options, main="address", open=open_target, example=""
    )
    context = make_context(FakeServices(folder=tmp_path))
    for _ in range(2):
        async with open_component(component, Options("x"), context):
            pass
    assert seen == [False, True, False, True]
