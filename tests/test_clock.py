"""The system clock and the virtual clock."""

import asyncio
import time

import pytest
from support.waiting import until_called

from esb import clock as clock_module
from esb.clock import SystemClock, VirtualClock


def test_the_system_clock_runs_on_when_the_wall_clock_jumps_r12(monkeypatch: pytest.MonkeyPatch) -> None:
    clock = SystemClock()
    before = clock.now()
    monkeypatch.setattr(time, "time", lambda: before + 365 * 86400)
    assert clock.now() - before < 5


async def test_a_sleeper_wakes_when_the_machine_was_suspended_past_its_time(monkeypatch: pytest.MonkeyPatch) -> None:
    up, slept = time.clock_gettime, 0.0
    monkeypatch.setattr(clock_module, "MAX_SLEEP_S", 0.01)
    monkeypatch.setattr(time, "clock_gettime", lambda which: up(which) + slept)
    clock = SystemClock()
    sleeper = asyncio.ensure_future(clock.sleep(4 * 3600))
    await until_called(clock, "now", 5)
    assert not sleeper.done()
    slept = 5 * 3600.0
    await asyncio.wait_for(sleeper, 30)


async def test_a_virtual_sleeper_wakes_when_the_time_is_moved_and_not_before() -> None:
    clock = VirtualClock(1000)
    sleeper = asyncio.ensure_future(clock.sleep(60))
    await asyncio.sleep(0)
    assert clock.next_due() == 1060
    clock.advance(59)
    await asyncio.sleep(0)
    assert not sleeper.done()
    clock.advance(1)
    await sleeper
    assert clock.now() == 1060
    assert clock.next_due() is None


async def test_a_cancelled_sleeper_is_forgotten() -> None:
    clock = VirtualClock()
    sleeper = asyncio.ensure_future(clock.sleep(60))
    await asyncio.sleep(0)
    sleeper.cancel()
    await asyncio.gather(sleeper, return_exceptions=True)
    assert clock.next_due() is None


def test_a_wait_between_the_first_two_readings_does_not_make_the_clock_late(monkeypatch: pytest.MonkeyPatch) -> None:
    before_the_wait = [1000.0]
    with monkeypatch.context() as patch:
        patch.setattr(time, "time", lambda: before_the_wait.pop() if before_the_wait else 1001.0)
        patch.setattr(time, "clock_gettime", lambda _: 51.0)
        assert SystemClock().now() == 1001.0
