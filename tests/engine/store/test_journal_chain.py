"""The journal is a hash chain: every change shows, and neither retention nor a redaction looks like one or hides one."""

from collections.abc import AsyncIterator
from functools import partial
from pathlib import Path

import pytest
from support.store_builders import NOW, opened, rows_of

from esb.admin.store import config_history, journal_check
from esb.admin.store.config_history import ChangeRecords, PlanAction
from esb.admin.store.journal_check import VerifiedChain, verify_step
from esb.clock import VirtualClock
from esb.engine.store import journal_chain, journal_gaps, old_records
from esb.engine.store.config_changes import PlannedChange
from esb.engine.store.journal_chain import Link, OperatorAction, log_action, redact_record
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.store import Store

YEARS_S = 731 * 86400.0


class Journal:
    def __init__(self, store: Store, clock: VirtualClock) -> None:
        self.store = store
        self.clock = clock

    async def add(self, count: int) -> None:
        act = OperatorAction(what="release", actor="ann", why="for Müller")
        await self.store.write(lambda transaction: [log_action(transaction, act, f"message {n}") for n in range(count)])

    async def change(self, script: str) -> None:
        await self.store.write(lambda transaction: [transaction.db.execute(line) for line in script.split(";")])

    async def redact(self, row: int, why: str = "for (erased)") -> None:
        await self.store.write(partial(redact_record, row=row, object="message", why=why, actor="dora"))

    async def expire(self) -> None:
        self.clock.advance(YEARS_S)
        await self.add(2)
        while await self.store.write(partial(old_records.delete_actions, before=self.clock.now() - YEARS_S + 1)):
            pass

    async def verify(self, kept: Link | None = None) -> VerifiedChain:
        progress = VerifiedChain()
        while not progress.is_done:
            await self.store.query(verify_step, progress, kept, self.clock.now())
        return progress

    async def fault(self, kept: Link | None = None) -> tuple[int, str] | None:
        fault = (await self.verify(kept)).fault
        return None if fault is None else (fault.number, fault.kind)


@pytest.fixture
async def journal(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Journal]:
    """Ten records, of which the fifth is a change of the configuration."""
    monkeypatch.setattr(journal_check, "STEP_RECORDS", 3)
    monkeypatch.setattr(old_records, "MIN_RETAINED_ACTIONS", 2)
    monkeypatch.setattr(old_records, "CHUNK_ACTIONS", 4)
    clock = VirtualClock(NOW)
    async with opened(tmp_path, clock) as store:
        journal = Journal(store, clock)
        await journal.add(4)
        await store.write(
            partial(config_history.save_plan, plan=PlannedChange("a", "b"), act=OperatorAction(what="apply"))
        )
        await journal.add(5)
        yield journal


async def test_a_journal_that_nobody_has_touched_is_intact(journal: Journal) -> None:
    progress = await journal.verify()
    assert (progress.fault, progress.records, progress.link.number) == (None, 10, 10)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("script", "fault"),
    [
        *((f"UPDATE action SET {name} = 'x' WHERE number IN (4, 7)", (4, "changed")) for name in ("actor", "what", "why")),
        *((f"UPDATE action SET {name} = x'00' WHERE number = 4", (4, "changed")) for name in ("salt", "digest", "hash")),
        ("UPDATE action SET at = at + 0.001 WHERE number = 10", (10, "changed")),
        ("UPDATE action SET why = CAST(x'ff' AS TEXT) WHERE number = 5", (5, "changed")),
        ("UPDATE action SET number = 40 WHERE number = 4", (4, "changed")),
        ("UPDATE action SET object = object || 'f', why = 'or Müller' WHERE number = 1", (1, "changed")),
        ("DELETE FROM action WHERE number = 1", (1, "removed")),
        ("DELETE FROM action WHERE number IN (6, 7)", (6, "removed")),
        ("DELETE FROM action WHERE number > 8", (9, "cut")),
        ("DELETE FROM action", (1, "cut")),
        ("UPDATE action SET rowid = 99 WHERE number = 3", (3, "removed")),
        ("INSERT INTO action (at, actor, what, object) VALUES (1, 'eve', 'approve', 'x')", (11, "inserted")),
        ("INSERT INTO action (rowid, at, actor, what, object) VALUES (-5, 1, 'eve', 'approve', 'x')", (1, "inserted")),
    ],
)  # fmt: skip
async def test_the_first_record_that_was_changed_or_removed_is_named(
    journal: Journal, script: str, fault: tuple[int, str]
) -> None:
    await journal.change(script)
    assert await journal.fault() == fault
    await journal.add(3)
    assert (await journal.fault() or (0,))[0] == fault[0]


async def test_only_a_kept_head_shows_an_end_that_was_cut_with_care(journal: Journal) -> None:
    kept = (await journal.verify()).link
    await journal.change(
        "DELETE FROM action WHERE number > 8;"
        "UPDATE action_head SET (number, hash) = (SELECT number, hash FROM action WHERE number = 8)"
    )
    assert (await journal.fault(), await journal.fault(kept)) == (None, (9, "cut"))
    await journal.add(5)
    assert await journal.fault(kept) == (10, "rewritten")


async def test_a_kept_head_shows_a_chain_that_was_computed_anew(journal: Journal) -> None:
    kept = (await journal.verify()).link
    await journal.change("UPDATE action SET actor = 'bob' WHERE number = 2")
    await journal.store.write(lambda transaction: journal_chain.chain_older_records(transaction.db))
    assert (await journal.fault(), await journal.fault(kept)) == (None, (10, "rewritten"))


async def test_retention_does_not_look_like_a_change_and_its_gaps_stay_few(journal: Journal, tmp_path: Path) -> None:
    kept = (await journal.verify()).link
    await journal.expire()
    progress = await journal.verify(kept)
    assert (progress.fault, progress.expired, progress.passed_saved) == (None, 9, True)
    for _ in range(3):
        await journal.expire()
    assert await journal.fault() is None
    assert rows_of(tmp_path, "SELECT first FROM action_gap") == [(1,), (6,)]


async def test_retention_during_a_verification_is_no_fault(journal: Journal) -> None:
    progress = VerifiedChain()
    await journal.store.query(verify_step, progress, None, NOW)
    await journal.expire()
    while not progress.is_done:
        await journal.store.query(verify_step, progress, None, journal.clock.now())
    assert progress.fault is None


@pytest.mark.slow
@pytest.mark.parametrize("is_before", [True, False])
@pytest.mark.parametrize(
    ("script", "number"),
    [("UPDATE action SET why = 'x' WHERE number = 5", 5), ("DELETE FROM action WHERE number = 5", 5)],
)
async def test_a_record_that_retention_leaves_is_still_protected(
    journal: Journal, script: str, number: int, is_before: bool
) -> None:
    if not is_before:
        await journal.expire()
    await journal.change(script)
    await journal.expire()
    assert (await journal.fault() or (0,))[0] == number


@pytest.mark.parametrize(
    "script", ["UPDATE action SET why = 'x' WHERE number = 3", "DELETE FROM action WHERE number = 3"]
)
async def test_retention_does_not_remove_the_evidence_of_a_change(journal: Journal, script: str) -> None:
    await journal.change(script)
    await journal.expire()
    await journal.expire()
    assert (await journal.fault() or (0,))[0] == 3


async def test_a_gap_that_was_widened_shows_also_after_the_next_retention(journal: Journal) -> None:
    await journal.expire()
    await journal.change(
        "DELETE FROM action WHERE number = 5; DELETE FROM action_gap WHERE first = 1;"
        "UPDATE action_gap SET first = 1, before = zeroblob(32)"
    )
    assert await journal.fault() == (1, "removed")
    await journal.expire()
    assert await journal.fault() == (1, "removed")


async def test_young_records_cannot_be_removed_in_the_name_of_retention(journal: Journal) -> None:
    def remove(transaction: Transaction) -> None:
        journal_gaps.remove_records(transaction, journal_chain.read_records(transaction.db, "number = 7"))

    await journal.store.write(remove)
    assert await journal.fault() == (7, "removed")


async def test_a_redaction_keeps_the_chain_and_is_recorded(journal: Journal, tmp_path: Path) -> None:
    kept, salts = (await journal.verify()).link, rows_of(tmp_path, "SELECT salt FROM action WHERE number = 2")
    await journal.redact(2)
    await journal.redact(2, "(erased)")
    progress = await journal.verify(kept)
    assert (progress.fault, progress.redacted, progress.passed_saved) == (None, [2], True)
    assert rows_of(tmp_path, "SELECT salt FROM action WHERE number = 2") != salts
    assert rows_of(tmp_path, "SELECT actor, object FROM action WHERE what = 'redact'") == [("dora", "record 2")] * 2
    await journal.change("UPDATE action SET why = 'other' WHERE number = 2")
    assert await journal.fault() == (2, "changed")


async def test_a_redaction_does_not_hide_an_earlier_change(journal: Journal) -> None:
    await journal.change("UPDATE action SET why = 'other' WHERE number = 2")
    await journal.redact(2)
    assert await journal.fault() == (2, "changed")


async def test_a_redacted_record_passes_retention_and_its_redaction_leaves_with_it(
    journal: Journal, tmp_path: Path
) -> None:
    await journal.redact(2)
    await journal.store.write(partial(redact_record, row=5, object="plan b", why="(erased)", actor="dora"))
    await journal.expire()
    await journal.expire()
    progress = await journal.verify()
    assert (progress.fault, progress.redacted) == (None, [5])
    assert rows_of(tmp_path, "SELECT object FROM action WHERE what = 'redact'") == [("record 5",)]


@pytest.mark.slow
@pytest.mark.parametrize("retained", [2, 40])
async def test_retention_that_runs_often_seldom_adds_a_record_of_its_own(
    journal: Journal, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, retained: int
) -> None:
    """Records leave for their age, or because the newest ones have pushed them out."""
    monkeypatch.setattr(old_records, "MIN_RETAINED_ACTIONS", retained)
    monkeypatch.setattr(old_records, "CHUNK_ACTIONS", 100)
    for _ in range(40):
        await journal.add(1)
        journal.clock.advance(86400)
    journal.clock.advance(YEARS_S - 40 * 86400 if retained == 2 else 2 * YEARS_S)
    for _ in range(30):
        journal.clock.advance(86400)
        await journal.store.maintenance.run({})
    assert 1 <= len(rows_of(tmp_path, "SELECT 1 FROM action WHERE what = 'retention'")) <= 2
    assert await journal.fault() is None


async def test_changes_from_the_store_of_another_worker_join_the_chain_once(journal: Journal) -> None:
    found = ChangeRecords([PlanAction(NOW - 5, "ann", "approve", "plan c", "", "c")])
    for _ in range(2):
        await journal.store.write(partial(config_history.import_changes, found=found))
    progress = await journal.verify()
    assert (progress.fault, progress.records) == (None, 11)


async def test_a_transaction_that_fails_leaves_no_hole(journal: Journal) -> None:
    def fail(transaction: Transaction) -> None:
        log_action(transaction, OperatorAction(what="pause"), "bus")
        raise LookupError

    with pytest.raises(LookupError):
        await journal.store.write(fail)
    await journal.add(1)
    progress = await journal.verify()
    assert (progress.fault, progress.records) == (None, 11)
