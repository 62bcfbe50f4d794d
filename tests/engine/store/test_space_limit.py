"""A store stays within `retain.space`, and finished bodies keep their share of it (R10)."""

import asyncio
from pathlib import Path
from typing import Any

import pytest
from support.store_builders import NOW, accept, check_books, opened, rows_of

from esb.clock import VirtualClock
from esb.config.specs.routes import Retention
from esb.engine.store import maintenance, retention, space_limit
from esb.engine.store.sqlite.disk_reserve import DiskReserve
from esb.engine.store.store import Store
from esb.errors import EsbError

HOUR = 3600.0
SPACE = 1_800_000
"""An empty store takes 1,030 kB of it, and a quarter is kept for bodies."""
BODY = b"x" * 1000
ROUTES = {"orders": Retention(), "quiet": Retention()}


@pytest.fixture(autouse=True)
def small_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(space_limit, "PAGE_MESSAGES", 30)
    monkeypatch.setattr(maintenance, "MIN_RETAINED_IDS", 10)


async def run_hours(
    store: Store, clock: VirtualClock, hours: int, field: str = "", space: int = SPACE, **more: Any
) -> None:
    """Stores 50 messages in each hour. `field` is the kind of key that each has; it is as long as that of a queue."""
    for _ in range(hours):
        keys = [{field: f"{clock.now()}/{n}".ljust(130, "x")} if field else {} for n in range(50)]
        now = clock.now()
        await asyncio.gather(*(accept(store, data=BODY, accepted_at=now, source="route.orders", **key) for key in keys))
        clock.advance(HOUR)
        await store.maintenance.run(ROUTES, space, **more)


def assert_newest_bodies_have_their_share(folder: Path, clock: VirtualClock, space: int = SPACE) -> None:
    [(count, newest)] = rows_of(folder, "SELECT count(*), max(closed_at) FROM message WHERE body IS NOT NULL")
    assert count + 50 >= space / 4 / (len(BODY) + 400), "at most the messages of one moment are missing"
    assert newest == clock.now() - HOUR


@pytest.mark.slow
async def test_journeys_that_would_fill_the_space_give_way_to_bodies_and_that_is_reported(tmp_path: Path) -> None:
    clock = VirtualClock(NOW)
    async with opened(tmp_path, clock) as store:
        await run_hours(store, clock, 16)
        assert rows_of(tmp_path, "SELECT count(*), count(body) < 800 FROM message") == [(800, 1)]
        await store.maintenance.check_space()
        await run_hours(store, clock, 50)
        assert_newest_bodies_have_their_share(tmp_path, clock)
        assert await store.query(retention.count_used_bytes) <= SPACE
        with pytest.raises(EsbError, match="the oldest message histories are deleted"):
            await store.maintenance.check_space()
        await check_books(store)
        await store.maintenance.run(ROUTES, 2 * SPACE)
        await store.maintenance.check_space()


@pytest.mark.parametrize("field", ["source_id", "key"])
@pytest.mark.slow
async def test_ids_or_keys_that_fill_the_space_stay_beside_the_bodies_and_that_is_reported(
    tmp_path: Path, field: str
) -> None:
    clock = VirtualClock(NOW)
    async with opened(tmp_path, clock) as store:
        await run_hours(store, clock, 50, field)
        assert rows_of(tmp_path, "SELECT count(*) FROM ledger") == [(2500,)]
        assert_newest_bodies_have_their_share(tmp_path, clock)
        assert rows_of(tmp_path, "SELECT count(*) > 500 FROM message WHERE body IS NULL") == [(1,)]
        with pytest.raises(EsbError, match="source message ids, idempotency keys"):
            await store.maintenance.check_space()


@pytest.mark.slow
async def test_a_store_that_is_full_of_ids_recovers_when_their_source_declares_a_lifetime(tmp_path: Path) -> None:
    clock = VirtualClock(NOW)
    async with opened(tmp_path, clock) as store:
        # Bodies and journeys keep half of the space, and the first pages of all tables must fit into the other half.
        space = 3 * await store.query(retention.count_used_bytes)
        await run_hours(store, clock, 80, "source_id", space)
        assert await store.query(retention.count_used_bytes) > 1.5 * space
        await run_hours(store, clock, 1, "source_id", space, id_lifetimes={"route.orders": HOUR})
        assert await store.query(retention.count_used_bytes) <= space
        assert_newest_bodies_have_their_share(tmp_path, clock, space)


@pytest.mark.slow
async def test_a_quiet_route_keeps_bodies_that_are_newer_than_those_of_a_busy_one(tmp_path: Path) -> None:
    clock = VirtualClock(NOW)
    async with opened(tmp_path, clock) as store:
        for _ in range(20):
            await accept(store, route="quiet", accepted_at=clock.now())
            await run_hours(store, clock, 1)
        query = "SELECT min(closed_at) FROM message WHERE body IS NOT NULL GROUP BY route ORDER BY route"
        (busy,), (quiet,) = rows_of(tmp_path, query)
        assert busy > NOW
        assert quiet <= busy + HOUR


@pytest.mark.slow
@pytest.mark.parametrize("floods", [["orders"], ["orders", "prices"]])
async def test_a_flood_takes_its_own_bodies_and_journeys_first(tmp_path: Path, floods: list[str]) -> None:
    clock = VirtualClock(NOW)
    async with opened(tmp_path, clock) as store:
        space = 3 * await store.query(retention.count_used_bytes)
        await accept(store, route="quiet", data=BODY)
        for route in floods * (20 // len(floods)):
            clock.advance(HOUR)
            fields = {"route": route, "data": BODY * 9, "headers": {"a": "x" * 9000}, "accepted_at": clock.now()}
            await asyncio.gather(*(accept(store, **fields) for _ in range(15)))
            await store.maintenance.run(ROUTES, space)
        assert rows_of(tmp_path, "SELECT count(body) FROM message WHERE route = 'quiet'") == [(1,)]
        assert rows_of(tmp_path, "SELECT count(*) < 300, count(body) > 15 FROM message") == [(1, 1)]
        assert await store.query(retention.count_used_bytes) <= space
        await check_books(store)


async def test_bodies_have_no_share_on_a_full_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with opened(tmp_path) as store:
        await accept(store, data=BODY)
        await store.maintenance.run(ROUTES, 100_000)
        assert rows_of(tmp_path, "SELECT count(*) FROM body") == [(1,)]
        monkeypatch.setattr(DiskReserve, "free_bytes", lambda self: -1)
        monkeypatch.setattr("esb.engine.store.sqlite.disk_reserve.CHECK_INTERVAL_S", 0.0)
        assert store.refusal is not None
        await store.maintenance.run(ROUTES, 100_000)
        assert rows_of(tmp_path, "SELECT count(*) FROM body") == [(0,)]


async def test_one_run_deletes_all_expired_keys(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(retention, "CHUNK_KEYS", 7)
    clock = VirtualClock(NOW)
    async with opened(tmp_path, clock) as store:
        await run_hours(store, clock, 1, "key")
        clock.advance(7 * 24 * HOUR)
        await store.maintenance.run(ROUTES)
        assert rows_of(tmp_path, "SELECT count(*) FROM ledger") == [(0,)]


@pytest.mark.slow
async def test_runs_that_end_during_a_measurement_keep_the_share_of_bodies_and_reach_the_journeys(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    clock, measure, pages = VirtualClock(NOW), space_limit._measure_page, []
    async with opened(tmp_path, clock) as store:
        await run_hours(store, clock, 16)
        monkeypatch.setattr(space_limit, "_measure_page", lambda *given: pages.append(given) or measure(*given))
        monkeypatch.setattr(space_limit.SpaceRun, "has_time", property(lambda run: not pages))
        monkeypatch.setattr(space_limit, "QUICK_S", -60.0)  # every measurement is followed by a pause
        for _ in range(60):
            pages.clear()
            await store.maintenance.run(ROUTES, SPACE // 3)
        [(messages, bodies)] = rows_of(tmp_path, "SELECT count(*), count(body) FROM message")
        assert bodies + 50 >= SPACE / 3 / 4 / (len(BODY) + 400)
        assert messages < 800
        with pytest.raises(EsbError, match="Raise `retain.space`"):
            await store.maintenance.check_space()


@pytest.mark.slow
async def test_the_report_ends_when_only_bodies_give_way_again(tmp_path: Path) -> None:
    clock = VirtualClock(NOW)
    async with opened(tmp_path, clock) as store:
        await run_hours(store, clock, 10)
        used = await store.query(retention.count_used_bytes)
        await store.maintenance.run(ROUTES, used // 5)
        with pytest.raises(EsbError, match="larger than it may be"):
            await store.maintenance.check_space()
        clock.advance(25 * HOUR)
        await asyncio.gather(*(accept(store, data=BODY * 10, accepted_at=clock.now()) for _ in range(40)))
        await store.maintenance.run(ROUTES, await store.query(retention.count_used_bytes) - 1)
        await store.maintenance.check_space()


@pytest.mark.slow
async def test_the_log_says_once_a_day_that_bodies_are_deleted_early(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    clock = VirtualClock(NOW)
    async with opened(tmp_path, clock) as store:
        with caplog.at_level("INFO", "esb.store"):
            await run_hours(store, clock, 18)
    assert caplog.text.count("before `retain.body` has passed") == 1
