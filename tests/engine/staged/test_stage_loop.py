"""The loop that the tasks of staged messages share: when it runs again, and how one faulty item is isolated."""

import asyncio
from collections.abc import Sequence
from contextlib import suppress

import pytest
from support.waiting import until_tasks_wait

from esb.clock import VirtualClock
from esb.engine.staged.stage_loop import RETRY_DELAY_S, StageLoop, process_isolated
from esb.errors import StoreError


class Runs:
    """A loop with a virtual clock. `results` are what the processing function returns or raises, in turn."""

    def __init__(self, results: list[float | Exception | None], *, keeps_delay: bool = False) -> None:
        self.clock, self.wakeup = VirtualClock(0.0), asyncio.Event()
        self.loop = StageLoop(self.clock, self.wakeup, "messages", keeps_delay=keeps_delay)
        self.count = 0
        self._results = results

    async def process(self) -> float | None:
        self.count += 1
        result = self._results.pop(0) if self._results else None
        if isinstance(result, Exception):
            raise result
        return result

    async def __aenter__(self) -> Runs:
        self._task = asyncio.ensure_future(self.loop.run(self.process))
        await self.settle()
        return self

    async def __aexit__(self, *error: object) -> None:
        self._task.cancel()
        with suppress(asyncio.CancelledError):
            await self._task

    async def settle(self, seconds: float = 0.0) -> None:
        self.clock.advance(seconds)
        await until_tasks_wait()


async def test_the_loop_runs_again_when_it_is_woken_or_a_time_has_come():
    async with Runs([None, 60.0]) as runs:
        assert (runs.count, runs.loop.is_idle) == (1, True)
        runs.wakeup.set()
        await runs.settle()
        assert runs.count == 2
        await runs.settle(59.0)
        assert runs.count == 2
        await runs.settle(1.0)
        assert runs.count == 3


@pytest.mark.parametrize("error", [StoreError("full"), OSError("no space")])
async def test_after_an_error_of_the_store_the_loop_runs_again_after_a_delay(error, caplog):
    async with Runs([error]) as runs:
        assert runs.loop.is_retrying
        await runs.settle(RETRY_DELAY_S)
        assert (runs.count, runs.loop.is_retrying) == (2, False)
    assert [record.getMessage() for record in caplog.records] == [f"messages wait for the store: {error}"]


@pytest.mark.parametrize(("keeps_delay", "count"), [(False, 2), (True, 1)])
async def test_a_wake_up_shortens_the_delay_unless_the_loop_keeps_it(keeps_delay, count):
    async with Runs([StoreError("full")], keeps_delay=keeps_delay) as runs:
        runs.wakeup.set()
        await runs.settle()
        assert runs.count == count
        await runs.settle(RETRY_DELAY_S)
        assert runs.count == 2


async def test_any_other_error_ends_the_task():
    runs = Runs([ValueError("a bug")])
    with pytest.raises(ValueError, match="a bug"):
        await runs.loop.run(runs.process)


async def test_only_the_faulty_item_is_held_up():
    calls, failed = [], []

    async def process(items: Sequence[int]) -> None:
        calls.append(list(items))
        if 2 in items:
            raise ValueError("two")

    async def on_failure(item: int, error: Exception) -> None:
        failed.append((item, str(error)))

    await process_isolated([1, 2, 3], process, on_failure)
    assert calls == [[1, 2, 3], [1], [2], [3]]
    assert failed == [(2, "two")]
    with pytest.raises(ValueError, match="two"):
        await process_isolated([1, 2], process, on_failure, lambda: True)


async def test_items_that_were_left_out_are_processed_alone():
    calls = []

    async def process(items: Sequence[int]) -> Sequence[int]:
        calls.append(list(items))
        return items[1:]

    async def on_failure(item: int, error: Exception) -> None:
        raise error

    await process_isolated([1, 2, 3], process, on_failure)
    assert calls == [[1, 2, 3], [2], [3]]
