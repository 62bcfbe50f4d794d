"""A new delivery does not pass those that the window is reading from the store."""

import asyncio
from pathlib import Path
from typing import Any

import pytest
from support.store_builders import NOW, accept, opened, settle
from support.waiting import hang, until

from esb.clock import VirtualClock
from esb.engine.delivery import prefetch_window
from esb.engine.delivery.prefetch_window import PrefetchWindow
from esb.errors import StoreError


@pytest.mark.slow
@pytest.mark.parametrize("fails", [False, True], ids=["read", "failed read"])
@pytest.mark.parametrize("room", [2, 4, 100])
async def test_rows_that_are_committed_during_a_read_come_behind_its_rows(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, room: int, fails: bool
) -> None:
    """After a failed read the order is given up, but no row."""

    async def overtaken(*arguments: Any) -> Any:
        store.read = read
        found = await read(*arguments)
        for _ in range(3):
            rows = (await accept(store, "erp")).deliveries
            assert not window.has_room_for(rows) and not window.idle
            window.enqueue(rows)
        if fails:
            raise StoreError("the file cannot be read")
        return found

    monkeypatch.setattr(prefetch_window, "READ_RETRY_S", 0.0)
    clock, taken = VirtualClock(NOW), []
    async with opened(tmp_path, clock) as store:
        for _ in range(3):
            await accept(store, "erp")
        window = PrefetchWindow("erp", store, clock, room)
        read, store.read = store.read, overtaken
        running = asyncio.create_task(window.run())
        try:
            while len(taken) < 6:
                taking = asyncio.ensure_future(window.next())
                await asyncio.wait([taking, running], return_when=asyncio.FIRST_COMPLETED)
                assert not running.done(), running.exception()
                await settle(store, taking.result())
                window.release(taking.result())
                taken.append(taking.result().row)
        finally:
            running.cancel()
            await asyncio.wait([running])
    assert (sorted(taken) if fails else taken) == [1, 2, 3, 4, 5, 6]


async def test_a_row_that_is_released_and_becomes_due_during_a_read_is_not_left_in_the_store(tmp_path: Path) -> None:
    """Another node returns a follower, which the outcome of the row before it then makes due."""

    async def overtaken(*arguments: Any) -> Any:
        store.read = read
        found = await read(*arguments)
        (row,) = (await accept(store, "erp")).deliveries
        assert window.reserve_follower(row)
        window.release(row)
        window.enqueue([row])
        return found

    clock = VirtualClock(NOW)
    async with opened(tmp_path, clock) as store:
        window = PrefetchWindow("erp", store, clock)
        read, store.read = store.read, overtaken
        running = asyncio.create_task(window.run())
        try:
            await until(lambda: window.in_memory)
        finally:
            running.cancel()
            await asyncio.wait([running])


async def test_a_cleared_window_does_not_get_the_rows_that_waited_for_its_read(tmp_path: Path) -> None:
    clock = VirtualClock(NOW)
    async with opened(tmp_path, clock) as store:
        window = PrefetchWindow("erp", store, clock)
        store.read = lambda *_: hang()
        running = asyncio.create_task(window.run())
        await until(lambda: window.reading)
        window.enqueue((await accept(store, "erp")).deliveries)
        running.cancel()
        window.clear()
        await asyncio.wait([running])
        assert not window.in_memory
