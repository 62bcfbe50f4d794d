"""A small body whose planning takes long does not stop the event loop (R18)."""

import asyncio
import json
import logging
import threading
import time
from collections.abc import Iterator
from contextlib import nullcontext
from typing import Any

import pytest
from msgspec import Struct
from support.waiting import until

from esb import Component, Incoming, hook
from esb.engine.routing import placement, plan_threads
from esb.engine.routing.placement import QUICK_IN_A_ROW
from esb.plugin.loop_budget import BUDGET_S
from esb.testing.harness import Harness, open_harness

CONFIG = """
esb = 2
[bus]
step_timeout = "10s"
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
order_by = "all"
[route.r]
from = [{ memory = "r" }, { route = true }]
do = [{ read = "json" }, { log = "before {body.n}" }, { log = "stands for a slow step" }, { log = "after {body.n}" }]
to = ["erp"]
[route.hands]
from = { memory = "hands" }
to = ["route:r"]
[route.plugin]
from = [{ memory = "plugin" }, { route = true }]
do = [{ read = "json" }, { fill = "x" }]
to = ["erp"]
[route.to-plugin]
from = { memory = "to-plugin" }
to = ["route:plugin"]
[route.first]
from = { memory = "first" }
to = ["route:second"]
[route.second]
from = { route = true }
to = ["route:blocks"]
[route.blocks]
from = { route = true }
do = [{ read = "json" }, { waits = "x" }]
to = ["erp"]
"""
# The code of a shipped step, which computes until the test lets it end.
SLOW_APPLY = """
def apply(message):
    if message.body.get("slow"):
        threads.append(current_thread())
        while not may_end.is_set():
            pass
    return (message,)
"""


class Options(Struct, frozen=True, forbid_unknown_fields=True):
    name: str


class Fill:
    """A plugin whose step computes for several budgets, and notes where it has run to its end."""

    def __init__(self) -> None:
        self.begun = 0
        self.on_loop: list[bool] = []

    def apply(self, message: Any) -> Any:
        self.begun += 1
        end = time.thread_time() + 6 * BUDGET_S
        while message.body.get("slow") and time.thread_time() < end:
            pass
        self.on_loop.append(threading.current_thread() is threading.main_thread())
        return (message,)

    @hook
    def esb_steps(self) -> list[Component[Any]]:
        return [
            Component(
                kind="step", name=name, about="for tests", options=Options, main="name", blocking=name == "waits",
                open=lambda options, context: nullcontext(self), example=f'do = [{{ {name} = "x" }}]',
            )
            for name in ("fill", "waits")
        ]  # fmt: skip


class SlowStep:
    def __init__(self) -> None:
        self.threads: list[threading.Thread] = []
        self.may_end = threading.Event()

    def install(self, bus: Harness) -> None:
        names = {"threads": self.threads, "may_end": self.may_end, "current_thread": threading.current_thread}
        exec(SLOW_APPLY, names)
        bus.bus.planners.current("r").route.steps[2].step.apply = names["apply"]

    async def is_in_thread(self) -> None:
        """Returns only if the event loop runs while the step computes."""
        await until(lambda: self.threads and self.threads[-1] is not threading.main_thread(), seconds=20)

    async def has_computed_for(self, seconds: float) -> None:
        """Counts from now, because the step's thread may have worked for an earlier test."""
        clock = time.pthread_getcpuclockid(self.threads[-1].ident)
        end = time.clock_gettime(clock) + seconds
        await until(lambda: time.clock_gettime(clock) > end)


@pytest.fixture
def step() -> Iterator[SlowStep]:
    yield (slow := SlowStep())
    slow.may_end.set()


def body(number: int, *, slow: bool = False) -> bytes:
    return json.dumps({"n": number, "slow": slow}).encode()


def delivered(bus: Harness) -> list[int]:
    return [json.loads(item.body)["n"] for item in bus.targets["erp"].taken]


@pytest.mark.slow
@pytest.mark.parametrize("route", ["r", "hands"])
async def test_other_messages_are_accepted_while_the_first_slow_body_is_planned_r18(
    route: str, step: SlowStep, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, "esb.steps")
    async with open_harness(CONFIG, plugins=[Fill()]) as bus:
        step.install(bus)
        slow = asyncio.ensure_future(bus.send(route, body(1, slow=True)))
        await step.is_in_thread()
        await bus.send(route, body(2))
        assert not slow.done()
        step.may_end.set()
        await slow
        await bus.settled()
        assert delivered(bus) == [2, 1]
    lines = [record.getMessage() for record in caplog.records if record.name == "esb.steps"]
    assert lines == ["before 1", "before 2", "after 2", "after 1"]


async def test_a_batch_with_a_slow_body_keeps_its_order_and_its_record_of_crashes_r18(step: SlowStep) -> None:
    messages = [Incoming(body=body(number, slow=number == 1), source_id=str(number)) for number in range(4)]
    async with open_harness(CONFIG, plugins=[Fill()]) as bus:
        step.install(bus)
        batch = asyncio.ensure_future(bus.bus.inbound.acceptor_for_worker("r", "r").many(messages))
        await step.is_in_thread()
        assert [number for number in range(4) if bus.bus.store.inflight.is_inflight("claim", f"r {number}")] == [1]
        step.may_end.set()
        await batch
        await bus.settled()
        assert delivered(bus) == [0, 1, 2, 3]


@pytest.mark.slow
async def test_a_route_remembers_a_slow_body_until_its_bodies_are_quick_again_r18(step: SlowStep) -> None:
    async with open_harness(CONFIG, plugins=[Fill()]) as bus:
        step.install(bus)
        slow = asyncio.ensure_future(bus.send("r", body(0, slow=True)))
        await step.is_in_thread()
        await step.has_computed_for(3 * BUDGET_S)
        step.may_end.set()
        await slow

        async def is_on_loop() -> bool:
            await bus.send("r", body(0, slow=True))
            return step.threads[-1] is threading.main_thread()

        assert not any([await is_on_loop() for _ in range(QUICK_IN_A_ROW)])
        await until(is_on_loop)


@pytest.mark.slow
@pytest.mark.parametrize("route", ["plugin", "to-plugin"])
@pytest.mark.parametrize("count", [1, 2])
async def test_an_unmarked_step_of_a_plugin_stays_on_the_loop_after_a_slow_body_r18(route: str, count: int) -> None:
    """Its code may use an object of one thread, such as a connection of sqlite3."""
    async with open_harness(CONFIG, plugins=[plugin := Fill()]) as bus:
        accept = bus.bus.inbound.acceptor_for_worker(route, route)
        for is_slow in (True, False):
            await accept.many([Incoming(body=body(0, slow=is_slow), urgent=count == 1)] * count)
        assert (plugin.begun, plugin.on_loop) == (2 * count, [True] * 2 * count)


async def test_a_blocking_step_of_a_route_that_messages_are_handed_to_runs_in_a_thread_r18() -> None:
    async with open_harness(CONFIG, plugins=[plugin := Fill()]) as bus:
        await bus.send("first", body(1))
    assert plugin.on_loop == [False]


async def test_a_batch_that_is_cancelled_between_two_steps_logs_no_fault_of_a_plugin(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr("esb.engine.ingress.plan_runner.BUDGET_S", -1)
    async with open_harness(CONFIG, plugins=[Fill()]) as bus:
        batch = bus.bus.inbound.acceptor_for_worker("r", "r").many([Incoming(body=body(1))] * 2)
        batch.send(None)
        batch.close()
    assert [record.getMessage() for record in caplog.records if record.levelno >= logging.ERROR] == []


# A shipped step, during which the garbage of a library is cleaned up slowly.
CLEANING_APPLY = """
import concurrent.futures, gc, queue, time, weakref

def clean(*_):
    if not events:
        events.append("begun")
        end = time.thread_time() + seconds
        while time.thread_time() < end:
            pass
        events.append("ended")

class Finalized:
    def __del__(self):
        clean()

class CleaningQueue(queue.SimpleQueue):
    def put(self, item):
        if item is None:
            clean()
        super().put(item)

pools = [concurrent.futures.ThreadPoolExecutor(1)]
pools[0]._work_queue = CleaningQueue()
pools[0].submit(int).result()

def collect():
    gc.callbacks.append(clean)
    try:
        gc.collect(0)
    finally:
        gc.callbacks.remove(clean)

def apply(message):
    eval(cause)
    return (message,)
"""


@pytest.mark.slow
@pytest.mark.parametrize("cause", ["Finalized()", "weakref.finalize(set(), clean)", "collect()", "pools.pop()"])
async def test_the_cleanup_of_garbage_is_never_given_up_r18(cause: str) -> None:
    names: dict[str, Any] = {"events": [], "cause": cause, "seconds": 6 * BUDGET_S}
    exec(CLEANING_APPLY, names)
    async with open_harness(CONFIG, plugins=[Fill()]) as bus:
        bus.bus.planners.current("r").route.steps[2].step.apply = names["apply"]
        await bus.send("r", body(1))
        await bus.settled()
        assert (delivered(bus), names["events"]) == ([1], ["begun", "ended"])
    names["pools"].clear()


@pytest.mark.parametrize("size", [0, 300_000], ids=["slow bodies", "large bodies"])
@pytest.mark.parametrize(("route", "together"), [("r", 1), ("plugin", 2), ("to-plugin", 2)])
@pytest.mark.soak(ci_step=5)
async def test_a_route_computes_in_one_thread_unless_a_step_may_work_without_the_interpreter_lock(
    route: str, together: int, size: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(placement, "HEAD_START_S", 60.0)
    async with open_harness(CONFIG, plugins=[Fill()]) as bus:
        slow = bus.bus.planners.current(route).placement
        running = []
        counts = []

        async def plan(number):
            async with slow.take_thread(size):
                running.append(number)
                await asyncio.sleep(0)
                counts.append(len(running))
                running.remove(number)

        await asyncio.gather(plan(1), plan(2))
    assert max(counts) == together


async def test_a_backlog_of_plans_ends_in_groups_and_in_its_order(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(plan_threads, "GROUP_S", 60.0)
    threads = plan_threads.StaggeredThreads(limit=2)
    planned = []
    planned_before_end = {}

    async def plan(number):
        async with threads.take(head_start_s=60.0):
            await asyncio.sleep(0)
            planned.append(number)
        planned_before_end[number] = len(planned)

    await asyncio.gather(*map(plan, range(8)))
    assert list(planned_before_end) == list(range(8))
    assert planned_before_end[0] >= 6
