"""A waiting delivery survives retention, an edit, a failed batch and a second planning."""

import asyncio
import sqlite3
from pathlib import Path
from typing import Any

import pytest
from msgspec import Struct
from support import held_items
from support.store_builders import (
    NOW,
    accept,
    attempt,
    check_books,
    delivery,
    message,
    opened,
    rows_of,
    settle,
    settle_all,
    state_of,
)
from support.waiting import until, until_tasks_wait

from esb.admin.store.dead_letter_queries import Selection
from esb.clock import VirtualClock
from esb.engine.delivery.prefetch_window import PrefetchWindow
from esb.engine.store import retention
from esb.engine.store.backlog import Backlog, BacklogLimits
from esb.engine.store.journal_chain import OperatorAction
from esb.engine.store.outbox.engine_queries import read_due
from esb.engine.store.records import Stored, StoredDelivery
from esb.engine.store.staged.stages import StageProgress
from esb.errors import StoreError

ACT = OperatorAction(what="x", why="y")
DAY = 86400.0


class Keep(Struct):
    body: float = 7 * DAY
    journey: float = 90 * DAY
    sent: float | None = None
    dead: float | None = None
    space: int | None = 10**12


async def test_retention_keeps_a_delivery_beside_a_held_one_r10(tmp_path: Path) -> None:
    clock = VirtualClock(NOW)
    async with opened(tmp_path, clock) as store:
        stored = await accept(store, "audit", state="unmatched", reason="no case is true")
        clock.advance(2 * DAY)
        await store.maintenance.run({"orders": Keep(dead=DAY)})
        await check_books(store)
        ((row,), _) = await store.read(read_due, "audit", clock.now(), 10)
        await settle(store, row)
        clock.advance(DAY - 60)
        await store.maintenance.run({"orders": Keep(dead=DAY)})
        assert await state_of(store, stored.uid) == "unmatched", "kept from its last outcome on"
        clock.advance(120)
        await store.maintenance.run({"orders": Keep(dead=DAY)})
        assert rows_of(tmp_path, "SELECT count(*) FROM message") == [(0,)]
        await check_books(store)


async def test_a_discard_keeps_the_body_of_a_waiting_delivery_r10(tmp_path: Path) -> None:
    clock = VirtualClock(NOW)
    async with opened(tmp_path, clock) as store:
        await accept(store, "audit", state="unmatched", reason="no case is true")
        await held_items.discard(store, "parked", Selection(), OperatorAction(what="discard", why="known"))
        clock.advance(8 * DAY)
        await store.maintenance.run({"orders": Keep()})
        ((row,), _) = await store.read(read_due, "audit", clock.now(), 10)
        assert row.content == b"<order/>"
        await check_books(store)


async def test_parents_of_a_held_part_do_not_stop_the_pruning_of_others_r10(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(retention, "CHUNK_MESSAGES", 5)
    clock = VirtualClock(NOW)
    async with opened(tmp_path, clock) as store:
        for _ in range(5):
            parent = await accept(store, stage="split:1")
            (staged,) = await store.staged.open_messages(10)
            part = message(made="part", parent=parent.uid, part=1, last=True, state="quarantined", reason="bad row")
            await store.staged.save_progress(StageProgress(message=staged, made=[part], next_index=1, state="split"))
        clock.advance(1)
        for _ in range(20):
            await settle_all(store, (await accept(store, "a")).deliveries)
        clock.advance(30 * DAY)
        for _ in range(2):
            await store.maintenance.run({"orders": Keep()})
            clock.advance(7200)
        assert rows_of(tmp_path, "SELECT count(*) FROM message WHERE state = 'done' AND body IS NOT NULL") == [(0,)]


async def test_a_second_edit_leaves_the_body_that_was_planned_with_the_first(tmp_path: Path) -> None:
    async with opened(tmp_path) as store:
        stored = await accept(store, state="quarantined", reason="not json", data=b"{bad")
        await held_items.edit(store, stored.uid, b'{"a":1}', ACT)
        await held_items.release(store, "quarantine", Selection(ids=(stored.uid,)), ACT)
        (staged,) = await store.staged.open_messages(10)
        await store.staged.save_progress(
            StageProgress(message=staged, deliveries=[delivery("audit")], state="unmatched", reason="no case is true")
        )
        await held_items.edit(store, stored.uid, b'{"a":2}', ACT)
        ((row,), _) = await store.read(read_due, "audit", NOW, 10)
        assert row.content == b'{"a":1}'


async def test_an_edit_of_one_round_leaves_the_body_of_another_r13(tmp_path: Path) -> None:
    async with opened(tmp_path) as store:
        stored = await accept(store, "a")
        first = stored.deliveries[0]
        await settle(store, first, "dead", reason="bad", attempt=attempt())
        await held_items.edit(store, first.id, b"mended", ACT)
        await held_items.release(store, "dead", Selection(), ACT)
        ((row,), _) = await store.read(read_due, "a", NOW, 10)
        await settle(store, row)
        await held_items.resend(store, stored.uid, ACT)
        ((again,), _) = await store.read(read_due, "a", NOW, 10)
        await settle(store, again, "dead", reason="bad", attempt=attempt())
        await held_items.edit(store, again.id, b"mended 2", ACT)
        assert (await held_items.resend(store, first.id, ACT)).count == 1


async def test_an_outcome_does_not_close_a_message_that_waits_to_be_planned_again_r19(tmp_path: Path) -> None:
    async with opened(tmp_path) as store:
        stored = await accept(store, "a", "b", state="unmatched", reason="no case is true")
        await held_items.release(store, "parked", Selection(ids=(stored.uid,)), ACT)
        (staged,) = await store.staged.open_messages(10)
        await settle(store, stored.deliveries[0])
        assert await state_of(store, stored.uid) == "open"
        await store.staged.save_progress(
            StageProgress(message=staged, deliveries=[delivery("a"), delivery("b"), delivery("c")])
        )
        await check_books(store)
        for target in ("b", "c"):
            ((row,), _) = await store.read(read_due, target, NOW, 10)
            await settle(store, row)
        assert await state_of(store, stored.uid) == "done"
        await check_books(store)


async def test_a_row_that_is_committed_late_does_not_stand_before_an_earlier_one_r14(tmp_path: Path) -> None:
    async with opened(tmp_path) as store:
        parent = await accept(store, stage="split:1")
        (staged,) = await store.staged.open_messages(10)
        part = message(delivery("a", order_key="K"), made="part", parent=parent.uid, part=1)
        other = asyncio.ensure_future(accept(store, "z"))
        await until_tasks_wait()
        job = asyncio.ensure_future(
            store.staged.save_progress(StageProgress(message=staged, made=[part], next_index=1, state="split"))
        )
        late = asyncio.ensure_future(accept(store, delivery("a", order_key="K")))
        await asyncio.gather(other, job, late)
        ((head,), _) = await store.read(read_due, "a", NOW, 10)
        await settle(store, head, "dead", reason="x", attempt=attempt())
        await held_items.release(store, "dead", Selection(), ACT)
        ((again,), _) = await store.read(read_due, "a", NOW, 10)
        assert again.row == head.row


async def test_messages_in_a_batch_with_a_faulty_one_are_checked_again_r4(tmp_path: Path) -> None:
    async with opened(tmp_path) as store:
        guilty = accept(store, delivery("t", order_key="K"), key="k", payload=b"1", reason="\ud800")
        good = accept(store, delivery("t", order_key="K"), key="k", payload=b"2")
        refused, stored = await asyncio.gather(guilty, good, return_exceptions=True)
        assert isinstance(refused, Exception)
        assert isinstance(stored, Stored), "no conflict with what was never stored"
        rows, _ = await store.read(read_due, "t", NOW, 10)
        assert [row.row for row in rows] == [row.row for row in stored.deliveries], "nor does it wait behind it"
        assert len(rows) == 1


async def test_a_body_that_cannot_be_removed_stops_nothing_r7(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    clock = VirtualClock(NOW)
    async with opened(tmp_path, clock) as store:
        body = await store.bodies.write(b"x" * 100_000)
        await settle_all(store, (await accept(store, "a", body=body)).deliveries)
        real = Path.unlink

        def refusing(path: Path, missing_ok: bool = False) -> None:
            if path.parent.name == "bodies":
                raise PermissionError(1, "Operation not permitted")
            real(path, missing_ok=missing_ok)

        monkeypatch.setattr(Path, "unlink", refusing)
        clock.advance(8 * DAY)
        await asyncio.wait_for(store.maintenance.run({"orders": Keep()}), 60)
        await asyncio.wait_for(accept(store, "a"), 60)


async def test_a_store_that_could_not_be_opened_again_is_tried_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("esb.engine.store.writer.REOPEN_DELAY_S", 0.01)
    async with opened(tmp_path) as store:
        writer = store.writer
        transaction, opening = writer._in_transaction, writer._connection.open

        def failing(*arguments: Any) -> Any:
            writer._in_transaction = transaction  # type: ignore[method-assign]
            error = sqlite3.OperationalError("disk I/O error")
            error.sqlite_errorcode = sqlite3.SQLITE_IOERR
            raise error

        async def once() -> None:
            writer._connection.open = opening  # type: ignore[method-assign]
            raise StoreError("too many open files")

        writer._in_transaction = failing  # type: ignore[method-assign]
        writer._connection.open = once  # type: ignore[method-assign]
        with pytest.raises(StoreError):
            await accept(store, "a")
        assert store.refusal is not None
        await until(lambda: asyncio.get_running_loop().time() > writer._reopen_at)
        await accept(store, "a")
        assert store.refusal is None
        await check_books(store)


class Rows:
    """As much of a store as a window asks."""

    def __init__(self) -> None:
        self.rows: list[StoredDelivery] = []
        self.backlog = Backlog(BacklogLimits())

    async def read(self, query: Any, *arguments: Any) -> Any:
        return await getattr(self, query.__name__)(*arguments)

    async def read_due(self, target: str, now: float, limit: int, in_hand: Any = (), size: int | None = None) -> Any:
        return [row for row in self.rows if row.due <= now and row.row not in in_hand][:limit], False

    async def next_due(self, target: str, after: float) -> float | None:
        return min((row.due for row in self.rows if row.due > after), default=None)


def row_of(number: int, due: float) -> StoredDelivery:
    return StoredDelivery(
        row=number, message=number, uid=str(number), route="r", target="t", nr=1, round=0, made="source",
        accepted_at=0, due=due, order_key=None, attempts=0, crashes=0, maybe_sent=False, expires=None, headers={},
        values={}, media="", size=10, content=b"x" * 10,
    )  # fmt: skip


async def test_a_retry_has_its_turn_in_a_lane_that_is_never_idle() -> None:
    clock, store = VirtualClock(1000.0), Rows()
    window = PrefetchWindow("t", store, clock)  # type: ignore[arg-type]
    running = asyncio.ensure_future(window.run())

    await until_tasks_wait()
    window.enqueue([row_of(number, 1000.0) for number in range(1, 901)])
    failed = await window.next()
    store.rows.append(row_of(failed.row, 1002.0))
    window.release(failed)
    window.reschedule()
    await until_tasks_wait()
    taken: list[int] = []
    for number in range(300):
        clock.advance(1.0)
        while len(window._ready.rows) > 100:
            row = await window.next()
            taken.append(row.row)
            store.rows = [item for item in store.rows if item.row != row.row]
            window.release(row)
        fresh = row_of(10_000 + number, clock.now())
        store.rows.append(fresh)
        window.enqueue([fresh])
        await until_tasks_wait()
    running.cancel()
    assert failed.row in taken


async def test_splits_wait_only_once_for_a_target_that_does_not_catch_up() -> None:
    store = Rows()
    store.rows = [row_of(number, 1000.0) for number in range(1, 7)]
    window = PrefetchWindow("t", store, VirtualClock(1000.0), rows=10)  # type: ignore[arg-type]
    await window._read_due()
    assert not await window.wait_for_room()

    async def waits() -> bool:
        asking = asyncio.ensure_future(window.wait_for_room())
        await asyncio.sleep(0)
        return asking.cancel()

    assert not await waits(), "each message of a route would wait, also one for its other targets"
    window.release(await window.next())
    window.enqueue([row_of(7, 1000.0)])
    assert await waits(), "it has caught up in between"
