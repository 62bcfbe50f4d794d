"""Workers share the limits of a target. Each object stands for a process: it opens the common files itself."""

import asyncio
from pathlib import Path

from support.small_configs import HEAD, loaded
from support.waiting import until_tasks_wait

from esb.clock import SystemClock, VirtualClock
from esb.config.specs.targets import TargetSpec
from esb.features.workers.shared_limits import ByteLocks, SharedLimits
from esb.features.workers.worker_group import WorkerGroup


def target(options: str) -> TargetSpec:
    return loaded(f'{HEAD}[target.erp]\nmemory = "erp"\n{options}\n').targets["erp"]


def paces(folder: Path, count: int) -> list[SharedLimits]:
    return [SharedLimits(WorkerGroup(number, count, folder), SystemClock()) for number in range(1, count + 1)]


async def most_at_once(folder: Path, workers: int, concurrency: int) -> int:
    """How many deliveries were under way at one moment at most, until each worker has made some; all have work."""
    in_flight = most = 0
    made = [0] * workers
    spec = target(f"concurrency = {concurrency}")

    async def work(number: int, pace: SharedLimits) -> None:
        nonlocal in_flight, most
        turns = pace.slots(spec)

        async def lane() -> None:
            nonlocal in_flight, most
            while min(made) < 20:
                turn = await turns.acquire()
                in_flight += 1
                most = max(most, in_flight)
                await asyncio.sleep(0)
                in_flight -= 1
                made[number] += 1
                turns.release(turn)

        await asyncio.gather(*(lane() for _ in range(concurrency)))

    async with asyncio.timeout(90):
        await asyncio.gather(*(work(number, pace) for number, pace in enumerate(paces(folder, workers))))
    return most


async def test_deliveries_of_all_workers_together_are_never_more_than_the_concurrency_r27(tmp_path: Path) -> None:
    assert await most_at_once(tmp_path, 2, 5) == 5


async def test_a_concurrency_of_one_holds_over_all_workers_and_each_gets_its_turn_r27(tmp_path: Path) -> None:
    assert await most_at_once(tmp_path, 3, 1) == 1


async def test_the_turn_of_a_cancelled_delivery_passes_to_another_r27(tmp_path: Path) -> None:
    turns = paces(tmp_path, 1)[0].slots(target("concurrency = 1"))
    first = await turns.acquire()
    waiting = [asyncio.ensure_future(turns.acquire()) for _ in range(2)]
    await asyncio.sleep(0)
    waiting[0].cancel()
    turns.release(first)
    assert await waiting[1] == first


def test_slots_are_freed_when_their_holder_ends(tmp_path: Path) -> None:
    one, two = ByteLocks(tmp_path / "places"), ByteLocks(tmp_path / "places")
    assert one.acquire(7)
    assert one.acquire(7)
    assert not two.acquire(7)
    assert two.is_held_elsewhere(0, 100)
    assert not one.is_held_elsewhere(0, 100)
    one.release(7)
    assert two.acquire(7)


async def test_a_limit_counts_for_all_workers_together_r27(tmp_path: Path) -> None:
    clocks = [VirtualClock(), VirtualClock()]
    spec = target('limit = { rate = "1/h", burst = 3 }')
    buckets = [SharedLimits(WorkerGroup(n, 2, tmp_path), clock).token_bucket(spec) for n, clock in enumerate(clocks, 1)]
    gone = []

    async def take(number: int) -> None:
        bucket = buckets[number]
        assert bucket is not None
        while True:
            await bucket.acquire()
            gone.append(number)

    async with asyncio.TaskGroup() as tasks:
        takers = [tasks.create_task(take(number)) for number in (0, 1)]
        await until_tasks_wait()
        for taker in takers:
            taker.cancel()
    assert len(gone) == 3
