"""The accounting and the log of actions after years: bounded, and still true."""

from functools import partial
from pathlib import Path

import pytest
from support.store_builders import NOW, accept, check_books, opened, rows_of, settle

from esb.admin.store import config_history
from esb.admin.store.part_activity import LastMessage, read_last_messages
from esb.clock import VirtualClock
from esb.config.specs.routes import Retention
from esb.engine.store import old_records
from esb.engine.store.config_changes import PlannedChange, read_history
from esb.engine.store.journal_chain import OperatorAction, log_action
from esb.engine.store.outbox.accounting import check_accounting_now
from esb.plugin.option_types import Duration

DAY = 86400.0


async def test_very_old_days_become_one_sum_except_the_last_day_and_days_with_a_message(tmp_path: Path) -> None:
    clock = VirtualClock(NOW)
    async with opened(tmp_path, clock) as store:
        for day in range(5):
            stored = await accept(store, "erp", accepted_at=clock.now())
            await settle(store, stored.deliveries[0], "dead" if day == 2 else "delivered")
            clock.advance(DAY)
        clock.advance(731 * DAY)
        await store.maintenance.run({})
        first = int(NOW // DAY)
        days = rows_of(tmp_path, "SELECT hour / 24, n FROM account WHERE entry = 'accepted' ORDER BY 1")
        assert days == [(0, 3), (first + 2, 1), (first + 4, 1)]
        await check_books(store)
        for day in range(5):
            assert (await store.query(check_accounting_now, NOW + day * DAY)).balanced
        assert await store.query(read_last_messages, ["orders"]) == {"orders": LastMessage((first + 4) * DAY, False)}


async def test_old_actions_are_deleted_except_the_newest_and_the_changes_of_the_configuration(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(old_records, "MIN_RETAINED_ACTIONS", 3)
    monkeypatch.setattr(old_records, "CHUNK_ACTIONS", 4)
    clock = VirtualClock(NOW)
    counts = "SELECT what, count(*) FROM action WHERE what <> 'retention' GROUP BY 1 ORDER BY 1"
    async with opened(tmp_path, clock) as store:
        for number, what in enumerate(["approve", "apply"]):
            plan = PlannedChange(str(number), str(number + 1))
            await store.write(partial(config_history.save_plan, plan=plan, act=OperatorAction(what=what)))
        for _ in range(40):
            await store.write(partial(log_action, act=OperatorAction(what="view"), thing="message"))
        clock.advance(731 * DAY)
        await store.maintenance.run({"orders": Retention(journey=Duration(800 * DAY))})
        assert rows_of(tmp_path, counts) == [("apply", 1), ("approve", 1), ("view", 40)]
        clock.advance(70 * DAY + old_records.ACTIONS_STEP_S)
        await store.maintenance.run({})
        assert rows_of(tmp_path, counts) == [("apply", 1), ("approve", 1)]
        assert rows_of(tmp_path, "SELECT count(*) FROM definition") == [(2,)]
        assert len(await store.query(read_history)) == 1
