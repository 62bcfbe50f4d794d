"""Retention: bodies go before journeys, the accounts keep their counts, and the file stays bounded (R10)."""

import asyncio
from functools import partial
from pathlib import Path

import pytest
from support.held_items import release_deliveries
from support.store_builders import NOW, accept, attempt, check_books, delivery, opened, rows_of, settle

from esb.admin.store import config_history, dead_letters, message_queries
from esb.clock import VirtualClock
from esb.engine.outbound import park_unknown_targets
from esb.engine.routing.reply_correlation import encode_reply
from esb.engine.store import maintenance, retention
from esb.engine.store.config_changes import PlannedChange, save_definition
from esb.engine.store.journal_chain import OperatorAction
from esb.engine.store.journeys import read_journey
from esb.engine.store.outbox.accounting import check_accounting_now
from esb.engine.store.outbox.engine_queries import message_state, read_due
from esb.engine.store.retention import RetentionTimes
from esb.engine.store.staged.stages import OpenMessage, StageProgress
from esb.engine.store.store import Store
from esb.plugin.targets import Reply

DAY = 86400.0


class Retain:
    """A route's policy, as the configuration gives it."""

    def __init__(
        self, body: float = 7 * DAY, journey: float = 90 * DAY, dead: float | None = None, space: int | None = None
    ) -> None:
        self.body = body
        self.journey = journey
        self.dead = dead
        self.sent = None
        self.space = space


def counts(folder: Path) -> tuple[int, int, int]:
    ((found,),) = [rows_of(folder, "SELECT (SELECT count(*) FROM body), (SELECT count(*) FROM message), "
                                   "(SELECT count(*) FROM delivery)")]  # fmt: skip
    return found  # type: ignore[return-value]


async def done(store: Store, **more: object) -> str:
    stored = await accept(store, delivery("erp", body=b"{}"), **more)  # type: ignore[arg-type]
    await settle(store, stored.deliveries[0])
    return stored.uid


async def test_the_body_goes_before_the_journey_and_the_accounts_keep_their_sums(tmp_path: Path) -> None:
    clock = VirtualClock(NOW)
    async with opened(tmp_path, clock) as store:
        uid = await done(store, keys={"order": "4711"})
        clock.advance(6 * DAY)
        assert (await store.maintenance.run({"orders": Retain()})).bodies == 0
        clock.advance(2 * DAY)
        assert (await store.maintenance.run({"orders": Retain()})).bodies == 1
        assert counts(tmp_path) == (0, 1, 1)
        journey = await store.query(read_journey, uid)
        assert journey is not None
        assert (journey.body, journey.message.state) == (None, "done")
        assert [row.uid for row in await store.query(message_queries.messages, key="4711")] == [uid]
        await check_books(store)
        clock.advance(84 * DAY)
        assert (await store.maintenance.run({"orders": Retain()})).journeys == 1
        assert counts(tmp_path) == (0, 0, 0)
        assert await store.query(message_queries.messages, key="4711") == []
        account = await store.query(check_accounting_now)
        assert account.balanced
        assert {item.name: item.entries for item in account.sums} == {
            "orders": {"accepted": 1, "done": 1}, "erp": {"planned": 1, "delivered": 1},
        }  # fmt: skip


async def test_time_counts_from_the_last_outcome(tmp_path: Path) -> None:
    clock = VirtualClock(NOW)
    async with opened(tmp_path, clock) as store:
        stored = await accept(store, "erp", "wms")
        await settle(store, stored.deliveries[0])
        clock.advance(30 * DAY)
        assert (await store.maintenance.run({"orders": Retain()})).bodies == 0
        await settle(store, stored.deliveries[1])
        clock.advance(6 * DAY)
        assert (await store.maintenance.run({"orders": Retain()})).bodies == 0
        clock.advance(2 * DAY)
        assert (await store.maintenance.run({"orders": Retain()})).bodies == 1


async def test_held_items_never_expire_unless_the_route_says_so(tmp_path: Path) -> None:
    clock = VirtualClock(NOW)
    async with opened(tmp_path, clock) as store:
        stored = await accept(store, "erp")
        await settle(store, stored.deliveries[0], "dead", reason="no", attempt=attempt())
        await accept(store, state="quarantined", reason="bad")
        await accept(store, state="unmatched", reason="no case")
        await accept(store, delivery("erp", state="parked", reason="look"))
        clock.advance(400 * DAY)
        await store.maintenance.run({"orders": Retain()})
        assert counts(tmp_path) == (4, 4, 2)
        assert (await store.maintenance.run({"orders": Retain(dead=300 * DAY)})).journeys == 3
        assert counts(tmp_path) == (1, 1, 1)
        assert rows_of(tmp_path, "SELECT count(*) FROM attempt") == [(0,)]
        await check_books(store)


async def test_an_expired_dead_letter_no_longer_blocks_its_key(tmp_path: Path) -> None:
    clock = VirtualClock(NOW)
    async with opened(tmp_path, clock) as store:
        head = await accept(store, delivery("erp", order_key="k"))
        await settle(store, head.deliveries[0], "dead", reason="no")
        follower = await accept(store, delivery("erp", order_key="k"))
        clock.advance(10 * DAY)
        await store.maintenance.run({"orders": Retain(dead=DAY)})
        rows, _ = await store.read(read_due, "erp", clock.now(), 10)
        assert [row.uid for row in rows] == [follower.uid]
        await check_books(store)


async def test_a_parent_goes_after_its_last_part(tmp_path: Path) -> None:
    clock = VirtualClock(NOW)
    async with opened(tmp_path, clock) as store:
        parent = await accept(store, stage="split:1")
        (staged,) = await store.staged.open_messages(1)
        rows = await store.staged.save_progress(_split(staged, "erp"))
        clock.advance(8 * DAY)
        assert (await store.maintenance.run({"orders": Retain()})).bodies == 0
        await settle(store, rows[0])
        clock.advance(8 * DAY)
        gone = await store.maintenance.run({"orders": Retain()})
        assert gone.bodies >= 1
        clock.advance(2 * 3600)
        gone = await store.maintenance.run({"orders": Retain()})
        assert counts(tmp_path)[0] == 0
        for _ in range(3):
            clock.advance(91 * DAY)
            await store.maintenance.run({"orders": Retain()})
        assert counts(tmp_path) == (0, 0, 0)
        assert await store.read(message_state, parent.uid) is None
        await check_books(store)


def _split(staged: OpenMessage, target: str) -> StageProgress:
    from support.store_builders import message

    part = message(target, made="part", part=1, last=True, parent=staged.uid)
    return StageProgress(message=staged, made=[part], next_index=1, state="split")


async def test_a_route_that_is_no_longer_in_the_configuration_is_pruned_by_the_usual_times(tmp_path: Path) -> None:
    clock = VirtualClock(NOW)
    async with opened(tmp_path, clock) as store:
        await done(store, route="gone")
        clock.advance(8 * DAY)
        assert (await store.maintenance.run({})).bodies == 1


async def test_messages_of_a_removed_route_are_kept_as_long_as_it_said(tmp_path: Path) -> None:
    clock = VirtualClock(NOW)
    async with opened(tmp_path, clock) as store:
        await done(store, route="gone")
        await store.maintenance.run({"gone": Retain(body=365 * DAY, journey=1000 * DAY)})
    async with opened(tmp_path, clock) as store:
        clock.advance(300 * DAY)
        assert (await store.maintenance.run({"orders": Retain()})).bodies == 0
        clock.advance(100 * DAY)
        gone = await store.maintenance.run({"orders": Retain()})
        assert (gone.bodies, gone.journeys) == (1, 0)


async def test_the_ledger_remembers_how_a_pruned_message_ended(tmp_path: Path) -> None:
    clock = VirtualClock(NOW)
    async with opened(tmp_path, clock) as store:
        uid = await done(store, key="k", once_for=365 * DAY)
        clock.advance(100 * DAY)
        for _ in range(2):
            await store.maintenance.run({"orders": Retain()})
        assert await store.read(message_state, uid) is None
        again = await accept(store, "erp", key="k")
        assert (again.duplicate, again.uid, again.state) == (True, uid, "done")
        clock.advance(300 * DAY)
        await store.maintenance.run({})
        assert rows_of(tmp_path, "SELECT count(*) FROM ledger") == [(0,)]


@pytest.mark.slow
async def test_the_oldest_closed_bodies_go_first_when_space_runs_out(tmp_path: Path) -> None:
    clock = VirtualClock(NOW)
    async with opened(tmp_path, clock) as store:
        for number in range(20):
            stored = await accept(
                store, body=await store.bodies.write(bytes([number]) * 100_000), route=f"r{number % 2}"
            )
            clock.advance(1)
            assert stored.state == "done"
        open_one = await accept(store, "erp", body=await store.bodies.write(b"x" * 100_000), route="r0")
        before = await store.query(retention.count_used_bytes)
        await store.maintenance.run({"r0": Retain(), "r1": Retain()}, before)
        assert counts(tmp_path)[0] == 21
        await store.maintenance.run({"r0": Retain(), "r1": Retain()}, before // 2)
        assert counts(tmp_path)[0] < 21
        assert len(list((tmp_path / "bodies").iterdir())) == counts(tmp_path)[0]
        assert await store.body_rows.read(open_one.deliveries[0].body_id) == b"x" * 100_000
        await check_books(store)


async def test_the_space_of_one_route_takes_nothing_from_the_others(tmp_path: Path) -> None:
    clock = VirtualClock(NOW)
    async with opened(tmp_path, clock) as store:
        for number in range(20):
            await accept(store, body=await store.bodies.write(bytes([number]) * 100_000), route=f"r{number % 2}")
            clock.advance(1)
        await store.maintenance.run({"r0": Retain(space=350_000), "r1": Retain()})
        left = "SELECT route, min(closed_at), count(*) FROM message WHERE body IS NOT NULL GROUP BY 1 ORDER BY 1"
        assert rows_of(tmp_path, left) == [("r0", NOW + 14, 3), ("r1", NOW + 1, 10)]


@pytest.mark.slow
async def test_pruning_goes_in_chunks_until_it_has_caught_up(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(retention, "CHUNK_MESSAGES", 7)
    clock = VirtualClock(NOW)
    async with opened(tmp_path, clock) as store:
        for _ in range(30):
            await done(store)
        clock.advance(100 * DAY)
        gone = await store.maintenance.run({"orders": Retain()})
        assert (gone.bodies, gone.journeys) == (30, 30)
        await check_books(store)


@pytest.mark.slow
async def test_the_file_does_not_grow_when_as_much_goes_as_comes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    clock = VirtualClock(NOW)
    sizes = []
    async with opened(tmp_path, clock) as store:
        for _ in range(12):
            for _ in range(40):
                await accept(store, data=b"x" * 5000)
            clock.advance(100 * DAY)
            await store.maintenance.run({"orders": Retain()})
            await store.write(lambda transaction: None)
            (pages,) = rows_of(tmp_path, "PRAGMA page_count")[0]
            sizes.append(pages)
    assert sizes[-1] <= sizes[2] * 1.2


@pytest.mark.slow
async def test_free_pages_are_given_back_to_the_file_system(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(retention, "MAX_FREE_PAGES", 10)
    clock = VirtualClock(NOW)
    async with opened(tmp_path, clock) as store:
        for _ in range(200):
            await accept(store, data=b"x" * 6000)
        (before,) = rows_of(tmp_path, "PRAGMA page_count")[0]
        clock.advance(100 * DAY)
        for _ in range(30):
            await store.maintenance.run({"orders": Retain()})
        (after,) = rows_of(tmp_path, "PRAGMA page_count")[0]
        assert after < before // 2
        await check_books(store)


async def test_a_wal_that_has_grown_is_emptied(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(maintenance, "MAX_WAL_BYTES", 1000)
    async with opened(tmp_path) as store:
        await accept(store, "erp")
        assert (tmp_path / "esb.db-wal").stat().st_size > 0
        await store.maintenance.run({})
        assert (tmp_path / "esb.db-wal").stat().st_size < 100_000
        assert (tmp_path / "esb.db-wal").exists()


@pytest.mark.slow
async def test_old_entries_of_the_accounts_are_kept_by_the_day(tmp_path: Path) -> None:
    clock = VirtualClock(NOW)
    async with opened(tmp_path, clock) as store:
        for hour in range(30):
            await done(store, accepted_at=NOW + 3600 * hour)
        (before,) = rows_of(tmp_path, "SELECT count(*) FROM account")[0]
        clock.advance(120 * DAY)
        await store.maintenance.run({"orders": Retain(journey=1000 * DAY)})
        (after,) = rows_of(tmp_path, "SELECT count(*) FROM account")[0]
        assert after < before / 5
        await check_books(store)
        assert (await store.query(check_accounting_now, since=NOW)).balanced


async def test_the_accounts_of_a_period_balance_too(tmp_path: Path) -> None:
    async with opened(tmp_path) as store:
        for day in range(4):
            await done(store, accepted_at=NOW + DAY * day)
        account = await store.query(check_accounting_now, since=NOW + 2 * DAY)
        assert account.balanced
        assert [item.came for item in account.sums] == [2, 2]


def test_the_usual_policy_is_a_week_and_ninety_days() -> None:
    assert RetentionTimes() == RetentionTimes(7 * DAY, 90 * DAY, None)


@pytest.mark.slow
async def test_configurations_that_differ_only_in_rows_are_deleted_when_no_message_needs_them_r11(
    tmp_path: Path,
) -> None:
    clock = VirtualClock(NOW)
    async with opened(tmp_path, clock) as store:
        before = "first"
        await store.write(partial(save_definition, name=before, kind="table", body=b""))
        for number in range(60):
            name, what = f"rows {number}", "apply" if number == 5 else "lookup"
            await store.write(partial(save_definition, name=name, kind="table", body=b""))
            await store.write(
                partial(config_history.save_plan, plan=PlannedChange(before, name), act=OperatorAction(what=what))
            )
            clock.advance(600)
            if number in (0, 10):
                sent = await accept(store, "erp", config_hash=name, accepted_at=clock.now())
                if number == 0:
                    await settle(store, sent.deliveries[0])
            before = name
        clock.advance(30 * DAY)
        await store.maintenance.run({})  # the body of the first message goes
        [(left,)] = rows_of(tmp_path, "SELECT group_concat(hash) FROM definition WHERE kind = 'table' ORDER BY at")
        assert left.split(",") == ["first", "rows 5", "rows 10", *(f"rows {number}" for number in range(39, 60))]


async def test_a_source_id_remembers_the_reply_and_the_end_of_its_pruned_message(tmp_path: Path) -> None:
    clock = VirtualClock(NOW)
    async with opened(tmp_path, clock) as store:
        thanks = encode_reply(Reply(status=200, body=b"thanks"))
        first, repeat = await asyncio.gather(*(accept(store, "erp", key="k", source_id=claim) for claim in ("a", "b")))
        assert repeat.duplicate
        await settle(store, first.deliveries[0], reply=thanks)
        clock.advance(80 * DAY)
        for _ in range(2):
            await store.maintenance.run({"orders": Retain(body=DAY, journey=DAY)})
        assert await store.read(message_state, first.uid) is None
        for claim in ("a", "b"):
            again = await accept(store, "erp", source_id=claim)
            assert (again.duplicate, again.uid, again.state, again.answer) == (True, first.uid, "done", thanks)


async def test_attempts_go_with_a_delivery_that_was_released_and_ended_untried(tmp_path: Path) -> None:
    clock = VirtualClock(NOW)
    async with opened(tmp_path, clock) as store:
        [row] = (await accept(store, "erp")).deliveries
        await settle(store, row, "dead", attempt=attempt())
        await store.write(partial(release_deliveries, rows=[row.row], act=OperatorAction(what="release")))
        await park_unknown_targets(store, [])
        await store.write(partial(dead_letters.discard_deliveries, rows=[row.row], act=OperatorAction(what="discard")))
        assert rows_of(tmp_path, "SELECT d.attempts, count(*) FROM delivery d, attempt") == [(0, 1)]
        clock.advance(91 * DAY)
        assert (await store.maintenance.run({})).journeys == 1
        assert rows_of(tmp_path, "SELECT count(*) FROM attempt") == [(0,)]
