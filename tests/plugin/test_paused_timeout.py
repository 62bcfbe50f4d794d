"""A target can stop the timeout of an attempt, but not beyond its own end."""

import asyncio

from esb.plugin.deadlines import DEADLINE, POOL_WAITS, Deadlines, PoolWaits, pause_deadline_while_open


async def test_a_paused_timeout_goes_on_when_the_target_closes() -> None:
    waits = PoolWaits()

    async def attempt() -> None:
        POOL_WAITS.set(waits)
        DEADLINE.set(Deadlines(0).start(task))
        with pause_deadline_while_open():
            await asyncio.Event().wait()

    task = asyncio.create_task(attempt())
    await asyncio.wait([task], timeout=0.05)
    assert not task.done()
    waits.close()
    await asyncio.wait([task], timeout=10)
    assert task.cancelled()
