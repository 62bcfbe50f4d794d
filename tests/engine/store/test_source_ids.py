"""A source message id is deleted only when its source has worked for the id's lifetime since (R2)."""

import asyncio
from collections.abc import Iterable
from pathlib import Path

import pytest
from support.store_builders import NOW, accept, opened, rows_of

from esb.clock import VirtualClock
from esb.engine.store import maintenance
from esb.engine.store.maintenance import first_retained_hour
from esb.engine.store.store import Store

HOUR, DAY = 3600.0, 86400.0
QUEUE = "route.orders"
LIFETIMES = {QUEUE: 6 * HOUR}


@pytest.fixture
def small_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(maintenance, "MIN_RETAINED_IDS", 10)
    monkeypatch.setattr(maintenance, "PAGE_IDS", 7)


async def is_known(store: Store, source_id: str, source: str = QUEUE) -> bool:
    """Offers a message. Its uid is new each time, so that only the id can recognise it."""
    return (await accept(store, source_id=source_id, source=source)).duplicate


async def work(store: Store, clock: VirtualClock, hours: Iterable[int], *sources: str) -> None:
    """Stores three messages of each source in each hour, with a maintenance run after each hour."""
    for hour in hours:
        await asyncio.gather(*(is_known(store, f"{n}\0{hour}", name) for name in sources for n in range(3)))
        clock.advance(HOUR)
        await store.maintenance.run({}, id_lifetimes=LIFETIMES)


def count_ids(folder: Path, source: str = QUEUE) -> int:
    return rows_of(folder, "SELECT count(*) FROM ledger WHERE key >= ?1 || ':' AND key < ?1 || ';'", source)[0][0]


@pytest.mark.slow
@pytest.mark.usefixtures("small_pages")
async def test_only_a_source_that_declares_a_lifetime_loses_ids_before_ninety_days(tmp_path: Path) -> None:
    clock = VirtualClock(NOW)
    async with opened(tmp_path, clock) as store:
        await work(store, clock, range(20), QUEUE, f"{QUEUE}.1")
        assert (count_ids(tmp_path), count_ids(tmp_path, f"{QUEUE}.1")) == (8 * 3, 20 * 3)
        assert await is_known(store, "0\00012")
        assert not await is_known(store, "0\00011")
        clock.advance(89 * DAY)
        await store.maintenance.run({}, id_lifetimes=LIFETIMES)
        assert await is_known(store, "0\0000", f"{QUEUE}.1")


@pytest.mark.usefixtures("small_pages")
@pytest.mark.parametrize("is_running", [False, True], ids=["bus stopped", "source cut off"])
@pytest.mark.slow
async def test_a_repeat_is_recognised_after_weeks_without_the_source(tmp_path: Path, is_running: bool) -> None:
    clock = VirtualClock(NOW)
    async with opened(tmp_path, clock) as store:
        await work(store, clock, range(10), QUEUE)
        assert not await is_known(store, "not acknowledged")
    if not is_running:
        clock.advance(21 * DAY)
    async with opened(tmp_path, clock) as store:
        for day in range(21 if is_running else 0):
            await work(store, clock, [day], "route.other")
            clock.advance(DAY)
        await store.maintenance.run({}, id_lifetimes=LIFETIMES)
        await work(store, clock, range(100, 106), QUEUE)  # the repeat need not be the first message
        assert await is_known(store, "not acknowledged")


@pytest.mark.usefixtures("small_pages")
async def test_ids_that_were_saved_without_a_lifetime_are_deleted_over_several_runs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The rows are those of version 0.2: a key and an expiry after 90 days."""
    rows = [(f"{QUEUE}:q/{n}", NOW - n * HOUR + 90 * DAY) for n in range(100)]
    insert = "INSERT INTO ledger (scope, key, message, expires) VALUES ('claim', ?, '', ?)"
    monkeypatch.setattr(maintenance, "PRUNE_TIME_S", 0.0)
    async with opened(tmp_path) as store:
        await store.write(lambda transaction: transaction.db.executemany(insert, rows).rowcount)
        await store.maintenance.run({}, id_lifetimes=LIFETIMES)
        assert count_ids(tmp_path) == 100
        for _ in range(30):
            await store.maintenance.run({}, id_lifetimes=LIFETIMES)
        assert rows_of(tmp_path, "SELECT key, expires FROM ledger ORDER BY expires DESC") == rows[:10]


def test_a_batch_that_is_stored_over_days_keeps_its_ids() -> None:
    slow = dict.fromkeys(range(100, 200), 99)
    assert first_retained_hour({**slow, 99: 100}, 6 * HOUR, 200 * HOUR) is None
    assert first_retained_hour({**slow, 99: 100, 98: 1}, 6 * HOUR, 200 * HOUR) == 99


def test_ids_from_before_the_clock_was_set_back_do_not_age_the_new_ones() -> None:
    assert first_retained_hour(dict.fromkeys([100, *range(200, 220)], 50_000), 6 * HOUR, 100.5 * HOUR) is None
