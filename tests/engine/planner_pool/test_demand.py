"""A bus needs its pool only while costly plans take half a core."""

import asyncio
import itertools
import random
from types import SimpleNamespace

import pytest
from support.waiting import until

from esb.engine.planner_pool import processes
from esb.engine.planner_pool.demand import ALONE_IN_A_ROW, RECENT_S, PoolDemand
from esb.plugin.sources import Incoming
from esb.testing.harness import open_harness

CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
[route.plain]
from = { memory = "plain" }
do = [{ read = "json" }, { write = "xml", root = "Order" }]
to = ["erp"]
"""
BODY = b'{"id":1}'
TURN_S = 0.1


class Load:
    """Messages on a clock of its own. `verdicts` has the decision for each turn."""

    def __init__(self) -> None:
        self.demand = PoolDemand()
        self.now = 100.0
        self.verdicts: list[bool] = []

    def plan(self, used_s: float, *, together: int = 4, took_s: float = TURN_S) -> None:
        self.demand.enter(together, self.now)
        self.verdicts.append(self.is_lasting)
        self.now += took_s
        self.demand.add_work(used_s, self.now)
        self.demand.leave(together)

    def run(self, seconds: float, *, cores: float, together: int = 4) -> None:
        for _ in range(round(seconds / TURN_S)):
            self.plan(cores * TURN_S, together=together)

    @property
    def is_lasting(self) -> bool:
        return self.demand.is_lasting(self.now)

    @property
    def changes(self) -> list[bool]:
        return [after for before, after in itertools.pairwise([False, *self.verdicts]) if after != before]


@pytest.mark.parametrize(
    ("cores", "together", "is_lasting"), [(0.25, 4, False), (0.49, 4, False), (0.6, 4, True), (1.0, 1, False)]
)
def test_processes_start_only_for_half_a_core_of_plans_that_wait_for_each_other(cores, together, is_lasting) -> None:
    load = Load()
    load.run(60, cores=cores, together=together)
    assert any(load.verdicts) == is_lasting


def test_a_full_core_starts_processes_within_three_seconds() -> None:
    load = Load()
    load.run(3, cores=1.0)
    assert load.is_lasting


@pytest.mark.parametrize(("cores", "together"), [(0.0, 4), (0.25, 4), (0.9, 1)])
def test_the_need_ends_within_a_minute_when_the_load_falls(cores, together) -> None:
    load = Load()
    load.run(300, cores=2.0)
    load.run(60, cores=cores, together=together)
    assert load.changes == [True, False]


@pytest.mark.parametrize("used_s", [0.3, 2.0, 20.0])
def test_one_batch_each_minute_neither_starts_nor_keeps_processes(used_s) -> None:
    load = Load()
    load.run(30, cores=2.0)
    for _ in range(20):
        load.now += 60 - used_s
        assert not load.is_lasting
        load.plan(used_s, together=150, took_s=used_s)
    assert not any(load.verdicts[-20:])


@pytest.mark.parametrize("pause_s", [9, 57])
def test_short_bursts_start_processes_only_once_but_a_long_load_starts_them_again(pause_s) -> None:
    load = Load()
    for _ in range(100):
        load.run(3, cores=1.0)
        load.now += pause_s
    assert load.changes == [True, False]
    load.run(10, cores=1.0)
    assert load.is_lasting
    load.now += RECENT_S + 1
    load.run(3, cores=1.0)
    assert load.changes == [True, False, True, False, True]


@pytest.mark.parametrize("cores", [0.4, 0.45, 0.5, 0.55])
def test_a_steady_load_near_the_limit_does_not_start_and_end_processes_in_turns(cores) -> None:
    chance = random.Random(1)
    load = Load()
    for _ in range(10_000):
        saving = 0.9 if load.is_lasting else 1.0  # a plan may be quicker in a process
        load.plan(cores * saving * TURN_S * chance.uniform(0.5, 1.5))
    assert load.changes in ([], [True])


async def test_callers_that_wait_for_each_other_are_told_from_one_that_waits_for_each_answer(monkeypatch) -> None:
    async with open_harness(CONFIG) as bus:
        pool = bus.bus.planners.pool
        monkeypatch.setattr(pool, "is_candidate", lambda planner, size, count=1: True)
        await asyncio.gather(bus.send("plain", BODY), bus.send("plain", BODY))
        assert pool.demand.is_crowded
        for _ in range(ALONE_IN_A_ROW):
            await bus.send("plain", BODY)
        assert not pool.demand.is_crowded


@pytest.mark.slow
async def test_processes_follow_the_demand_and_their_own_time_counts_for_it(monkeypatch) -> None:
    monkeypatch.setattr(processes, "CHECK_S", 0.02)
    async with open_harness(CONFIG) as bus:
        pool = bus.bus.planners.pool
        preparer = bus.bus.inbound.acceptor_for_worker("plain", "plain").preparer
        counted_s = []
        pool.demand = SimpleNamespace(
            is_crowded=True,
            is_lasting=lambda now: True,
            enter=lambda count, now: None,
            leave=lambda count: None,
            add_work=lambda used_s, now: counted_s.append(used_s),
        )
        monkeypatch.setattr(pool, "is_candidate", lambda planner, size, count=1: True)
        monkeypatch.setattr(pool.processes, "_wanted_size", lambda: 1)

        async def count_pooled() -> int:
            before = pool.adopted
            counted_s.clear()
            await preparer.prepare_all([Incoming(body=BODY)] * 2, 1.0)
            assert sum(counted_s) > 0
            return pool.adopted - before

        async def has_pooled_all() -> bool:
            return await count_pooled() == 2

        async def has_ended_under_load() -> bool:
            assert not await count_pooled()
            return not pool.processes.pids

        await until(has_pooled_all)
        pool.demand.is_lasting = lambda now: False
        monkeypatch.setattr(processes, "IDLE_S", 0.1)
        await until(has_ended_under_load)
