"""Tasks go on in the order in which they have begun, whenever their work ends."""

import asyncio
import random

import pytest

from esb.engine.planner_pool.plan_pool import ArrivalOrder


async def pause(turns: int) -> None:
    for _ in range(turns):
        await asyncio.sleep(0)


@pytest.mark.parametrize("seed", range(5))
async def test_no_task_passes_an_earlier_one_and_a_cancelled_one_holds_nobody_up(seed: int) -> None:
    chance = random.Random(seed)
    order = ArrivalOrder()
    passed = []

    async def arrive(number: int) -> None:
        await order.keep(pause(chance.choice([0, 0, 1, 2, 7])))
        passed.append(number)

    tasks = []
    for number in range(200):
        tasks.append(asyncio.create_task(arrive(number)))
        await pause(chance.randrange(3))
        if chance.random() < 0.2:
            chance.choice(tasks[-4:]).cancel()
    await asyncio.wait(tasks)
    assert passed == [number for number, task in enumerate(tasks) if not task.cancelled()]
    assert order.in_flight == 0
