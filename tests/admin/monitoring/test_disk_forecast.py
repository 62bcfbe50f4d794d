"""The forecast of when the disk of the store is full."""

import shutil
from functools import partial

import pytest

from esb.admin.monitoring.system_view import FIRST_SAMPLE_S, SAMPLE_INTERVAL_S, DiskSampler
from esb.admin.store.disk_usage import DAY_S, DiskSample, forecast, read_forecast, read_samples, save_samples
from esb.testing.harness import open_harness

CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
[route.orders]
from = { memory = "orders" }
to = ["erp"]
"""
GB = 10**9


def days(*free: int) -> list[DiskSample]:
    return [DiskSample(day * DAY_S, day * GB, size * GB, 100 * GB) for day, size in enumerate(free)]


def test_a_disk_that_loses_two_gigabytes_a_day_and_has_ten_is_full_in_five_days() -> None:
    found = forecast(days(16, 14, 12, 10))
    assert (found.full_in_days, found.growth) == (pytest.approx(5), pytest.approx(GB))


@pytest.mark.parametrize("free", [(10, 10, 10), (10, 12, 14), (10,)])
def test_a_disk_that_does_not_fill_has_no_day(free: tuple[int, ...]) -> None:
    assert forecast(days(*free)).full_in_days is None


def test_one_hour_gives_no_trend() -> None:
    found = forecast([DiskSample(0, 0, 9 * GB, 10 * GB), DiskSample(3600, 8 * GB, GB, 10 * GB)])
    assert (found.growth, found.full_in_days) == (None, None)


@pytest.mark.slow
async def test_one_sample_is_saved_each_hour() -> None:
    async with open_harness(CONFIG) as harness:
        bus = harness.bus
        sampler, start = DiskSampler(bus.store, bus.clock, bus.config.data_folder), bus.clock.now()
        for seconds in (1, FIRST_SAMPLE_S - 1, 60, SAMPLE_INTERVAL_S - 60):
            await harness.advance(seconds)
            await sampler.sample()
        found = await bus.store.query(read_forecast, bus.config.data_folder, bus.clock.now() + 1)
    assert [item.at - start for item in found.samples[:-1]] == pytest.approx([600, 4200])
    assert found.samples[-1].used > 0


async def test_old_samples_and_those_of_another_disk_are_left_out() -> None:
    async with open_harness(CONFIG) as harness:
        bus, total = harness.bus, shutil.disk_usage(harness.bus.config.data_folder).total
        now = bus.clock.now()
        old, small, kept = (now - 8 * DAY_S, 1, 1, total), (now - DAY_S, 2, 1, total // 2), (now - 60, 3, 1, total)
        await bus.store.write(partial(save_samples, samples=[DiskSample(*item) for item in (old, small, kept)]))
        found = await bus.store.query(read_samples, bus.config.data_folder, now)
    assert [item.used for item in found[:-1]] == [3]
